//! Entries that a leader serves from its WAL.
//!
//! A case begins with a follower whose snapshot is in flight, while the leader trims later entries
//! from its memory. The damage is aimed at the records of those entries.

use bytes::Bytes;
use norn_harness::rng::Rng;
use norn_storage::{DiskRead as _, FileName};

use super::Steps;
use super::faults::FaultyCluster;
use super::writes::Writes;

const STEPS: usize = 30;
/// A record has at most this many bytes before its value: its frame, entry, request and key.
const RECORD_HEAD_BYTES: u64 = 64;

pub(super) fn run(rng: Rng, steps: &Steps) {
    let faulty = &mut FaultyCluster::start(rng, steps, 3, |_, config| {
        config.catch_up_entries = config.catch_up_entries.min(3);
    });
    let leader = faulty.leader().expect("the cluster is settled");
    let lagging = faulty.running().find(|id| *id != leader).expect("there are three members");
    let mut writes = Writes::default();

    faulty.isolate(lagging);
    write_some(faulty, &mut writes, leader);

    faulty.cluster.blocked_links.clear();
    faulty.cluster.delays_snapshots = true;
    faulty.tick();
    faulty.cluster.deliver_all();
    let missed = write_some(faulty, &mut writes, leader);

    if faulty.rng.chance_permille(600) {
        let value = faulty.rng.pick(&missed).clone();
        damage_record(faulty, leader, &value);
    }

    faulty.cluster.finish_transfers();
    for _ in 0..STEPS {
        if !faulty.keeps_next_step() {
            continue;
        }

        writes.step(faulty);
    }
    writes.check(faulty);
}

/// Commits a few writes, and returns their values.
fn write_some(faulty: &mut FaultyCluster, writes: &mut Writes, leader: u64) -> Vec<Bytes> {
    let mut values = Vec::new();

    for _ in 0..faulty.rng.between(6, 20) {
        values.push(writes.put(faulty, leader));
        faulty.cluster.deliver_all();
    }

    writes.collect_responses(faulty);
    values
}

/// Flips a bit in the WAL record that has this value: in the value, or in what precedes it.
fn damage_record(faulty: &mut FaultyCluster, member: u64, value: &[u8]) {
    let disk = faulty.cluster.disks[&member].clone();
    let dir = FileName::new("member/wal");

    for name in disk.list(&dir).unwrap().iter().filter(|name| name.ends_with(".wal")) {
        let file = dir.join(name);
        let bytes = disk.read_at(&file, 0, usize::MAX).unwrap();
        let Some(start) = bytes.windows(value.len()).position(|window| window == value) else {
            continue;
        };

        let first = (start as u64).saturating_sub(*faulty.rng.pick(&[0, RECORD_HEAD_BYTES]));
        let offset = faulty.rng.between(first, (start + value.len() - 1) as u64);
        assert!(disk.flip_bit(&file, offset, faulty.rng.below(8) as u8));

        faulty.steps.record("damage the leader's WAL at", offset);
        faulty.damaged.insert(member);
    }
}
