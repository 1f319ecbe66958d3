//! Large values are written without a copy, and yield the same files as copied values.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use norn_storage::revlog::{Batch, RevLogOptions, RevisionLog, RevisionRecord};
use norn_storage::wal::{Save, UnencodedEntry, Wal, WalEntry, WalOptions};
use norn_storage::{DiskError, DiskOp, DiskRead, DiskReader, FileName, MemDisk};

use crate::revlog_workload;
use crate::support::{Rng, execute_ops};
use crate::wal_workload::{START, dir, empty_entry, entry, first_file, fresh_disk};

const OPTS: WalOptions = WalOptions { segment_bytes: 1 << 20, spare_pieces: 4 };

/// Values on both sides of the size from which they are shared. They have no zero bytes, so that a
/// sector of zeros always comes from a torn write.
fn values(rng: &mut Rng, count: usize) -> Vec<Bytes> {
    let value = |_| {
        let len = [0, rng.below(300), 3_500 + rng.below(2_000), 20_000][rng.below(4) as usize];
        (0..len).map(|_| 1 + rng.below(255) as u8).collect()
    };
    (0..count).map(value).collect()
}

fn encoded(index: u64, payload: &Bytes) -> WalEntry {
    if payload.is_empty() { empty_entry(1, index) } else { entry(1, index, payload) }
}

fn create(disk: &mut MemDisk) -> Wal {
    Wal::create(disk, dir(), Bytes::from_static(b"meta"), OPTS).unwrap()
}

fn append(wal: &mut Wal, payloads: &[Bytes]) -> Vec<DiskOp> {
    let mut ops = Vec::new();
    let first = wal.last_index() + 1;
    let entries = (first..).zip(payloads).map(|(at, data)| UnencodedEntry::new(0, 1, at, data));
    wal.append_unencoded(&Save { sync: true, ..Save::default() }, entries, &mut ops);
    ops
}

/// Bytes that the writes take from the memory of `values`.
fn shared_bytes(ops: &[DiskOp], values: &[Bytes]) -> usize {
    let is_shared = |op: &&DiskOp| match op {
        DiskOp::Write { data, .. } => {
            values.iter().any(|value| value.as_ptr_range().contains(&data.as_ptr()))
        }
        _ => false,
    };
    ops.iter().filter(is_shared).map(DiskOp::data_len).sum()
}

#[test]
fn wal_shares_large_payloads_and_has_the_same_bytes() {
    for seed in 0..30 {
        let mut disk = fresh_disk();
        let mut twin_disk = fresh_disk();
        let mut wal = create(&mut disk);
        let mut twin = create(&mut twin_disk);

        let payloads = values(&mut Rng(seed), 12);
        let ops = append(&mut wal, &payloads);
        let large = payloads.iter().filter(|payload| payload.len() == 20_000).count();
        assert!(shared_bytes(&ops, &payloads) >= large * 19_000, "seed {seed}");
        for op in &ops[1..] {
            let splits_sector = matches!(op, DiskOp::Write { offset, .. } if offset % 512 != 0);
            assert!(!splits_sector, "seed {seed}");
        }

        execute_ops(&mut disk, &ops).unwrap();

        let entries: Vec<_> = (1..).zip(&payloads).map(|(at, data)| encoded(at, data)).collect();
        let mut ops = Vec::new();
        twin.append(&Save { entries: &entries, sync: true, ..Save::default() }, &mut ops);
        execute_ops(&mut twin_disk, &ops).unwrap();

        let read = |disk: &MemDisk| disk.read_at(&first_file(), 0, usize::MAX).unwrap();
        assert!(read(&disk) == read(&twin_disk), "seed {seed}");
        assert_eq!(wal.mark(), twin.mark());
    }
}

/// The spare segments are only preallocated meanwhile, and replace recycled ones.
#[test]
fn wal_with_large_syncs_survives_a_crash_after_any_operation() {
    for seed in 0..25 {
        let mut disk = fresh_disk();
        let mut rng = Rng(seed);
        let mut wal = create(&mut disk);
        let mut written = Vec::new();
        let mut synced = 0;
        let mut ops_left = 1 + rng.below(1_500) as usize;

        while ops_left > 0 {
            let payloads = values(&mut rng, 30);
            let mut ops = append(&mut wal, &payloads);
            written.extend(payloads);
            let append_ops = ops.len();
            if wal.prepare(&mut ops) {
                wal.complete_prepare(true);
            }
            execute_ops(&mut disk, &ops[..ops_left.min(ops.len())]).unwrap();
            if ops_left >= append_ops {
                synced = written.len();
            }
            ops_left = ops_left.saturating_sub(ops.len());
        }

        disk.crash(seed);
        let opened = Wal::open(&mut disk, dir(), START, OPTS);
        let entries = opened.unwrap_or_else(|error| panic!("seed {seed}: {error}")).1.entries;
        assert!(entries.len() >= synced, "seed {seed}");
        let expected = (1..).zip(&written).map(|(at, data)| encoded(at, data));
        assert!(expected.take(entries.len()).eq(entries), "seed {seed}");
    }
}

#[test]
fn wal_is_zeroed_only_while_its_syncs_are_small() {
    let mut disk = fresh_disk();
    let mut wal = create(&mut disk);
    let mut zeroed_for = |payload_bytes: usize, syncs: usize| {
        let mut zeroed = 0;
        for _ in 0..syncs {
            let mut ops = append(&mut wal, &[vec![1; payload_bytes].into()]);
            wal.release_to(wal.last_index());
            wal.purge(2, &mut ops);
            if wal.prepare(&mut ops) {
                wal.complete_prepare(true);
            }
            execute_ops(&mut disk, &ops).unwrap();
            zeroed += ops.iter().filter(|op| matches!(op, DiskOp::Zero { .. })).count();
        }
        (zeroed, wal.mark())
    };

    zeroed_for(200_000, 40);
    let (zeroed, before) = zeroed_for(200_000, 40);
    assert_eq!(zeroed, 0);

    // These syncs fill less than a segment, but the log cuts away from the segment that is not
    // zeroed.
    let (zeroed, after) = zeroed_for(500, 300);
    assert!(zeroed >= 4, "{zeroed}");
    let segment = |mark: String| mark.rsplit(' ').next().map(str::to_owned);
    assert_ne!(segment(before.to_string()), segment(after.to_string()));
}

/// A disk that counts the bytes that are read from it.
#[derive(Clone)]
struct CountingDisk {
    disk: MemDisk,
    read_bytes: Arc<AtomicUsize>,
}

impl DiskRead for CountingDisk {
    fn list(&self, dir: &FileName) -> Result<Vec<String>, DiskError> {
        self.disk.list(dir)
    }

    fn len(&self, file: &FileName) -> Result<Option<u64>, DiskError> {
        self.disk.len(file)
    }

    fn read_at(&self, file: &FileName, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        let bytes = self.disk.read_at(file, offset, len)?;
        self.read_bytes.fetch_add(bytes.len(), Relaxed);
        Ok(bytes)
    }
}

/// Scans in steps of three revisions, as background tasks do.
fn scan_in_steps(log: &RevisionLog) -> Vec<Bytes> {
    let mut values = Vec::new();
    let mut next = Some(0);
    while let Some(from) = next.take() {
        let end = values.len() + 3;
        let mut visit = |main, _, _, value: &Bytes| {
            if values.len() == end {
                next = Some(main);
                return ControlFlow::Break(());
            }
            values.push(value.clone());
            ControlFlow::Continue(())
        };
        log.scan((from, 0), i64::MAX, &mut visit).unwrap();
    }
    values
}

#[test]
fn revision_log_shares_large_values_and_a_scan_reads_them_once() {
    let mut disk = revlog_workload::fresh_disk();
    let dir = revlog_workload::dir();
    let reader = CountingDisk { disk: disk.clone(), read_bytes: Arc::default() };
    let options = RevLogOptions::default();
    let handle = DiskReader::new(reader.clone());
    let mut log = RevisionLog::create(&mut disk, handle, dir, options, 1).unwrap();

    let values = values(&mut Rng(1), 200);
    let record = |(main, value): (i64, &Bytes)| RevisionRecord {
        main,
        sub: 0,
        tombstone: false,
        value: value.clone(),
    };
    let revisions: Vec<_> = (1..).zip(&values).map(record).collect();

    let mut ops = Vec::new();
    let batch = Batch { applied_index: 1, term: 1, revisions: &revisions, tables: &[] };
    let id = log.append(&batch, &mut ops);
    let total: usize = values.iter().map(Bytes::len).sum();
    assert!(shared_bytes(&ops, &values) > total * 8 / 10);

    let read = |main| log.read(main, 0).unwrap().unwrap().0;
    assert!((1..=200).map(read).eq(values.iter().cloned()), "before they are written");
    assert!(scan_in_steps(&log) == values);

    execute_ops(&mut disk, &ops).unwrap();
    log.mark_written(id);
    for _ in 0..2 {
        reader.read_bytes.store(0, Relaxed);
        assert!(scan_in_steps(&log) == values);
        let read_bytes = reader.read_bytes.load(Relaxed);
        assert!((total..total * 11 / 10).contains(&read_bytes), "{read_bytes}");
    }
    assert!(scan_in_steps(&revlog_workload::open(&mut disk).unwrap().0) == values);
}
