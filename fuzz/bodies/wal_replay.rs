//! Opening a write-ahead log: with any files, and after a power loss at any moment.

use bytes::Bytes;
use norn_storage::wal::{
    Replay, Save, Wal, WalEntry, WalError, WalHardState, WalOptions, WalPosition, WalSnapshot,
};
use norn_storage::{DiskOp, DiskRead, FileName, MemDisk};

use crate::choices::FuzzInput;
use crate::memory;
use crate::wal_reference::{self, Value};

const OPTS: WalOptions = WalOptions { segment_bytes: 1024, spare_pieces: 3 };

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
    let mut disk = wal_reference::empty_disk(true);
    let start = WalPosition { index: choices.below(4) as u64, term: choices.below(4) as u64 };
    let mut sequence = 0;
    let mut index = 0;
    let mut len = 0;
    for _ in 0..=choices.below(3) {
        let more = choices.byte();
        let cut = choices.u16() as usize;
        let bytes = if more & 1 == 1 { choices.take(cut % 1024) } else { choices.rest() };
        wal_reference::put_file(&mut disk, &wal_reference::segment(sequence, index), bytes);
        len += bytes.len();
        sequence += 1 + u64::from(more == 255);
        index += u64::from(more >> 1 & 3);
    }
    check_open(disk, start, len);
}

/// Corrupts valid files up to three times, by truncating one or changing some of its bytes.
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
        let at = choices.u16() as usize % bytes.len().max(1);
        match choices.byte() % 4 {
            0 => bytes.truncate(at),
            1 if !bytes.is_empty() => bytes[at] ^= 1 << (choices.byte() % 8),
            2 => {
                let patch = choices.bytes(16);
                let end = (at + patch.len()).min(bytes.len());
                bytes[at..end].copy_from_slice(&patch[..end - at]);
            }
            _ => {
                let end = (at + 512).min(bytes.len());
                bytes[at..end].fill(0);
            }
        }
        wal_reference::put_file(&mut disk, file, &bytes);
    }
    let start = if choices.bool() { workload.start } else { WalPosition::default() };
    check_open(disk, start, 2048 * files.len());
}

fn segments(disk: &MemDisk) -> Vec<FileName> {
    let names = disk.list(&wal_reference::dir()).expect("a healthy disk");
    let segments = names.iter().filter(|name| name.ends_with(".wal"));
    segments.map(|name| FileName::new(format!("member/wal/{name}"))).collect()
}

/// What the reference reader finds: the entries after `start`, and for each file the offset at
/// which its records end.
struct ReferenceReplay {
    entries: Vec<(u64, u64, Vec<u8>)>,
    /// Data of every record with a good checksum.
    whole: Vec<Vec<u8>>,
    ends: Vec<(FileName, u64)>,
}

fn reference_replay(disk: &MemDisk, start: WalPosition) -> ReferenceReplay {
    let files = segments(disk);
    let index_of = |file: &FileName| {
        let name = file.base().strip_suffix(".wal").expect("a segment");
        u64::from_str_radix(&name[17..], 16).expect("hex digits")
    };
    let first = files.iter().rposition(|file| index_of(file) <= start.index).unwrap_or(0);
    let mut reference =
        ReferenceReplay { entries: Vec::new(), whole: Vec::new(), ends: Vec::new() };
    let mut crc = 0;
    for file in &files[first..] {
        let (records, end) =
            wal_reference::records(&wal_reference::read_file(disk, file), &mut crc);
        for record in records {
            if record.kind == 2 {
                apply_entry_record(&mut reference.entries, start, &record.data);
            }
            if record.kind == 5 {
                apply_snapshot_record(&mut reference.entries, start, &record.data);
            }
            reference.whole.push(record.data);
        }
        reference.ends.push((file.clone(), end));
    }
    reference
}

/// Adds an entry. It replaces all entries from its index on.
fn apply_entry_record(entries: &mut Vec<(u64, u64, Vec<u8>)>, start: WalPosition, data: &[u8]) {
    let mut term = 0;
    let mut index = 0;
    for (number, value) in wal_reference::decode_fields(data).unwrap_or_default() {
        match (number, value) {
            (2, Value::Varint(value)) => term = value,
            (3, Value::Varint(value)) => index = value,
            _ => {}
        }
    }
    entries.retain(|entry| entry.1 < index);
    if index > start.index {
        entries.push((term, index, data.to_vec()));
    }
}

/// Applies a snapshot record. If it is the one at `start` and has a later term than the entries
/// after it, it replaces them.
fn apply_snapshot_record(entries: &mut Vec<(u64, u64, Vec<u8>)>, start: WalPosition, data: &[u8]) {
    let mut index = 0;
    let mut term = 0;
    for (number, value) in wal_reference::decode_fields(data).unwrap_or_default() {
        match (number, value) {
            (1, Value::Varint(value)) => index = value,
            (2, Value::Varint(value)) => term = value,
            _ => {}
        }
    }
    if index == start.index && entries.first().is_some_and(|entry| entry.0 < term) {
        entries.clear();
    }
}

/// Opens the log and checks the outcome: either a replay of exactly the intact records, or an error
/// that names the location and leaves the files unchanged.
fn check_open(mut disk: MemDisk, start: WalPosition, len: usize) {
    let before = disk.snapshot_image();
    let reference = reference_replay(&before, start);
    let peeked = memory::with_limit(len, 64, 64 << 10, || {
        Wal::read_only(&before, &wal_reference::dir(), start)
    });
    match Wal::open(&mut disk, wal_reference::dir(), start, OPTS) {
        Ok((wal, replay)) => {
            assert_eq!(peeked.as_ref(), Ok(&replay), "reading and opening disagree");
            check_replay(&reference, start, &before, disk, wal, &replay);
        }
        Err(error) => {
            assert_eq!(peeked.as_ref(), Err(&error), "reading and opening disagree");
            check_error_location(&error, &reference, &before);
            for file in segments(&before) {
                let was = wal_reference::read_file(&before, &file);
                let is = wal_reference::read_file(&disk, &file);
                assert!(was == is, "{file} was changed by an opening that failed: {error}");
            }
        }
    }
}

fn check_replay(
    reference: &ReferenceReplay,
    start: WalPosition,
    before: &MemDisk,
    mut disk: MemDisk,
    wal: Wal,
    replay: &Replay,
) {
    let found = replay.entries.iter().map(|entry| (entry.term, entry.index, entry.data.to_vec()));
    assert_eq!(found.collect::<Vec<_>>(), reference.entries, "entries differ from the records");
    for (at, entry) in replay.entries.iter().enumerate() {
        assert_eq!(entry.index, start.index + 1 + at as u64, "a gap");
        assert!(reference.whole.iter().any(|data| *data == entry.data), "never written: {entry:?}");
    }
    let (last, end) = reference.ends.last().expect("a segment");
    if let Some(repair) = &replay.repaired {
        assert_eq!((&repair.file, repair.offset), (last, *end), "{repair:?}");
        let was = wal_reference::read_file(before, last);
        let copy = wal_reference::read_file(&disk, &repair.copy);
        assert!(was == copy, "the copy of {last} differs");
    }
    // Another opening finds the same, and nothing to repair.
    let whole = Replay { repaired: None, ..replay.clone() };
    assert_eq!(Wal::read_only(&disk, &wal_reference::dir(), start).as_ref(), Ok(&whole));
    // New entries are appended after the replayed ones.
    let mut wal = wal;
    let index = replay.entries.last().map_or(start.index, |entry| entry.index).saturating_add(1);
    let term = replay.entries.last().map_or(start.term, |entry| entry.term).max(1);
    let entry = wal_reference::entry(term, index, b"after");
    let mut ops = Vec::new();
    wal.append(
        &Save { entries: std::slice::from_ref(&entry), sync: true, ..Save::default() },
        &mut ops,
    );
    wal_reference::run(&mut disk, &ops);
    let again = Wal::read_only(&disk, &wal_reference::dir(), start).expect("what was opened");
    let mut entries = whole.entries;
    entries.push(entry);
    assert_eq!(again.entries, entries);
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
            assert!(
                end.is_some_and(|end| *offset <= end),
                "{error}: records are whole up to {end:?}"
            );
        }
        WalError::NotFound { .. } | WalError::Gap { .. } => {}
        other => panic!("{other:?}"),
    }
}

/// Uses the WAL as a node does, and tracks the changes that must survive a power loss.
struct WalWorkload {
    disk: MemDisk,
    wal: Wal,
    durable: DurableState,
    unsynced: Vec<Change>,
    /// The sync of the last append, while it is in flight. A node writes nothing before it ends.
    sync: Option<DiskOp>,
    start: WalPosition,
    term: u64,
    last: u64,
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
        replay.state == self.state
            && replay.entries == self.entries[(start.index as usize).min(self.entries.len())..]
    }
}

impl WalWorkload {
    fn new() -> WalWorkload {
        let mut disk = wal_reference::empty_disk(false);
        let metadata = Bytes::from_static(b"meta");
        let wal =
            Wal::create(&mut disk, wal_reference::dir(), metadata, OPTS).expect("a healthy disk");
        WalWorkload {
            disk,
            wal,
            durable: DurableState::default(),
            unsynced: Vec::new(),
            sync: None,
            start: WalPosition::default(),
            term: 1,
            last: 0,
            commit: 0,
        }
    }

    /// Does one operation: an append, a commit, a snapshot, the preparation of a segment, or a
    /// change of leader.
    fn step(&mut self, choices: &mut FuzzInput<'_>) {
        let sync = self.sync.take();
        self.run(sync.as_slice());
        match choices.byte() % 7 {
            0..=2 => self.append(choices),
            3 => self.commit(),
            4 => self.snapshot(),
            5 => {
                let mut ops = Vec::new();
                if self.wal.prepare(&mut ops) {
                    wal_reference::run(&mut self.disk, &ops);
                    self.wal.complete_prepare(true);
                }
            }
            _ => {
                // A new leader replaces the end of the log, but nothing that is committed.
                self.term += 1;
                self.last -= (choices.below(4) as u64).min(self.last - self.commit);
                self.append(choices);
            }
        }
    }

    fn append(&mut self, choices: &mut FuzzInput<'_>) {
        let mut entries = Vec::new();
        for _ in 0..=choices.below(3) {
            self.last += 1;
            // The payload may end in zeros, or have nothing else: that is what a torn write looks
            // like.
            let mut payload = choices.bytes(40).to_vec();
            payload.resize(payload.len() + choices.below(200), 0);
            entries.push(wal_reference::entry(self.term, self.last, &payload));
        }
        let state = WalHardState { term: self.term, vote: 2, commit: self.commit };
        let state = choices.bool().then_some(state);
        self.unsynced.extend(entries.iter().cloned().map(Change::Entry));
        self.unsynced.extend(state.map(Change::State));
        let mut ops = Vec::new();
        self.wal.append(&Save { entries: &entries, state, snapshot: None, sync: true }, &mut ops);
        if choices.byte() >= 192 {
            self.sync = ops.pop_if(|op| matches!(op, DiskOp::Sync { .. }));
        }
        self.run(&ops);
    }

    /// Saves a higher commit index. It needs a sync only if term or vote change with it.
    fn commit(&mut self) {
        self.commit = self.last;
        let state = WalHardState { term: self.term, vote: 2, commit: self.commit };
        let sync = self.durable.state.is_none_or(|old| (old.term, old.vote) != (self.term, 2));
        self.unsynced.push(Change::State(state));
        self.save(&Save { state: Some(state), sync, ..Save::default() });
    }

    fn snapshot(&mut self) {
        if self.last == self.start.index {
            return;
        }
        self.commit = self.last;
        let state = WalHardState { term: self.term, vote: 1, commit: self.commit };
        let conf_state = Bytes::from_static(&[8, 1]);
        let snapshot = WalSnapshot { index: self.last, term: self.term, conf_state };
        self.unsynced.push(Change::State(state));
        let snapshot = Some(snapshot);
        self.save(&Save { entries: &[], state: Some(state), snapshot, sync: true });
        self.start = WalPosition { index: self.last, term: self.term };
        self.wal.release_to(self.last);
        let mut ops = Vec::new();
        self.wal.purge(2, &mut ops);
        wal_reference::run(&mut self.disk, &ops);
    }

    fn save(&mut self, save: &Save<'_>) {
        let mut ops = Vec::new();
        self.wal.append(save, &mut ops);
        self.run(&ops);
    }

    fn run(&mut self, ops: &[DiskOp]) {
        wal_reference::run(&mut self.disk, ops);
        if ops.iter().any(|op| matches!(op, DiskOp::Sync { .. })) {
            for change in self.unsynced.drain(..) {
                self.durable.apply(&change);
            }
        }
    }

    /// Reopens the log after a crash. All synced changes must be there, followed by a prefix of the
    /// unsynced ones.
    fn reopen(&mut self) {
        self.sync = None;
        let opened = Wal::open(&mut self.disk, wal_reference::dir(), self.start, OPTS);
        let (wal, replay) = opened.unwrap_or_else(|error| panic!("{error}"));
        assert!(replay.snapshot_found && replay.metadata == b"meta"[..], "{replay:?}");
        let mut found = self.durable.clone();
        let mut rest = self.unsynced.drain(..);
        while !found.matches(self.start, &replay) {
            let change = rest.next();
            let durable = &self.durable;
            let change = change.unwrap_or_else(|| panic!("{replay:?}\npromised {durable:?}"));
            found.apply(&change);
        }
        drop(rest);
        self.last = (found.entries.len() as u64).max(self.start.index);
        self.term = self.term.max(found.state.map_or(0, |state| state.term)) + 1;
        self.commit = found.state.map_or(0, |state| state.commit).max(self.start.index);
        self.durable = found;
        self.wal = wal;
    }
}

fn check_crashes(choices: &mut FuzzInput<'_>) {
    let mut workload = WalWorkload::new();
    let mut steps = 0;
    while !choices.is_done() && steps < 200 {
        steps += 1;
        if choices.one_in(8) {
            let seed = choices.u64();
            if choices.bool() {
                workload.disk.kill(seed);
            } else {
                workload.disk.crash(seed);
            }
            workload.reopen();
        } else {
            workload.step(choices);
        }
    }
    workload.disk.kill(0);
    workload.reopen();
}
