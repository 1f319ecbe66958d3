//! The files of a member's directory that the simulator writes or damages in the server's place.

use bytes::Bytes;
use norn_harness::disk::SimDisk;
use norn_storage::revlog::SegmentList;
use norn_storage::{DiskOp, DiskRead, FileName};

/// Writes a received snapshot as the server does: to a temporary file that is synced and
/// renamed, followed by a directory sync.
pub(crate) fn store_snapshot(disk: &mut SimDisk, number: u64, file: &FileName, data: Bytes) {
    disk.submit_own(number, snapshot_file_ops(number, file, data));
}

/// Writes received segments as the server does: their files are synced, and then their list is
/// stored like a database.
pub(crate) fn store_segments(
    disk: &mut SimDisk,
    number: u64,
    list_file: &FileName,
    store: &FileName,
    list: &SegmentList,
    mut bytes: Bytes,
) {
    let dir = list.id().dir(store);
    let mut ops = vec![DiskOp::MakeDir { dir: dir.clone() }];

    for (file, len) in list.files(store) {
        let data = bytes.split_to(len as usize);
        ops.push(DiskOp::Create { file: file.clone() });
        ops.push(DiskOp::Write { file: file.clone(), offset: 0, data });
        ops.push(DiskOp::Sync { file });
    }
    ops.push(DiskOp::SyncDir { dir: dir.clone() });
    ops.push(DiskOp::SyncDir { dir: dir.parent() });

    ops.extend(snapshot_file_ops(number, list_file, list.encode()));
    disk.submit_own(number, ops);
}

pub(crate) fn remove_segments(disk: &mut SimDisk, number: u64, dir: &FileName) {
    let names = disk.inner.list(dir).unwrap_or_default();
    let files = names.iter().map(|name| dir.join(name)).chain([dir.clone()]);

    disk.submit_own(number, files.map(|file| DiskOp::Remove { file }).collect());
}

/// Removes what is left of a snapshot that did not fit.
pub(crate) fn remove_partial_snapshot(disk: &mut SimDisk, number: u64) {
    let file = FileName::new(format!("member/snap/tmp-received-{number}"));
    disk.submit_own(number, vec![DiskOp::Remove { file }]);
}

fn snapshot_file_ops(number: u64, file: &FileName, data: Bytes) -> Vec<DiskOp> {
    let temporary = FileName::new(format!("member/snap/tmp-received-{number}"));

    vec![
        DiskOp::Create { file: temporary.clone() },
        DiskOp::Write { file: temporary.clone(), offset: 0, data },
        DiskOp::Sync { file: temporary.clone() },
        DiskOp::Rename { from: temporary, to: file.clone() },
        DiskOp::SyncDir { dir: file.parent() },
    ]
}

/// The files that are complete and checksummed, so that corruption is detected. This excludes the
/// WAL's tail, files being received, and snapshots from leaders, whose etcd format has no data
/// checksums.
pub(crate) fn sealed_files(disk: &impl DiskRead) -> Vec<FileName> {
    let mut files = Vec::new();
    for dir in ["member/wal", "member/snap", "member/rev"] {
        let mut names = disk.list(&FileName::new(dir)).unwrap_or_default();
        names.retain(|name| !name.contains("tmp") && !name.ends_with(".db"));
        if dir == "member/wal" {
            names.pop();
        }
        files.extend(names.iter().map(|name| FileName::new(format!("{dir}/{name}"))));
    }
    files
}
