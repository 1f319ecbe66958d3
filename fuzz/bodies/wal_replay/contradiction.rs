//! Records with valid checksums that no member writes. The WAL must refuse them.

use norn_storage::wal::{Save, Wal, WalError, WalHardState, WalPosition};

use super::history::History;
use super::layout::Layout;
use crate::choices::FuzzInput;
use crate::wal_reference;

#[derive(Clone, Copy, Debug)]
pub(super) enum Contradiction {
    EntryAfterGap,
    EntryOfEarlierTerm,
    StateOfEarlierTerm,
    StateWithLowerCommit,
    /// The state machine's snapshot has another term than its record.
    StartOfOtherTerm,
}

impl Contradiction {
    pub(super) fn choose(choices: &mut FuzzInput<'_>) -> Contradiction {
        match choices.below(5) {
            0 => Contradiction::EntryAfterGap,
            1 => Contradiction::EntryOfEarlierTerm,
            2 => Contradiction::StateOfEarlierTerm,
            3 => Contradiction::StateWithLowerCommit,
            _ => Contradiction::StartOfOtherTerm,
        }
    }

    /// Adds the contradiction to a history, and demands a refusal that names it.
    pub(super) fn check(self, mut history: History) {
        // After these records, every term and commit index can fall, whatever came before.
        let term = history.log.state.map_or(0, |state| state.term).max(history.log.last().term) + 2;
        let index = history.log.last().index + 1;
        let state = WalHardState { term, vote: 0, commit: index };
        let entries = [wal_reference::entry(term, index, b"valid")];
        append(&mut history, Save { entries: &entries, state: Some(state), ..Save::default() });

        let layout = Layout::read(&history.disk);
        let tail = layout.segments.last().expect("a segment");
        let place = (&tail.file, tail.records_end() as u64);

        let mut start = history.log.snapshot;
        match self {
            Contradiction::EntryAfterGap => append_entry(&mut history, term, index + 2),
            Contradiction::EntryOfEarlierTerm => append_entry(&mut history, term - 1, index + 1),
            Contradiction::StateOfEarlierTerm => {
                append_state(&mut history, WalHardState { term: term - 1, ..state });
            }
            Contradiction::StateWithLowerCommit => {
                append_state(&mut history, WalHardState { commit: index - 1, ..state });
            }
            Contradiction::StartOfOtherTerm => start = WalPosition { term, ..start },
        }

        let result = Wal::read_only(&history.disk, &wal_reference::dir(), start);
        let is_named = match (self, &result) {
            (Contradiction::StartOfOtherTerm, result) => {
                matches!(result, Err(WalError::SnapshotMismatch { .. }))
            }
            (Contradiction::EntryAfterGap, Err(WalError::EntryGap { file, offset, .. }))
            | (_, Err(WalError::Corrupt { file, offset, .. })) => (file, *offset) == place,
            _ => false,
        };
        assert!(is_named, "{self:?} at {place:?} is not refused as such: {result:?}");
    }
}

fn append_entry(history: &mut History, term: u64, index: u64) {
    let entries = [wal_reference::entry(term, index, b"invalid")];

    append(history, Save { entries: &entries, ..Save::default() });
}

fn append_state(history: &mut History, state: WalHardState) {
    append(history, Save { state: Some(state), ..Save::default() });
}

fn append(history: &mut History, save: Save<'_>) {
    let mut ops = Vec::new();
    history.wal.append(&Save { sync: true, ..save }, &mut ops);

    wal_reference::run(&mut history.disk, &ops);
}
