//! Exports that go to their reader in parts.

use bytes::Bytes;
use norn_node::{Credentials, EXPORT_IN_PARTS, Error, ExportPart, Method, NodeInput};
use norn_proto::etcdserverpb as pb;
use norn_storage::{DiskRead, FileName};

use crate::failover::cluster;
use crate::world::TestCluster;

/// A member with leases, deleted keys, and values of many sizes, and its export as a file.
fn member() -> (TestCluster, u64, Bytes) {
    let (mut world, id, _) = cluster(1, |_| {});
    for key in 0..300 {
        world.put(id, &(key % 200).to_string(), &"v".repeat(key * key % 20_000));
        world
            .call::<()>(id, Method::LeaseGrant, &pb::LeaseGrantRequest { ttl: 900, id: 0 })
            .unwrap();
    }

    let delete = pb::DeleteRangeRequest { key: "1".into(), range_end: "2".into(), prev_kv: false };
    world.call::<()>(id, Method::DeleteRange, &delete).unwrap();

    let file = export(&mut world, id, Bytes::new());
    let database = world.disks[&id].read_at(&file, 0, usize::MAX).unwrap();
    world.input(id, NodeInput::ExportDone { file });
    (world, id, database)
}

fn export(world: &mut TestCluster, id: u64, body: Bytes) -> FileName {
    let call = world.start_call_bytes(id, Method::Export, body);
    world.run_until("the export", |world| world.has_response(id, call));
    let name = world.nodes[&id].outputs.replies[&call].clone().unwrap();
    FileName::new(String::from_utf8_lossy(&name))
}

/// Reads the export as a host does. Also returns whether its end was in the file.
fn read(world: &mut TestCluster, id: u64, file: &FileName) -> Result<(Vec<u8>, bool), Error> {
    let mut bytes = Vec::new();
    let mut len = u64::MAX;
    let mut is_in_file = false;

    while (bytes.len() as u64) < len {
        world.run_until("a part", |world| !world.nodes[&id].outputs.export_parts.is_empty());
        let parts = &mut world.nodes.get_mut(&id).unwrap().outputs.export_parts;
        match parts.pop_front().filter(|(name, _)| name == file).unwrap().1 {
            ExportPart::Length(total) => len = total,
            ExportPart::Data(data) => {
                bytes.extend(data.concat());
                world.input(id, NodeInput::ExportRead { file: file.clone() });
            }
            ExportPart::Failed(error) => return Err(error),
            ExportPart::InFile(end) => {
                let more = (end as usize).saturating_sub(bytes.len());
                assert!(more < 1 << 20, "the reader has waited for {more} bytes");
                bytes.extend(world.disks[&id].read_at(file, bytes.len() as u64, more).unwrap());
                is_in_file = true;
            }
            other => panic!("{other:?}"),
        }
    }
    Ok((bytes, is_in_file))
}

fn compact(world: &mut TestCluster, id: u64) {
    let revision = world.node(id).store().current();
    world
        .call::<()>(id, Method::Compact, &pb::CompactionRequest { revision, physical: false })
        .unwrap();
}

fn start_defragment(world: &mut TestCluster, id: u64) {
    compact(world, id);
    world.start_call(id, Method::Defragment, &pb::DefragmentRequest {});
}

#[test]
fn compaction_neither_waits_for_an_export_nor_changes_it() {
    let (mut world, id, database) = member();
    let file = export(&mut world, id, EXPORT_IN_PARTS);
    let (_, in_use) = world.node(id).db_bytes();

    compact(&mut world, id);
    world.run(100);
    assert!(!world.node(id).store().is_compacting());
    assert!(world.node(id).db_bytes().1 < in_use / 4 * 3);

    world.run(60_000);
    assert_eq!(world.disks[&id].len(&file), Ok(None));
    assert!(read(&mut world, id, &file) == Ok((database.to_vec(), false)));
}

/// The first compaction makes a collection overdue, which has to wait for the export.
#[test]
fn second_compaction_does_not_wait_for_a_collection_behind_an_export() {
    let (mut world, id, _) = crate::failover::cluster(1, |config| config.quota_bytes = 20_000_000);
    let write = |world: &mut TestCluster, keys: usize| {
        for key in 0..keys {
            world.put(id, &key.to_string(), &"v".repeat(100_000));
        }
    };
    write(&mut world, 100);
    export(&mut world, id, EXPORT_IN_PARTS);

    for keys in [60, 1] {
        write(&mut world, keys);
        compact(&mut world, id);
        world.run(3_000);
        assert!(!world.node(id).store().is_compacting());
    }
}

#[test]
fn parts_have_the_bytes_of_the_file_at_the_pace_of_their_reader() {
    let (mut world, id, database) = member();
    let file = export(&mut world, id, EXPORT_IN_PARTS);

    world.put(id, "later", "");
    world.run(60_000);

    assert_eq!(world.nodes[&id].outputs.export_parts.len(), 3, "the length and two parts");
    assert_eq!(world.disks[&id].len(&file), Ok(None));
    assert!(read(&mut world, id, &file) == Ok((database.to_vec(), false)));
    assert_eq!(world.node(id).export_count(), 0);
}

#[test]
fn parts_need_no_disk_space() {
    let (mut world, id, database) = member();
    world.disks[&id].limit_bytes(Some(1));
    let file = export(&mut world, id, EXPORT_IN_PARTS);

    world.start_call(id, Method::Put, &crate::world::put_request("k", &"v".repeat(1 << 20)));
    world.run(3_000);
    assert!(read(&mut world, id, &file) == Ok((database.to_vec(), false)));
}

#[test]
fn stalled_reader_gets_the_rest_from_a_file_once_others_wait() {
    let start_export = |world: &mut TestCluster, id| {
        export(world, id, Bytes::new());
    };
    let waiters: [fn(&mut TestCluster, u64); 2] = [start_defragment, start_export];

    for wait in waiters {
        let (mut world, id, database) = member();
        let file = export(&mut world, id, EXPORT_IN_PARTS);

        wait(&mut world, id);
        world.run(3_000);
        assert!(!world.node(id).store().is_compacting());
        assert!(read(&mut world, id, &file) == Ok((database.to_vec(), true)));

        world.input(id, NodeInput::ExportDone { file: file.clone() });
        world.run(200);
        assert_eq!(world.disks[&id].len(&file), Ok(None));
    }
}

#[test]
fn stalled_reader_fails_if_others_wait_and_the_rest_does_not_fit() {
    let (mut world, id, _) = member();
    world.input(id, NodeInput::FreeSpace { bytes: 100 << 20 });
    let file = export(&mut world, id, EXPORT_IN_PARTS);

    start_defragment(&mut world, id);
    world.run(25_000);
    assert!(!world.node(id).store().is_compacting());
    assert!(read(&mut world, id, &file).unwrap_err().to_string().contains("request it again"));
}

#[test]
fn slow_reader_without_space_for_the_rest_fails_only_if_writes_need_the_space() {
    for has_alarm in [false, true] {
        let (mut world, id, _) = member();
        world.input(id, NodeInput::FreeSpace { bytes: 100 << 20 });

        if has_alarm {
            let action = pb::alarm_request::AlarmAction::Activate;
            let alarm = pb::AlarmType::Nospace;
            let alarm =
                pb::AlarmRequest { action: action.into(), member_id: id, alarm: alarm.into() };
            world.call::<()>(id, Method::Alarm, &alarm).unwrap();
        }

        let file = export(&mut world, id, EXPORT_IN_PARTS);
        compact(&mut world, id);
        for _ in 0..2 {
            world.run(12_000);
            world.input(id, NodeInput::ExportRead { file: file.clone() });
        }

        assert_eq!(world.node(id).export_count(), usize::from(!has_alarm));
    }
}

#[test]
fn repair_passes_other_downloads_and_ends_a_slow_one_that_cannot_give_way() {
    let (mut world, id, _) = member();
    world.input(id, NodeInput::FreeSpace { bytes: 100 << 20 });
    let file = export(&mut world, id, EXPORT_IN_PARTS);

    let download = world.start_call_bytes(id, Method::Export, EXPORT_IN_PARTS);
    world.credentials = Credentials::Server;
    let repair = world.start_call_bytes(id, Method::Export, EXPORT_IN_PARTS);

    for _ in 0..2 {
        world.run(12_000);
        world.input(id, NodeInput::ExportRead { file: file.clone() });
    }
    assert!(world.has_response(id, repair) && !world.has_response(id, download));
}

#[test]
fn reader_that_leaves_ends_its_export() {
    let (mut world, id, _) = member();
    let file = export(&mut world, id, EXPORT_IN_PARTS);
    world.input(id, NodeInput::ExportDone { file });
    assert_eq!(world.node(id).export_count(), 0);
}
