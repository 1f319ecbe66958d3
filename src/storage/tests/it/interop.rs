//! Files that etcd has written. `tests/it/migrating/etcd_data_compat.rs` covers the other
//! direction.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use norn_storage::wal::{
    Replay, Save, Wal, WalEntry, WalHardState, WalOptions, WalPosition, WalSnapshot,
};
use norn_storage::{Disk, DiskOp, MemDisk};

use crate::support::{execute_ops, file_name};
use crate::wal_workload::entry;

const OPTS: WalOptions = WalOptions { segment_bytes: 4096, spare_pieces: 1 };

fn load_wal_dir(from: &Path) -> MemDisk {
    let mut disk = MemDisk::new();
    disk.execute(&DiskOp::MakeDir { dir: file_name("wal") }).unwrap();
    for file in std::fs::read_dir(from).unwrap() {
        let path = file.unwrap().path();
        let file = file_name(&format!("wal/{}", path.file_name().unwrap().to_str().unwrap()));
        let data = Bytes::from(std::fs::read(path).unwrap());
        disk.execute(&DiskOp::Create { file: file.clone() }).unwrap();
        disk.execute(&DiskOp::Write { file, offset: 0, data }).unwrap();
    }
    disk
}

fn testdata() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/testdata")
}

/// The WAL was made by etcd 3.6.5's wal package: 60 entries of term 1 with 5, 10, 15 .. zero bytes,
/// a commit with each, and a snapshot record for index 30; segments of 4096 bytes.
#[test]
fn reads_and_appends_to_a_wal_written_by_etcd() {
    let mut disk = load_wal_dir(&testdata().join("wal-3.6"));
    let check = |replay: &Replay, from: u64| {
        assert_eq!(replay.metadata, &b"meta"[..]);
        assert_eq!(replay.state, Some(WalHardState { term: 1, vote: 1, commit: 59 }));
        assert!(replay.snapshot_found && replay.repaired.is_none());
        let indexes: Vec<u64> = replay.entries.iter().map(|entry| entry.index).collect();
        assert_eq!(indexes, (from..=60).collect::<Vec<_>>());
        assert_eq!(replay.entries, (from..=60).map(|i| zero_entry(1, i)).collect::<Vec<_>>());
    };

    let snapshots = Wal::valid_snapshots(&disk, &file_name("wal")).unwrap();
    let conf_state = snapshots[1].conf_state.clone();
    assert_eq!(&conf_state[..2], [8, 1]);
    let empty = WalSnapshot { index: 0, term: 0, conf_state: Bytes::new() };
    assert_eq!(snapshots, [empty, WalSnapshot { index: 30, term: 1, conf_state }]);

    let start = WalPosition { index: 30, term: 1 };
    check(&Wal::read_only(&disk, &file_name("wal"), start).unwrap(), 31);
    let (mut wal, replay) =
        Wal::open(&mut disk, file_name("wal"), WalPosition::default(), OPTS).unwrap();
    check(&replay, 1);

    let more = [zero_entry(2, 61)];
    let mut ops = Vec::new();
    wal.append(&Save { entries: &more, sync: true, ..Save::default() }, &mut ops);
    execute_ops(&mut disk, &ops).unwrap();
    let (_, replay) = Wal::open(&mut disk, file_name("wal"), start, OPTS).unwrap();
    assert_eq!(replay.entries.last(), Some(&more[0]));
}

fn zero_entry(term: u64, index: u64) -> WalEntry {
    entry(term, index, &vec![0; index as usize * 5])
}
