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
//! So a state of term 1 or 2 reads as a membership change without data, whose term is the ID of a
//! member. It would replace the end of the log, and win every election. Raft does write such an
//! entry, to leave a joint configuration, but never as the first of its term. And an entry that
//! extends the log was never a state, because a commit index does not exceed the log.

use bytes::Bytes;

use super::frame::{self, RecordKind};

#[derive(Default)]
pub(super) struct TermCheck {
    highest_term: u64,
    /// The index of an entry that would extend the log, if the records since the head of the
    /// segment show it.
    next_index: Option<u64>,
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

                    // Only the record that begins a WAL is known to be at the end of the log.
                    self.next_index = (snapshot.index == 0).then_some(1);
                }
            }
            RecordKind::Metadata => self.next_index = None,
            RecordKind::Crc => {}
        }
        true
    }

    fn accepts_entry(&mut self, data: &Bytes) -> bool {
        let Some((term, index)) = frame::parse_entry(data.clone()) else { return true };

        let may_be_state = term > self.highest_term && self.next_index != Some(index);
        if may_be_state && reads_as_state(data) {
            return false;
        }

        self.highest_term = self.highest_term.max(term);
        self.next_index = index.checked_add(1);
        true
    }
}

/// A normal entry without data has the fields of a state too, but those of one with term 0.
fn reads_as_state(data: &Bytes) -> bool {
    frame::parse_state(data.clone()).is_some_and(|state| state.term > 0)
}
