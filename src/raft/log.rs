//! A node's whole log, stable and unstable, with its commit and apply cursors.
//!
//! ```text
//!   first ......... applied <= applying <= committed <= last
//!   `-- storage --'-- unstable (offset ..= last) --'
//! ```
//!
//! The application was handed entries up to `applying`, and has acknowledged them up to `applied`.
//! `committed` may lie beyond what is durable on this node, because other members can form the
//! quorum.

use norn_knobs::{Knob, sometimes};
use serde::{Deserialize, Serialize};

use crate::sink::{LogSink, note};
use crate::storage::{self, MemStorage, StorageError};
use crate::types::{Entry, EntryKind, Index, Snapshot, Term};
use crate::unstable::Unstable;

/// Entries with their cursors.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Log {
    pub(crate) storage: MemStorage,
    unstable: Unstable,
    committed: Index,
    applying: Index,
    applied: Index,
    /// Encoded bytes of entries handed out and not yet applied, and their limit.
    applying_bytes: u64,
    applying_bytes_max: u64,
    /// Whether the next entries wait until the application has applied some.
    applying_paused: bool,
}

impl Log {
    /// A log whose cursors all begin just before the first stored entry. Earlier entries were
    /// compacted, so they are committed and applied.
    pub(crate) fn new(storage: MemStorage, applying_bytes_max: u64) -> Log {
        let base = storage.first_index().prev();
        Log {
            unstable: Unstable::new(storage.last_index().next()),
            storage,
            committed: base,
            applying: base,
            applied: base,
            applying_bytes: 0,
            applying_bytes_max,
            applying_paused: false,
        }
    }

    pub(crate) fn committed(&self) -> Index {
        self.committed
    }

    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    pub(crate) fn first_index(&self) -> Index {
        self.unstable.first_index().unwrap_or_else(|| self.storage.first_index())
    }

    pub(crate) fn last_index(&self) -> Index {
        self.unstable.last_index().unwrap_or_else(|| self.storage.last_index())
    }

    pub(crate) fn last_term(&self) -> Term {
        self.term(self.last_index()).expect("the term of the last entry is always known")
    }

    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        // The storage keeps what a snapshot or a conflict has replaced until that is durable.
        if !(self.first_index()..=self.last_index()).contains(&index) {
            return None;
        }

        self.unstable.entry(index).or_else(|| self.storage.entry(index))
    }

    /// Term of the entry at `index`. Also known for the index just before the first entry.
    pub(crate) fn term(&self, index: Index) -> Result<Term, StorageError> {
        if let Some(term) = self.unstable.term(index) {
            return Ok(term);
        }

        // The storage keeps what a snapshot or a conflict has replaced until that is durable.
        if self.unstable.first_index().is_some_and(|first| index < first) {
            return Err(StorageError::Compacted);
        }
        if self.unstable.last_index().is_some_and(|last| index > last) {
            return Err(StorageError::Unavailable);
        }

        self.storage.term(index)
    }

    /// The term of the entry at `index`, or 0 if it is not known.
    pub(crate) fn term_or_zero(&self, index: Index) -> Term {
        self.term(index).unwrap_or_default()
    }

    pub(crate) fn matches(&self, index: Index, term: Term) -> bool {
        self.term(index) == Ok(term)
    }

    /// Whether a log with this last entry is as up to date as ours: its last term is later, or
    /// equal and the log is no shorter (thesis section 3.6.1).
    pub(crate) fn is_up_to_date(&self, last_index: Index, last_term: Term) -> bool {
        (last_term, last_index) >= (self.last_term(), self.last_index())
    }

    /// The highest index at or below `index` whose term is at most `term`, with its term. A log
    /// that has `term` at `index` cannot match ours after it, so the leader probes once per term
    /// instead of once per entry.
    ///
    /// The returned term is 0 if it is unknown or compacted.
    pub(crate) fn find_conflict_by_term(&self, index: Index, term: Term) -> (Index, Term) {
        match self.term(index) {
            Err(_) => return (index, Term(0)),
            Ok(own) if own <= term => return (index, own),
            Ok(_) => {}
        }

        // Terms never decrease along the log, so a binary search works. Its invariant is that the
        // term at `high` is greater than `term`, and the term at `low` is not.
        let mut low = self.first_index().prev();
        let mut high = index;
        match self.term(low) {
            Ok(own) if own <= term => {}
            // All known terms are too new: the result lies in the compacted part.
            _ => return (low.prev(), Term(0)),
        }
        assert!(low < high, "a search for term {term} from {low} to {high}");

        while low.next() < high {
            let middle = Index(low.0 + (high.0 - low.0) / 2);
            if self.term_or_zero(middle) <= term {
                low = middle;
            } else {
                high = middle;
            }
        }

        (low, self.term_or_zero(low))
    }

    /// Follower: takes the entries after (`prev`, `prev_term`) and the leader's commit index.
    /// Returns the last index that now matches the leader's log, or `None` if the predecessor does
    /// not match.
    pub(crate) fn maybe_append(
        &mut self,
        sink: &mut LogSink,
        prev: Index,
        prev_term: Term,
        mut entries: Vec<Entry>,
        leader_commit: Index,
    ) -> Option<Index> {
        if !self.matches(prev, prev_term) {
            sometimes!("an append's previous entry has another term", self.term(prev).is_ok());
            return None;
        }

        // Skip the entries that we already have. Replacing them would also cut off later entries,
        // which we may have acknowledged.
        let last_new = prev.plus(entries.len());
        let last = self.last_index();
        let first_new = if prev == last {
            // In the common case, the entries continue our log, and there is nothing to compare.
            0
        } else {
            entries
                .iter()
                .position(|entry| !self.matches(entry.index, entry.term))
                .unwrap_or(entries.len())
        };

        sometimes!(
            "a repeated append ends before the follower's log",
            !entries.is_empty() && first_new == entries.len() && last_new < last
        );
        if let Some(conflict) = entries.get(first_new) {
            if conflict.index <= last {
                sometimes!("durable entries are replaced", conflict.index < self.unstable.offset());
                note!(
                    sink,
                    Info,
                    "found conflict at index {} [existing term: {}, conflicting term: {}]",
                    conflict.index,
                    self.term_or_zero(conflict.index),
                    conflict.term
                );
            }
            assert!(
                conflict.index > self.committed,
                "entry {} conflicts with a committed entry (committed {})",
                conflict.index,
                self.committed
            );

            entries.drain(..first_new);
            self.append(sink, entries);
        }

        // Our entries after `last_new` were not compared, and may differ from the leader's.
        sometimes!(
            "the leader's commit index covers entries that were not compared",
            leader_commit > last_new && self.last_index() > last_new
        );
        self.commit_to(leader_commit.min(last_new));
        Some(last_new)
    }

    /// Adds entries after cutting off what they replace. Returns the last index.
    pub(crate) fn append(&mut self, sink: &mut LogSink, entries: Vec<Entry>) -> Index {
        if let Some(first) = entries.first() {
            assert!(
                first.index > self.committed,
                "append at {} would replace a committed entry (committed {})",
                first.index,
                self.committed
            );
            self.unstable.truncate_and_append(sink, entries);
        }
        self.last_index()
    }

    /// Raises the commit index; never lowers it.
    ///
    /// # Panics
    /// If `index` lies beyond the end of the log: we have lost entries that we had acknowledged.
    pub(crate) fn commit_to(&mut self, index: Index) {
        if index > self.committed {
            assert!(
                index <= self.last_index(),
                "commit {index} is beyond the last index {}: was the log corrupted, truncated or lost?",
                self.last_index()
            );
            self.committed = index;
        }
    }

    /// Leader: commits up to `index` if that entry is of its own `term` (thesis section 3.6.2).
    /// Returns whether the commit index has advanced.
    pub(crate) fn maybe_commit(&mut self, index: Index, term: Term) -> bool {
        if index <= self.committed {
            return false;
        }

        let is_own = self.matches(index, term);
        if !is_own {
            sometimes!("a quorum has an uncommitted entry of an earlier term");
            return false;
        }

        self.commit_to(index);
        true
    }

    /// Entries from `low` to the end, within `bytes_max` but at least one.
    pub(crate) fn entries_from(
        &self,
        low: Index,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        if low > self.last_index() {
            return Ok(Vec::new());
        }
        self.slice(low, self.last_index().next(), bytes_max)
    }

    /// Entries `low..high`, within `bytes_max` but at least one.
    fn slice(&self, low: Index, high: Index, bytes_max: u64) -> Result<Vec<Entry>, StorageError> {
        assert!(low <= high, "slice {low}..{high}");
        if low < self.first_index() {
            return Err(StorageError::Compacted);
        }
        assert!(high <= self.last_index().next(), "slice {low}..{high} beyond the end");

        let offset = self.unstable.offset();
        let mut out = Vec::new();
        let mut bytes = 0;

        if low < offset {
            let stable_end = high.min(offset);
            bytes = self.storage.entries_into(low, stable_end, bytes_max, &mut out)?;
            // If storage stopped early, more entries would leave a gap.
            sometimes!(
                "a size limit ends a slice before its unstable entries",
                high > offset && out.len() < stable_end.distance_from(low)
            );
            if out.len() < stable_end.distance_from(low) || bytes >= bytes_max {
                return Ok(out);
            }
        }

        if high > offset {
            let stable_count = out.len();
            let rest = self.unstable.slices(low.max(offset), high);
            let added = storage::take_limited(rest, bytes_max - bytes, &mut out);
            if stable_count > 0 && added > bytes_max - bytes {
                // Only the first entry of the whole result may exceed the limit.
                out.truncate(stable_count);
            }
        }

        Ok(out)
    }

    /// Whether a membership change is committed and not yet applied.
    pub(crate) fn has_unapplied_conf_change(&self) -> bool {
        // Scan in batches, so that a node far behind does not copy its whole backlog.
        const BATCH_BYTES: Knob<u64> = Knob::new(1 << 20, 1..=200);

        let mut low = self.applied.next();
        while low <= self.committed {
            let Ok(batch) = self.slice(low, self.committed.next(), BATCH_BYTES.get()) else {
                // These entries are compacted, though not applied: a snapshot is pending.
                // Campaigning must wait.
                return true;
            };
            assert!(!batch.is_empty(), "no entry at {low}, and {} is committed", self.committed);

            if batch.iter().any(|entry| entry.kind != EntryKind::Normal) {
                return true;
            }
            low = low.plus(batch.len());
        }

        false
    }

    pub(crate) fn next_unstable_entries(&self) -> Vec<Entry> {
        self.unstable.next_entries()
    }

    pub(crate) fn first_unstable(&self) -> Index {
        self.unstable.offset()
    }

    pub(crate) fn has_next_unstable_entries(&self) -> bool {
        self.unstable.has_next_entries()
    }

    /// Whether there are unstable entries, handed out to storage or not.
    pub(crate) fn has_unstable_entries(&self) -> bool {
        self.unstable.len() > 0
    }

    pub(crate) fn next_unstable_snapshot(&self) -> Option<&Snapshot> {
        self.unstable.next_snapshot()
    }

    pub(crate) fn has_next_unstable_snapshot(&self) -> bool {
        self.unstable.next_snapshot().is_some()
    }

    /// Whether there is an unstable snapshot, handed out to storage or not.
    pub(crate) fn has_unstable_snapshot(&self) -> bool {
        self.unstable.snapshot().is_some()
    }

    /// Committed entries that the application has not been handed yet. With `applies_unstable`,
    /// they may include entries that are not durable here.
    pub(crate) fn next_committed(&self, applies_unstable: bool) -> Vec<Entry> {
        if !self.has_next_committed(applies_unstable) {
            return Vec::new();
        }

        let high = self.max_appliable(applies_unstable).next();
        let bytes_max = self.applying_bytes_max.saturating_sub(self.applying_bytes);
        self.slice(self.applying.next(), high, bytes_max)
            .expect("entries are not compacted before they are applied")
    }

    /// Whether committed entries can be handed to the application now.
    pub(crate) fn has_next_committed(&self, applies_unstable: bool) -> bool {
        // A pending snapshot must be applied first, and may cover the committed entries.
        !self.applying_paused
            && !self.has_unstable_snapshot()
            && self.applying < self.max_appliable(applies_unstable)
    }

    /// The highest index that may be handed to the application.
    fn max_appliable(&self, applies_unstable: bool) -> Index {
        if applies_unstable {
            self.committed
        } else {
            self.committed.min(self.unstable.offset().prev())
        }
    }

    pub(crate) fn accept_unstable(&mut self) {
        self.unstable.accept_in_progress();
    }

    /// Notes that entries up to `last` have been handed to the application. Their encoded `bytes`
    /// count against the limit, which may pause further batches.
    pub(crate) fn accept_applying(&mut self, last: Index, bytes: u64, applies_unstable: bool) {
        assert!(last > self.applying, "{last} is handed out after {}", self.applying);
        assert!(last <= self.committed, "applying {last} beyond committed {}", self.committed);
        let max = self.max_appliable(applies_unstable);
        assert!(last <= max, "{last} is handed out, and only {max} may be");

        self.applying = last;
        self.applying_bytes += bytes;

        // A batch that was cut short has reached the limit, even if a smaller entry would still
        // fit.
        self.applying_paused = self.applying_bytes >= self.applying_bytes_max
            || last < self.max_appliable(applies_unstable);
    }

    /// Notes that the application has applied everything up to `index`. The encoded `bytes` of
    /// those entries no longer count against the limit.
    pub(crate) fn applied_to(&mut self, index: Index, bytes: u64) {
        assert!(
            self.applied <= index && index <= self.committed,
            "applied {index} is out of range [{}, {}]",
            self.applied,
            self.committed
        );
        let handed_out = self.applying_bytes;
        assert!(bytes <= handed_out, "{bytes} bytes are applied, and {handed_out} were handed out");

        self.applied = index;
        self.applying = self.applying.max(index);
        self.applying_bytes -= bytes;
        self.applying_paused = self.applying_bytes >= self.applying_bytes_max;
    }

    pub(crate) fn stable_to(&mut self, sink: &mut LogSink, index: Index, term: Term) {
        self.unstable.stable_to(sink, index, term);
    }

    pub(crate) fn stable_snapshot_to(&mut self, index: Index) {
        self.unstable.stable_snapshot_to(index);
    }

    /// The snapshot to send to a follower. An unstable snapshot is newer than the storage's.
    pub(crate) fn snapshot(&self) -> Result<&Snapshot, StorageError> {
        match self.unstable.snapshot() {
            Some(snapshot) => Ok(snapshot),
            None => self.storage.snapshot(),
        }
    }

    /// Replaces the whole log by a snapshot, which counts as committed.
    pub(crate) fn restore(&mut self, sink: &mut LogSink, snapshot: Snapshot) {
        note!(
            sink,
            Info,
            "log [committed={}, applied={}, applying={}, unstable.offset={}, \
             unstable.offsetInProgress={}, len(unstable.Entries)={}] starts to restore snapshot \
             [index: {}, term: {}]",
            self.committed,
            self.applied,
            self.applying,
            self.unstable.offset(),
            self.unstable.offset_in_progress(),
            self.unstable.len(),
            snapshot.index,
            snapshot.term
        );

        let index = snapshot.index;
        let committed = self.committed;
        assert!(index > committed, "a snapshot of {index} replaces a log committed to {committed}");

        self.committed = index;
        self.unstable.restore(snapshot);
    }
}
