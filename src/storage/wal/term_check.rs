//! Recognizes a hard state that a damaged record type has turned into an entry.
//!
//! No checksum covers a record's type, and the two messages have the same fields:
//!
//! ```text
//!   field    1       2       3        4
//!   state    term    vote    commit
//!   entry    type    term    index    data
//! ```
//!
//! So a state of term 1 or 2 reads as a membership change without data. Its term is the ID of a
//! member, and it replaces the log from the commit index on. Raft does write such an entry, to
//! leave a joint configuration. The records before it tell the two apart:
//!
//! - If it extends the log, it is an entry, because a commit index does not exceed the log.
//! - If it begins a term, it is a state, because a leader begins with a normal entry.
//! - If it replaces entries and could be the current state, it is taken for one. An entry could
//!   look the same, but a wrong refusal costs one member, while a wrong entry loses a write.

use bytes::Bytes;

use super::frame::{self, RecordKind};

#[derive(Default)]
pub(super) struct TermCheck {
    highest_term: u64,
    /// The index of the last entry, or of a snapshot beyond it.
    last_index: u64,
    /// Whether the records since the head of the segment show that the log ends at `last_index`.
    is_end_known: bool,
}

impl TermCheck {
    /// Whether a record may follow those before it. Unreadable data is left to the caller.
    pub(super) fn accepts(&mut self, kind: RecordKind, data: &Bytes) -> bool {
        match kind {
            RecordKind::Entry => return self.accepts_entry(data),
            RecordKind::State => {
                let state = frame::parse_state(data.clone()).unwrap_or_default();
                self.highest_term = self.highest_term.max(state.term);
            }
            RecordKind::Snapshot => {
                if let Some(snapshot) = frame::parse_snapshot(data.clone()) {
                    self.highest_term = self.highest_term.max(snapshot.term);
                    self.last_index = self.last_index.max(snapshot.index);

                    // Only the record that begins a WAL is known to be at the end of the log.
                    self.is_end_known = snapshot.index == 0;
                }
            }
            RecordKind::Metadata => self.is_end_known = false,
            RecordKind::Crc => {}
        }
        true
    }

    fn accepts_entry(&mut self, data: &Bytes) -> bool {
        let Some((term, index)) = frame::parse_entry(data.clone()) else { return true };
        if self.is_state(data, term, index) {
            return false;
        }

        self.highest_term = self.highest_term.max(term);
        self.last_index = index;
        self.is_end_known = true;
        true
    }

    /// Whether `data`, which reads as an entry with `term` and `index`, was written as a state.
    fn is_state(&self, data: &Bytes, term: u64, index: u64) -> bool {
        let extends_log = self.is_end_known && index.checked_sub(1) == Some(self.last_index);
        if extends_log {
            return false;
        }

        // A normal entry without data has the fields of a state too, but those of one with term 0.
        let state = frame::parse_state(data.clone()).filter(|state| state.term > 0);
        let Some(state) = state else { return false };

        let begins_term = term > self.highest_term;
        let replaces_entries = index <= self.last_index;
        begins_term || (replaces_entries && state.term >= self.highest_term)
    }
}
