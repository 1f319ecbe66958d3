//! A log that is sent as segments is the log that was encoded, or is refused.

use bytes::Bytes;
use norn_storage::revlog::{
    Batch, RevLogError, RevLogOptions, RevisionLog, RevisionRecord, SegmentEncoder, SegmentLayout,
    SegmentList, SegmentLoader, Table, TableRecord, TransferId,
};
use norn_storage::{DiskOp, FileName, MemDisk};

use crate::support::{Rng, execute_ops, file_name};

const OPTIONS: RevLogOptions = RevLogOptions { segment_bytes: 2_000, cache_bytes: 1 << 20 };
const INDEX: u64 = 77;
const TERM: u64 = 5;

struct Transfer {
    rows: Vec<TableRecord>,
    revisions: Vec<RevisionRecord>,
    list: SegmentList,
    bytes: Vec<u8>,
}

impl Transfer {
    fn generate(seed: u64, revision_count: i64, value_bytes_max: u64) -> Transfer {
        let mut rng = Rng(seed);
        let mut layout = SegmentLayout::new(OPTIONS);
        let mut encoder = SegmentEncoder::new(OPTIONS, 9);
        let mut batches = Vec::new();

        let mut rows = Vec::new();
        for number in 0..rng.below(20) {
            let key = format!("{number:03}").into();
            let row = TableRecord { table: Table::Lease, key, value: Some(rng.bytes(10)) };
            layout.add_row(&row);
            batches.extend(encoder.add_row(row.clone()));
            rows.push(row);
        }

        let mut revisions = Vec::new();
        for number in 0..revision_count {
            let value = rng.bytes(value_bytes_max);
            let tombstone = rng.one_in(5);
            let record = RevisionRecord { main: 2 + number / 3, sub: number % 3, tombstone, value };
            layout.add_revision(record.value.len());
            batches.extend(encoder.add_revision(record.clone()));
            revisions.push(record);
        }
        batches.push(encoder.finish(INDEX, TERM));

        let list = layout.finish(TransferId::new(INDEX, seed));
        Transfer { rows, revisions, list, bytes: batches.concat() }
    }

    fn dir(&self) -> FileName {
        self.list.id().dir(&file_name("rev"))
    }

    /// Stores the bytes as a receiver does.
    fn receive(&self, mut bytes: &[u8]) -> MemDisk {
        let mut ops = vec![DiskOp::MakeDir { dir: self.dir() }];
        for (file, len) in self.list.files(&file_name("rev")) {
            let (data, rest) = bytes.split_at(bytes.len().min(len as usize));
            let data = Bytes::copy_from_slice(data);
            bytes = rest;

            ops.push(DiskOp::Create { file: file.clone() });
            ops.push(DiskOp::Write { file: file.clone(), offset: 0, data });
            ops.push(DiskOp::Sync { file });
        }
        ops.push(DiskOp::SyncDir { dir: self.dir() });
        ops.push(DiskOp::SyncDir { dir: self.dir().parent() });

        let mut disk = MemDisk::new();
        execute_ops(&mut disk, &ops).unwrap();
        disk
    }

    fn load(&self, disk: &MemDisk) -> Result<RevisionLog, RevLogError> {
        let mut loader = SegmentLoader::new(disk.reader(), &file_name("rev"), OPTIONS, &self.list);
        let mut rows = Vec::new();
        let mut revisions = Vec::new();
        while let Some(batch) = loader.next_batch()? {
            rows.extend(batch.rows);
            revisions.extend(batch.revisions);
        }

        assert_eq!(rows, self.rows);
        assert_eq!(revisions, self.revisions);
        Ok(loader.into_log())
    }
}

#[test]
fn received_segments_become_a_log_that_survives_a_power_loss() {
    for seed in 0..40 {
        let revision_count = [0, 1, 500, 2_000][seed as usize % 4];
        let transfer = Transfer::generate(seed, revision_count, [8, 9_000, 300][seed as usize % 3]);
        assert_eq!(transfer.list.total_bytes(), transfer.bytes.len() as u64, "seed {seed}");

        let mut disk = transfer.receive(&transfer.bytes);
        let mut log = transfer.load(&disk).unwrap();
        assert_eq!((log.applied_index(), log.term()), (INDEX, TERM));

        let tombstone = false;
        let later = RevisionRecord { main: 9_000, sub: 0, tombstone, value: "later".into() };
        let revisions = std::slice::from_ref(&later);
        let mut ops = Vec::new();
        log.append(&Batch { applied_index: 78, term: TERM, revisions, tables: &[] }, &mut ops);
        let _ticket = log.checkpoint(&mut ops).unwrap();
        execute_ops(&mut disk, &ops).unwrap();
        disk.crash(seed);

        let reader = disk.reader();
        let (log, recovered) =
            RevisionLog::open(&mut disk, reader, transfer.dir(), OPTIONS).unwrap();
        assert_eq!(recovered.applied_index, 78);
        assert_eq!(log.table(Table::Lease).iter().count(), transfer.rows.len());
        for record in transfer.revisions.iter().chain(revisions) {
            let expected = (record.value.clone(), record.tombstone);
            assert_eq!(log.read(record.main, record.sub).unwrap(), Some(expected));
        }
    }
}

#[test]
fn damaged_or_missing_bytes_are_refused() {
    let transfer = Transfer::generate(1, 600, 4);
    assert!(transfer.list.files(&file_name("rev")).len() > 1);

    // The ends of both segments are tried byte by byte.
    let len = transfer.bytes.len();
    let first_len = transfer.list.files(&file_name("rev"))[0].1 as usize;
    let ends = (0..100).chain(first_len - 30..first_len + 100).chain(len - 30..len);
    for offset in ends.chain((0..len).step_by(97)) {
        let mut damaged = transfer.bytes.clone();
        damaged[offset] ^= 0x10;

        for bytes in [&damaged[..], &transfer.bytes[..offset]] {
            let error = transfer.load(&transfer.receive(bytes)).err();
            assert!(error.is_some_and(|error| error.is_damage()), "offset {offset}");
        }
    }
}

#[test]
fn a_list_is_told_from_a_database_and_from_damage() {
    let list = Transfer::generate(2, 600, 4).list;
    let file = file_name("list");
    let read = |data: Bytes| {
        let mut disk = MemDisk::new();
        let write = DiskOp::Write { file: file.clone(), offset: 0, data };
        execute_ops(&mut disk, &[DiskOp::Create { file: file.clone() }, write]).unwrap();
        SegmentList::read(&disk, &file)
    };

    assert_eq!(read(list.encode()), Ok(Some(list.clone())));
    assert_eq!(read(vec![0; 4_096].into()), Ok(None));
    assert!(read(list.encode().slice(..30)).unwrap_err().is_damage());

    let log_dir = file_name("member/rev");
    assert_eq!(TransferId::of_dir(&log_dir, list.id().dir(&log_dir).base()), Some(list.id()));
    assert_eq!(TransferId::of_dir(&log_dir, "rev.received-1-2"), None);
}
