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
//! entry, to leave a joint configuration, but never as the first of its term.

use bytes::Bytes;

use super::frame::{self, RecordKind};

#[derive(Default)]
pub(super) struct TermCheck {
    highest_term: u64,
}

impl TermCheck {
    /// Whether a record may follow those before it. Unreadable data is left to the caller.
    pub(super) fn accepts(&mut self, kind: RecordKind, data: &Bytes) -> bool {
        let term = match kind {
            RecordKind::Entry => frame::parse_entry(data.clone()).map(|(term, _)| term),
            RecordKind::State => frame::parse_state(data.clone()).map(|state| state.term),
            RecordKind::Snapshot => frame::parse_snapshot(data.clone()).map(|at| at.term),
            RecordKind::Metadata | RecordKind::Crc => None,
        };
        let Some(term) = term.filter(|term| *term > self.highest_term) else { return true };

        // A normal entry without data reads as a state too, but as one of term 0.
        let reads_as_state = frame::parse_state(data.clone()).is_some_and(|state| state.term > 0);
        if kind == RecordKind::Entry && reads_as_state {
            return false;
        }

        self.highest_term = term;
        true
    }
}
