//! Uses the WAL as a member does, through power losses, and knows what the log must contain.

use bytes::Bytes;
use norn_storage::wal::{
    Replay, Save, UnencodedEntry, Wal, WalEntry, WalHardState, WalPosition, WalSnapshot,
};
use norn_storage::{DiskOp, MemDisk};

use super::OPTS;
use crate::choices::FuzzInput;
use crate::{seeded, wal_reference};

/// An encoded `etcdserverpb.Metadata`. With a damaged type, it reads as a state or a snapshot.
const METADATA: &[u8] = &[0x08, 100, 0x10, 100];
/// An encoded `raftpb.ConfState` whose only voter is member 1.
const CONF_STATE: &[u8] = &[0x08, 1];
const NORMAL_ENTRY: u8 = 0;
const STEPS_MAX: usize = 60;
const SEEDED_WORDS_MAX: usize = 31;

pub(super) struct History {
    pub(super) disk: MemDisk,
    pub(super) wal: Wal,
    /// The log with every change that was handed to the WAL.
    pub(super) log: LogModel,
    /// The log as of the last completed sync.
    durable: LogModel,
    unsynced: Vec<Change>,
    /// The operations of the last append that have not run. A member writes nothing before they do.
    in_flight: Vec<DiskOp>,
    /// The member's current state. Its term and vote are saved with the next entries at the latest.
    state: WalHardState,
}

#[derive(Clone, Debug, Default)]
pub(super) struct LogModel {
    pub(super) snapshot: WalPosition,
    /// The entries after the snapshot.
    pub(super) entries: Vec<WalEntry>,
    pub(super) state: Option<WalHardState>,
}

enum Change {
    Entry(WalEntry),
    State(WalHardState),
}

impl LogModel {
    pub(super) fn last(&self) -> WalPosition {
        self.position(self.snapshot.index + self.entries.len() as u64)
    }

    fn position(&self, index: u64) -> WalPosition {
        match self.count_to(index).checked_sub(1) {
            Some(at) => WalPosition { index, term: self.entries[at].term },
            None => self.snapshot,
        }
    }

    /// The number of entries up to and including `index`.
    fn count_to(&self, index: u64) -> usize {
        (index - self.snapshot.index) as usize
    }

    fn commit(&self) -> u64 {
        self.state.map_or(0, |state| state.commit)
    }

    fn apply(&mut self, change: &Change) {
        match change {
            Change::State(state) => self.state = Some(*state),
            Change::Entry(entry) => {
                self.entries.truncate(self.count_to(entry.index - 1));
                self.entries.push(entry.clone());
            }
        }
    }
}

impl History {
    /// Writes the history that the rest of the input describes. All its writes have completed.
    pub(super) fn write(choices: &mut FuzzInput<'_>) -> History {
        let bytes = seeded::lengthen(choices, SEEDED_WORDS_MAX);
        let choices = &mut FuzzInput::new(&bytes);
        let mut history = History::new();

        let mut steps = 0;
        while !choices.is_done() && steps < STEPS_MAX {
            steps += 1;
            history.step(choices);
        }

        history.complete_writes();
        history
    }

    /// A position at which the log may be opened: the snapshot, or a committed entry after it.
    pub(super) fn choose_start(&self, choice: u8) -> WalPosition {
        let committed_count = self.log.commit() - self.log.snapshot.index;
        let skipped = u64::from(choice) % (committed_count + 1);

        self.log.position(self.log.snapshot.index + skipped)
    }

    /// Asserts that `replay` has what was written after `start`, and nothing that was replaced.
    pub(super) fn assert_replayed(&self, replay: &Replay, start: WalPosition) {
        let entries = &self.log.entries[self.log.count_to(start.index)..];

        assert_eq!(replay.entries, entries, "the files do not have the entries of the history");
        assert_eq!(replay.state, self.log.state, "the files do not have the state of the history");
        assert_eq!(replay.metadata, METADATA);
    }

    fn new() -> History {
        let mut disk = wal_reference::empty_disk();
        let metadata = Bytes::from_static(METADATA);
        let wal = Wal::create(&mut disk, wal_reference::dir(), metadata, OPTS);

        History {
            disk,
            wal: wal.expect("a healthy disk"),
            log: LogModel::default(),
            durable: LogModel::default(),
            unsynced: Vec::new(),
            in_flight: Vec::new(),
            state: WalHardState { term: 1, vote: 1, commit: 0 },
        }
    }

    fn step(&mut self, choices: &mut FuzzInput<'_>) {
        let operation = choices.byte() % 16;
        if operation >= 14 {
            return self.crash(choices);
        }

        self.complete_writes();
        match operation {
            0..=5 => self.append(self.log.last().index, choices),
            6 | 7 => self.commit(choices),
            8 => self.vote(choices),
            9 | 10 => self.change_leader(choices),
            11 => self.take_snapshot(choices),
            12 => self.install_snapshot(choices),
            _ => self.prepare_segment(),
        }
    }

    /// Appends up to three entries after the index `previous`. The write may stay in flight.
    fn append(&mut self, previous: u64, choices: &mut FuzzInput<'_>) {
        let count = 1 + choices.below(3);
        let payloads: Vec<_> = (0..count).map(|_| self.generate_payload(choices)).collect();
        let numbered = payloads.iter().zip(previous + 1..);

        let term = self.state.term;
        for (payload, index) in numbered.clone() {
            self.record(Change::Entry(wal_reference::entry(term, index, payload)));
        }

        let repeats_state = choices.bool();
        let state = (repeats_state || self.has_unsaved_vote()).then_some(self.state);
        if let Some(state) = state {
            self.record(Change::State(state));
        }

        let entries = numbered
            .map(|(payload, index)| UnencodedEntry::new(NORMAL_ENTRY, term, index, payload));
        let mut ops = Vec::new();
        self.wal.append_unencoded(
            &Save { state, sync: true, ..Save::default() },
            entries,
            &mut ops,
        );

        let delayed_count = choices.below(8).min(ops.len() - 1);
        self.in_flight = ops.split_off(ops.len() - delayed_count);
        self.run(&ops);
    }

    /// A run of one byte, which may be followed by zeros so that it resembles a torn write. The
    /// input cannot choose each byte, because it could then forge records with valid checksums.
    fn generate_payload(&self, choices: &mut FuzzInput<'_>) -> Bytes {
        let shape = choices.byte();
        let len = usize::from(choices.byte());
        let (filled, zeros) = match shape % 8 {
            0..=3 => (len % 32, 0),
            4 | 5 => (3 * len, 0),
            6 => (len % 32, len / 32),
            _ => (len % 32, 3 * len),
        };

        // With a damaged type, an entry without a payload reads as a state of term 0. Only an
        // earlier state shows that it is none.
        let filled_min = usize::from(self.log.state.is_none());
        let mut payload = vec![shape | 0x80; filled.max(filled_min)];
        payload.resize(payload.len() + zeros, 0);
        payload.into()
    }

    /// Saves a commit index that is up to three entries before the end.
    fn commit(&mut self, choices: &mut FuzzInput<'_>) {
        let commit = self.log.last().index.saturating_sub(choices.below(4) as u64);
        self.state.commit = self.state.commit.max(commit);

        self.save_state();
    }

    /// Votes for one of three members. A second vote needs a new term.
    fn vote(&mut self, choices: &mut FuzzInput<'_>) {
        self.state.term += u64::from(self.state.vote != 0);
        self.state.vote = 1 + choices.below(3) as u64;

        self.save_state();
    }

    /// Has a new leader replace the end of the log, but nothing that is committed.
    fn change_leader(&mut self, choices: &mut FuzzInput<'_>) {
        self.begin_term();

        let kept = self.log.last().index.saturating_sub(choices.below(8) as u64);
        self.append(kept.max(self.state.commit), choices);
    }

    /// Saves a snapshot of a committed entry. The entries after it stay.
    fn take_snapshot(&mut self, choices: &mut FuzzInput<'_>) {
        let position = self.choose_start(choices.byte());
        if position == self.log.snapshot {
            return;
        }

        self.log.entries.drain(..self.log.count_to(position.index));
        self.save_snapshot(position, false);
    }

    /// Saves a snapshot from a new leader, which replaces the log, whether that is longer or not.
    fn install_snapshot(&mut self, choices: &mut FuzzInput<'_>) {
        self.begin_term();
        self.state.commit += 1 + choices.below(8) as u64;
        let position = WalPosition { index: self.state.commit, term: self.state.term };

        self.log.entries.clear();
        self.save_snapshot(position, choices.bool());
    }

    /// Saves a snapshot, and purges the segments that it makes unnecessary.
    fn save_snapshot(&mut self, position: WalPosition, begins_segment: bool) {
        self.log.snapshot = position;
        self.log.state = Some(self.state);

        let conf_state = Bytes::from_static(CONF_STATE);
        let snapshot = WalSnapshot { index: position.index, term: position.term, conf_state };
        let mut ops = Vec::new();
        if begins_segment {
            self.wal.skip_to(&snapshot, self.state, &mut ops);
        } else {
            let state = Some(self.state);
            let save = Save { entries: &[], state, snapshot: Some(snapshot), sync: true };
            self.wal.append(&save, &mut ops);
        }

        self.wal.release_to(position.index);
        self.wal.purge(2, &mut ops);
        self.run(&ops);
    }

    fn prepare_segment(&mut self) {
        let mut ops = Vec::new();
        if self.wal.prepare(&mut ops) {
            wal_reference::run(&mut self.disk, &ops);
            self.wal.complete_prepare(true);
        }
    }

    fn begin_term(&mut self) {
        self.state.term += 1;
        self.state.vote = 0;
    }

    fn has_unsaved_vote(&self) -> bool {
        let WalHardState { term, vote, .. } = self.state;

        self.log.state.is_none_or(|saved| (saved.term, saved.vote) != (term, vote))
    }

    /// Saves the state. A new commit index alone needs no sync.
    fn save_state(&mut self) {
        let sync = self.has_unsaved_vote();
        self.record(Change::State(self.state));

        let mut ops = Vec::new();
        self.wal.append(&Save { state: Some(self.state), sync, ..Save::default() }, &mut ops);
        self.run(&ops);
    }

    fn record(&mut self, change: Change) {
        self.log.apply(&change);
        self.unsynced.push(change);
    }

    fn complete_writes(&mut self) {
        let ops = std::mem::take(&mut self.in_flight);
        self.run(&ops);
    }

    /// Runs operations of the log. A sync among them makes all changes so far durable.
    fn run(&mut self, ops: &[DiskOp]) {
        wal_reference::run(&mut self.disk, ops);

        if ops.iter().any(|op| matches!(op, DiskOp::Sync { .. })) {
            self.durable = self.log.clone();
            self.unsynced.clear();
        }
    }

    /// Kills the process or cuts the power, reopens the log, and continues in a new term.
    fn crash(&mut self, choices: &mut FuzzInput<'_>) {
        let seed = u64::from(choices.u16());
        let is_kill = choices.one_in(4);
        if is_kill {
            self.disk.kill(seed);
        } else {
            self.disk.crash(seed);
        }

        let start = self.log.snapshot;
        let opened = Wal::open(&mut self.disk, wal_reference::dir(), start, OPTS);
        let (wal, replay) = opened.unwrap_or_else(|error| panic!("after a crash: {error}"));
        assert!(replay.snapshot_found, "the snapshot at {start:?} is lost");

        // A kill loses nothing that was written, but an append may have had more writes in flight.
        let has_lost_writes = self.in_flight.iter().any(|op| matches!(op, DiskOp::Write { .. }));
        if !is_kill || has_lost_writes {
            self.log = self.find_recovered_log(&replay);
        }
        self.assert_replayed(&replay, start);

        self.wal = wal;
        self.durable = self.log.clone();
        self.unsynced.clear();
        self.in_flight.clear();
        self.state.commit = self.log.commit();
        self.begin_term();
    }

    /// The log that matches `replay`. It has all synced changes, and a prefix of the others.
    fn find_recovered_log(&self, replay: &Replay) -> LogModel {
        let mut log = self.durable.clone();
        let mut unsynced = self.unsynced.iter();

        while replay.state != log.state || replay.entries != log.entries {
            let Some(change) = unsynced.next() else {
                panic!("after a crash: {replay:?}\nsynced: {:?}", self.durable);
            };
            log.apply(change);
        }
        log
    }
}
