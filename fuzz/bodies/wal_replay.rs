//! Opening a write-ahead log: with any files, and after a power loss at any moment.

use bytes::Bytes;
use norn_storage::wal::{
    Replay, Save, Wal, WalEntry, WalError, WalHardState, WalOptions, WalPosition, WalSnapshot,
};
use norn_storage::{DiskOp, DiskRead, FileName, MemDisk};

use crate::choices::FuzzInput;
use crate::memory;
use crate::wal_reference::{
    self, ENTRY_INDEX_FIELD, ENTRY_RECORD, ENTRY_TERM_FIELD, SNAPSHOT_RECORD,
};

const OPTS: WalOptions = WalOptions { segment_bytes: 1024, spare_pieces: 3 };
const METADATA: &[u8] = b"meta";
const SECTOR_BYTES: usize = 512;
const STEPS_MAX: usize = 200;

// These are the field numbers of `walpb.Snapshot`.
const SNAPSHOT_INDEX_FIELD: u64 = 1;
const SNAPSHOT_TERM_FIELD: u64 = 2;

/// The vote in the hard state of an append or a commit.
const VOTE: u64 = 2;
/// The vote in the hard state that is saved with a snapshot.
const SNAPSHOT_VOTE: u64 = 1;

const MEMORY_FACTOR: usize = 64;
const FIXED_MEMORY_BYTES: usize = 64 << 10;
/// The length that the memory limit assumes for a segment written by the workload.
const ASSUMED_SEGMENT_BYTES: usize = 2048;

/// Opens any files, damaged files, or files after power losses. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    match choices.byte() % 3 {
        0 => check_arbitrary_files(&mut choices),
        1 => check_corruption(&mut choices),
        _ => check_crashes(&mut choices),
    }
}

/// Opens up to three segments of any bytes.
fn check_arbitrary_files(choices: &mut FuzzInput<'_>) {
    let mut disk = wal_reference::disk_with_wal_dir();
    let start = WalPosition { index: choices.below(4) as u64, term: choices.below(4) as u64 };

    let mut sequence = 0;
    let mut index = 0;
    let mut total_bytes = 0;
    for _ in 0..=choices.below(3) {
        let switches = choices.byte();
        let len = usize::from(choices.u16()) % 1024;
        let bytes = if switches & 1 == 1 { choices.take(len) } else { choices.rest() };
        wal_reference::put_file(&mut disk, &wal_reference::segment(sequence, index), bytes);
        total_bytes += bytes.len();

        let skips_sequence = switches == 255;
        sequence += 1 + u64::from(skips_sequence);
        index += u64::from(switches >> 1 & 3);
    }

    check_open(disk, start, total_bytes);
}

/// Corrupts valid files up to three times, and opens them.
fn check_corruption(choices: &mut FuzzInput<'_>) {
    let mut workload = WalWorkload::new();
    for _ in 0..choices.below(10) {
        workload.step(choices);
    }

    let mut disk = workload.disk.snapshot_image();
    let files = segments(&disk);
    for _ in 0..choices.below(4) {
        let file = &files[choices.below(files.len())];
        let mut bytes = wal_reference::read_file(&disk, file);
        corrupt(&mut bytes, choices);
        wal_reference::put_file(&mut disk, file, &bytes);
    }

    let start = if choices.bool() { workload.start } else { WalPosition::default() };
    check_open(disk, start, ASSUMED_SEGMENT_BYTES * files.len());
}

/// Truncates a file, flips a bit, overwrites a few bytes, or zeroes as many as a sector has.
fn corrupt(bytes: &mut Vec<u8>, choices: &mut FuzzInput<'_>) {
    let at = usize::from(choices.u16()) % bytes.len().max(1);
    match choices.byte() % 4 {
        0 => bytes.truncate(at),
        1 if !bytes.is_empty() => bytes[at] ^= 1 << (choices.byte() % 8),
        2 => {
            let patch = choices.bytes(16);
            let end = (at + patch.len()).min(bytes.len());
            bytes[at..end].copy_from_slice(&patch[..end - at]);
        }
        _ => {
            let end = (at + SECTOR_BYTES).min(bytes.len());
            bytes[at..end].fill(0);
        }
    }
}

/// Runs the workload, interrupted by power losses and kills of the process.
fn check_crashes(choices: &mut FuzzInput<'_>) {
    let mut workload = WalWorkload::new();

    let mut steps = 0;
    while !choices.is_done() && steps < STEPS_MAX {
        steps += 1;
        if choices.one_in(8) {
            workload.crash(choices);
            workload.reopen();
        } else {
            workload.step(choices);
        }
    }

    workload.disk.kill(0);
    workload.reopen();
}

fn segments(disk: &MemDisk) -> Vec<FileName> {
    let names = disk.list(&wal_reference::dir()).expect("a healthy disk");
    let segments = names.iter().filter(|name| name.ends_with(".wal"));
    segments.map(|name| FileName::new(format!("member/wal/{name}"))).collect()
}

/// The index in a segment's name, which has the form `<sequence>-<index>.wal`.
fn segment_index(file: &FileName) -> u64 {
    let stem = file.base().strip_suffix(".wal").expect("a segment");
    let (_, index) = stem.split_once('-').expect("a sequence and an index");
    u64::from_str_radix(index, 16).expect("hex digits")
}

/// The log as the reference reader finds it.
#[derive(Default)]
struct ReferenceReplay {
    /// The entries after the start position.
    entries: Vec<WalEntry>,
    /// The data of every record with a valid checksum.
    record_data: Vec<Vec<u8>>,
    /// Each segment that was read, and the offset at which its valid records end.
    ends: Vec<(FileName, u64)>,
}

impl ReferenceReplay {
    fn read(disk: &MemDisk, start: WalPosition) -> ReferenceReplay {
        let files = segments(disk);
        let first = files.iter().rposition(|file| segment_index(file) <= start.index).unwrap_or(0);

        let mut reference = ReferenceReplay::default();
        let mut crc = 0;
        for file in &files[first..] {
            let bytes = wal_reference::read_file(disk, file);
            let (records, end) = wal_reference::records(&bytes, &mut crc);
            for record in records {
                match record.kind {
                    ENTRY_RECORD => reference.apply_entry(start, &record.data),
                    SNAPSHOT_RECORD => reference.apply_snapshot(start, &record.data),
                    _ => {}
                }
                reference.record_data.push(record.data);
            }
            reference.ends.push((file.clone(), end));
        }
        reference
    }

    /// Adds an entry. It replaces all entries from its index on.
    fn apply_entry(&mut self, start: WalPosition, data: &[u8]) {
        let term = wal_reference::varint_field(data, ENTRY_TERM_FIELD);
        let index = wal_reference::varint_field(data, ENTRY_INDEX_FIELD);

        self.entries.retain(|entry| entry.index < index);
        if index > start.index {
            self.entries.push(WalEntry { term, index, data: Bytes::copy_from_slice(data) });
        }
    }

    /// Applies a snapshot record. If it is the one at `start` and has a later term than the entries
    /// after it, it replaces them.
    fn apply_snapshot(&mut self, start: WalPosition, data: &[u8]) {
        let index = wal_reference::varint_field(data, SNAPSHOT_INDEX_FIELD);
        let term = wal_reference::varint_field(data, SNAPSHOT_TERM_FIELD);

        if index == start.index && self.entries.first().is_some_and(|entry| entry.term < term) {
            self.entries.clear();
        }
    }
}

/// Opens the log and checks the outcome: either a replay of exactly the intact records, or an error
/// that names the location and leaves the files unchanged.
fn check_open(mut disk: MemDisk, start: WalPosition, total_bytes: usize) {
    let before = disk.snapshot_image();
    let reference = ReferenceReplay::read(&before, start);
    let read_only = memory::with_limit(total_bytes, MEMORY_FACTOR, FIXED_MEMORY_BYTES, || {
        Wal::read_only(&before, &wal_reference::dir(), start)
    });

    match Wal::open(&mut disk, wal_reference::dir(), start, OPTS) {
        Ok((wal, replay)) => {
            assert_eq!(read_only.as_ref(), Ok(&replay), "reading and opening disagree");
            check_entries(&replay, &reference, start);
            check_repair(&replay, &reference, &before, &disk);
            check_read_after_open(&replay, &disk, start);
            check_append_after_open(replay, wal, disk, start);
        }
        Err(error) => {
            assert_eq!(read_only.as_ref(), Err(&error), "reading and opening disagree");
            check_error_location(&error, &reference, &before);
            check_files_unchanged(&error, &before, &disk);
        }
    }
}

fn check_entries(replay: &Replay, reference: &ReferenceReplay, start: WalPosition) {
    assert_eq!(replay.entries, reference.entries, "entries differ from the records");

    for (position, entry) in replay.entries.iter().enumerate() {
        assert_eq!(entry.index, start.index + 1 + position as u64, "a gap");

        let was_written = reference.record_data.iter().any(|data| *data == entry.data);
        assert!(was_written, "never written: {entry:?}");
    }
}

/// Checks that a repair truncates the last segment where its valid records end, and keeps a copy.
fn check_repair(replay: &Replay, reference: &ReferenceReplay, before: &MemDisk, after: &MemDisk) {
    let (last, end) = reference.ends.last().expect("a segment");
    let Some(repair) = &replay.repaired else { return };
    assert_eq!((&repair.file, repair.offset), (last, *end), "{repair:?}");

    let original = wal_reference::read_file(before, last);
    let copy = wal_reference::read_file(after, &repair.copy);
    assert!(original == copy, "the copy of {last} differs");
}

/// Checks that reading the opened log finds the same, and nothing to repair.
fn check_read_after_open(replay: &Replay, disk: &MemDisk, start: WalPosition) {
    let expected = Replay { repaired: None, ..replay.clone() };
    let found = Wal::read_only(disk, &wal_reference::dir(), start);
    assert_eq!(found.as_ref(), Ok(&expected));
}

/// Checks that a new entry is appended after the replayed ones.
fn check_append_after_open(replay: Replay, mut wal: Wal, mut disk: MemDisk, start: WalPosition) {
    let last = replay.entries.last();
    let index = last.map_or(start.index, |entry| entry.index).saturating_add(1);
    let term = last.map_or(start.term, |entry| entry.term).max(1);
    let appended = [wal_reference::entry(term, index, b"after")];

    let mut ops = Vec::new();
    wal.append(&Save { entries: &appended, sync: true, ..Save::default() }, &mut ops);
    wal_reference::run(&mut disk, &ops);

    let found = Wal::read_only(&disk, &wal_reference::dir(), start).expect("what was opened");
    let mut expected = replay.entries;
    expected.extend(appended);
    assert_eq!(found.entries, expected);
}

/// Checks that an error names the location of the corruption.
fn check_error_location(error: &WalError, reference: &ReferenceReplay, disk: &MemDisk) {
    match error {
        WalError::Corrupt { file, offset, .. }
        | WalError::EntryGap { file, offset, .. }
        | WalError::SnapshotMismatch { file, offset, .. } => {
            let len = disk.len(file).expect("a healthy disk").expect("a file that is there");
            assert!(*offset <= len, "{error}: the file has {len} bytes");

            let end = reference.ends.iter().find(|(name, _)| name == file).map(|(_, end)| *end);
            let is_within_records = end.is_some_and(|end| *offset <= end);
            assert!(is_within_records, "{error}: records are whole up to {end:?}");
        }
        WalError::NotFound { .. } | WalError::Gap { .. } => {}
        other => panic!("{other:?}"),
    }
}

fn check_files_unchanged(error: &WalError, before: &MemDisk, after: &MemDisk) {
    for file in segments(before) {
        let original = wal_reference::read_file(before, &file);
        let current = wal_reference::read_file(after, &file);
        assert!(original == current, "{file} was changed by an opening that failed: {error}");
    }
}

/// Uses the WAL as a node does, and tracks the changes that must survive a power loss.
struct WalWorkload {
    disk: MemDisk,
    wal: Wal,
    durable: DurableState,
    unsynced: Vec<Change>,
    /// The sync of the last append, while it is in flight. A node writes nothing before it ends.
    pending_sync: Option<DiskOp>,
    /// The position of the last snapshot, at which the log is opened.
    start: WalPosition,
    term: u64,
    last_index: u64,
    /// Commit index. It never falls, and entries up to it are never replaced.
    commit: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct DurableState {
    /// Entry `i` has index `i + 1`.
    entries: Vec<WalEntry>,
    state: Option<WalHardState>,
}

#[derive(Clone, Debug)]
enum Change {
    Entry(WalEntry),
    State(WalHardState),
}

impl DurableState {
    fn apply(&mut self, change: &Change) {
        match change {
            Change::State(state) => self.state = Some(*state),
            Change::Entry(entry) => {
                self.entries.truncate(entry.index as usize - 1);
                self.entries.push(entry.clone());
            }
        }
    }

    fn matches(&self, start: WalPosition, replay: &Replay) -> bool {
        let in_snapshot = (start.index as usize).min(self.entries.len());
        replay.state == self.state && replay.entries == self.entries[in_snapshot..]
    }
}

impl WalWorkload {
    fn new() -> WalWorkload {
        let mut disk = wal_reference::empty_disk();
        let metadata = Bytes::from_static(METADATA);
        let wal =
            Wal::create(&mut disk, wal_reference::dir(), metadata, OPTS).expect("a healthy disk");

        WalWorkload {
            disk,
            wal,
            durable: DurableState::default(),
            unsynced: Vec::new(),
            pending_sync: None,
            start: WalPosition::default(),
            term: 1,
            last_index: 0,
            commit: 0,
        }
    }

    /// Completes the sync in flight, and does one operation.
    fn step(&mut self, choices: &mut FuzzInput<'_>) {
        let pending_sync = self.pending_sync.take();
        self.run(pending_sync.as_slice());

        match choices.byte() % 7 {
            0..=2 => self.append(choices),
            3 => self.commit(),
            4 => self.snapshot(),
            5 => self.prepare_segment(),
            _ => self.change_leader(choices),
        }
    }

    /// Appends up to three entries, and possibly a hard state. One sync in four stays in flight.
    fn append(&mut self, choices: &mut FuzzInput<'_>) {
        let mut entries = Vec::new();
        for _ in 0..=choices.below(3) {
            // The payload may end in zeros, or have nothing else, so that it resembles a torn
            // write.
            let mut payload = choices.bytes(40).to_vec();
            let zero_count = choices.below(200);
            payload.resize(payload.len() + zero_count, 0);

            self.last_index += 1;
            entries.push(wal_reference::entry(self.term, self.last_index, &payload));
        }
        let state = choices.bool().then_some(self.hard_state(VOTE));

        self.unsynced.extend(entries.iter().cloned().map(Change::Entry));
        self.unsynced.extend(state.map(Change::State));

        let mut ops = Vec::new();
        self.wal.append(&Save { entries: &entries, state, snapshot: None, sync: true }, &mut ops);
        let delays_sync = choices.byte() >= 192;
        if delays_sync {
            self.pending_sync = ops.pop_if(|op| matches!(op, DiskOp::Sync { .. }));
        }
        self.run(&ops);
    }

    /// Saves a higher commit index. It needs a sync only if term or vote change with it.
    fn commit(&mut self) {
        self.commit = self.last_index;
        let state = self.hard_state(VOTE);
        let sync = self.durable.state.is_none_or(|old| (old.term, old.vote) != (self.term, VOTE));

        self.unsynced.push(Change::State(state));
        self.save(&Save { state: Some(state), sync, ..Save::default() });
    }

    /// Saves a snapshot at the last entry, and purges the segments that it makes unnecessary.
    fn snapshot(&mut self) {
        if self.last_index == self.start.index {
            return;
        }

        self.commit = self.last_index;
        let state = self.hard_state(SNAPSHOT_VOTE);
        // This is an encoded `raftpb.ConfState` whose only voter is member 1.
        let conf_state = Bytes::from_static(&[8, 1]);
        let snapshot = Some(WalSnapshot { index: self.last_index, term: self.term, conf_state });

        self.unsynced.push(Change::State(state));
        self.save(&Save { entries: &[], state: Some(state), snapshot, sync: true });
        self.start = WalPosition { index: self.last_index, term: self.term };

        self.wal.release_to(self.last_index);
        let mut ops = Vec::new();
        self.wal.purge(2, &mut ops);
        wal_reference::run(&mut self.disk, &ops);
    }

    fn prepare_segment(&mut self) {
        let mut ops = Vec::new();
        if self.wal.prepare(&mut ops) {
            wal_reference::run(&mut self.disk, &ops);
            self.wal.complete_prepare(true);
        }
    }

    /// Has a new leader replace the end of the log, but nothing that is committed.
    fn change_leader(&mut self, choices: &mut FuzzInput<'_>) {
        self.term += 1;

        let uncommitted = self.last_index - self.commit;
        let replaced = (choices.below(4) as u64).min(uncommitted);
        self.last_index -= replaced;

        self.append(choices);
    }

    fn hard_state(&self, vote: u64) -> WalHardState {
        WalHardState { term: self.term, vote, commit: self.commit }
    }

    fn save(&mut self, save: &Save<'_>) {
        let mut ops = Vec::new();
        self.wal.append(save, &mut ops);
        self.run(&ops);
    }

    /// Runs operations of the log. A sync among them makes all changes so far durable.
    fn run(&mut self, ops: &[DiskOp]) {
        wal_reference::run(&mut self.disk, ops);

        if ops.iter().any(|op| matches!(op, DiskOp::Sync { .. })) {
            for change in self.unsynced.drain(..) {
                self.durable.apply(&change);
            }
        }
    }

    /// Kills the process, or simulates a power loss.
    fn crash(&mut self, choices: &mut FuzzInput<'_>) {
        let seed = choices.u64();
        if choices.bool() {
            self.disk.kill(seed);
        } else {
            self.disk.crash(seed);
        }
    }

    /// Reopens the log after a crash, and continues in a new term.
    fn reopen(&mut self) {
        self.pending_sync = None;
        let opened = Wal::open(&mut self.disk, wal_reference::dir(), self.start, OPTS);
        let (wal, replay) = opened.unwrap_or_else(|error| panic!("{error}"));
        assert!(replay.snapshot_found && replay.metadata == METADATA, "{replay:?}");

        let recovered = self.recovered_state(&replay);
        self.unsynced.clear();

        self.last_index = (recovered.entries.len() as u64).max(self.start.index);
        self.term = self.term.max(recovered.state.map_or(0, |state| state.term)) + 1;
        self.commit = recovered.state.map_or(0, |state| state.commit).max(self.start.index);
        self.durable = recovered;
        self.wal = wal;
    }

    /// The state that matches `replay`. It must consist of all synced changes, followed by a prefix
    /// of the unsynced ones.
    fn recovered_state(&self, replay: &Replay) -> DurableState {
        let mut state = self.durable.clone();
        let mut unsynced = self.unsynced.iter();
        while !state.matches(self.start, replay) {
            let Some(change) = unsynced.next() else {
                panic!("{replay:?}\npromised {:?}", self.durable);
            };
            state.apply(change);
        }
        state
    }
}
