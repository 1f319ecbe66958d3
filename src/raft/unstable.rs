//! The end of the log that is not known to be durable yet.
//!
//! ```text
//!   stable log ...| offset ......... in progress ......... end
//!                 | handed to storage | not handed out yet
//! ```

use norn_knobs::sometimes;
use serde::{Deserialize, Serialize};

use crate::block_deque::BlockDeque;
use crate::sink::{LogSink, note};
use crate::types::{Entry, Index, Snapshot, Term};

/// Entries and possibly a snapshot on their way to the disk.
///
/// `offset <= offset_in_progress <= offset + entries.len()`; `entries[i]` has index `offset + i`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Unstable {
    snapshot: Option<Snapshot>,
    snapshot_in_progress: bool,
    entries: BlockDeque<Entry>,
    offset: Index,
    offset_in_progress: Index,
}

impl Unstable {
    pub(crate) fn new(offset: Index) -> Unstable {
        Unstable {
            snapshot: None,
            snapshot_in_progress: false,
            entries: BlockDeque::default(),
            offset,
            offset_in_progress: offset,
        }
    }

    pub(crate) fn offset(&self) -> Index {
        self.offset
    }

    pub(crate) fn offset_in_progress(&self) -> Index {
        self.offset_in_progress
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    fn end(&self) -> Index {
        self.offset.plus(self.entries.len())
    }

    pub(crate) fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_ref()
    }

    /// First index of the log, if an unstable snapshot decides it.
    pub(crate) fn first_index(&self) -> Option<Index> {
        self.snapshot.as_ref().map(|snapshot| snapshot.index.next())
    }

    /// Last index of the log, if it belongs to an unstable entry or snapshot.
    pub(crate) fn last_index(&self) -> Option<Index> {
        if self.entries.is_empty() {
            return self.snapshot.as_ref().map(|snapshot| snapshot.index);
        }
        Some(self.end().prev())
    }

    /// Term at `index`, if it belongs to an unstable entry or snapshot.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index < self.offset {
            let snapshot = self.snapshot.as_ref()?;
            return (snapshot.index == index).then_some(snapshot.term);
        }
        self.entries.get(index.distance_from(self.offset)).map(|entry| entry.term)
    }

    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        if index < self.offset {
            return None;
        }
        self.entries.get(index.distance_from(self.offset))
    }

    /// Entries `low..high`, all of which must be unstable.
    pub(crate) fn slices(&self, low: Index, high: Index) -> impl Iterator<Item = &[Entry]> {
        self.entries.slices(low.distance_from(self.offset)..high.distance_from(self.offset))
    }

    /// Copies of the entries that have not been handed to storage yet.
    pub(crate) fn next_entries(&self) -> Vec<Entry> {
        let mut entries = Vec::with_capacity(self.end().distance_from(self.offset_in_progress));

        for slice in self.slices(self.offset_in_progress, self.end()) {
            entries.extend_from_slice(slice);
        }
        entries
    }

    pub(crate) fn has_next_entries(&self) -> bool {
        self.offset_in_progress < self.end()
    }

    /// The snapshot, unless it has been handed to storage already.
    pub(crate) fn next_snapshot(&self) -> Option<&Snapshot> {
        if self.snapshot_in_progress { None } else { self.snapshot.as_ref() }
    }

    /// Notes that everything unstable has been handed to storage.
    pub(crate) fn accept_in_progress(&mut self) {
        self.offset_in_progress = self.end();
        self.snapshot_in_progress = self.snapshot.is_some();
        self.assert_order();
    }

    /// Notes that storage holds everything up to the entry (`index`, `term`). Ignored unless that
    /// very entry is still in the log: a newer leader may have replaced it while it was being
    /// written.
    pub(crate) fn stable_to(&mut self, sink: &mut LogSink, index: Index, term: Term) {
        let Some(own_term) = self.term(index) else {
            sink.push_stale_ack(format_args!(
                "entry at index {index} missing from unstable log; ignoring"
            ));
            return;
        };
        if index < self.offset {
            sink.push_stale_ack(format_args!(
                "entry at index {index} matched unstable snapshot; ignoring"
            ));
            return;
        }
        if own_term != term {
            sometimes!("a write completes for an entry that was replaced");
            note!(
                sink,
                Info,
                "entry at (index,term)=({index},{term}) mismatched with entry at ({index},{own_term}) \
                 in unstable log; ignoring"
            );
            return;
        }

        self.entries.drop_first(index.next().distance_from(self.offset));
        self.offset = index.next();
        self.offset_in_progress = self.offset_in_progress.max(self.offset);
        self.assert_order();
    }

    /// Notes that storage holds the snapshot at `index`.
    pub(crate) fn stable_snapshot_to(&mut self, index: Index) {
        sometimes!(
            "a snapshot becomes durable while a newer one is pending",
            self.snapshot.as_ref().is_some_and(|snapshot| snapshot.index > index)
        );
        if self.snapshot.as_ref().is_some_and(|snapshot| snapshot.index == index) {
            self.snapshot = None;
            self.snapshot_in_progress = false;
        }
    }

    /// Replaces everything by a snapshot.
    pub(crate) fn restore(&mut self, snapshot: Snapshot) {
        self.offset = snapshot.index.next();
        self.offset_in_progress = self.offset;
        self.entries.clear();
        self.snapshot = Some(snapshot);
        self.snapshot_in_progress = false;
    }

    /// Adds entries. They replace everything from the index of the first one on.
    pub(crate) fn truncate_and_append(&mut self, sink: &mut LogSink, entries: Vec<Entry>) {
        let Some(first) = entries.first() else { return };
        let from = first.index;

        if from < self.end() || from < self.offset {
            sometimes!(
                "entries are replaced while they are being written",
                from > self.offset && from < self.offset_in_progress
            );
            if from <= self.offset {
                note!(sink, Info, "replace the unstable entries from index {from}");
                self.entries.clear();
                self.offset = from;
                self.offset_in_progress = from;
            } else {
                note!(sink, Info, "truncate the unstable entries before index {from}");
                self.entries.truncate(from.distance_from(self.offset));
                // Entries that were handed out are cut off here. Their replacements must be handed
                // out, too.
                self.offset_in_progress = self.offset_in_progress.min(from);
            }
        }

        assert!(from == self.end(), "append at {from} to a log that ends before {}", self.end());
        self.entries.append(entries.into_iter());
        self.assert_order();
    }

    /// Checks that the parts follow each other as in the module's diagram.
    fn assert_order(&self) {
        let offset = self.offset;
        let given = self.offset_in_progress;
        let end = self.end();
        assert!(offset <= given, "storage was given entries to {given}, and has them to {offset}");
        assert!(given <= end, "storage was given entries to {given}, and the log ends at {end}");

        let snapshot = self.snapshot.as_ref().map(|snapshot| snapshot.index);
        assert!(snapshot < Some(offset), "a snapshot of {snapshot:?} covers entry {offset}");

        let last = self.entries.last().map(|entry| entry.index.next());
        assert!(last.is_none_or(|last| last == end), "{last:?} follows the last entry, not {end}");
    }
}
