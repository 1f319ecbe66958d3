//! A client's side of the sessions: it numbers the writes, and says which it still waits for.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::protocol::{Refusal, Write, WriteId};

#[derive(Debug)]
pub struct ClientSession {
    client: u64,
    next_sequence: u64,
    pending: BTreeSet<u64>,
    position: u64,
}

impl ClientSession {
    /// `client` is a random number.
    pub fn new(client: u64) -> ClientSession {
        ClientSession { client, next_sequence: 0, pending: BTreeSet::new(), position: 0 }
    }

    /// Takes the position of a response. A write needs a recent one, or a group with very many
    /// clients may take it for a forgotten retry.
    pub fn observe(&mut self, position: u64) {
        self.position = self.position.max(position);
    }

    /// The write for a command. Each attempt sends it unchanged.
    pub fn begin(&mut self, command: Bytes) -> Write {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.pending.insert(sequence);

        Write {
            id: WriteId { client: self.client, sequence },
            first_pending: *self.pending.first().expect("this write is pending"),
            sent_after: self.position,
            command,
        }
    }

    /// Whether a write that is refused like this was never executed and never will be, so that its
    /// command can be sent as a new write. `attempts` counts those that a member may have taken.
    pub fn may_begin_again(refusal: &Refusal, attempts: u64) -> bool {
        *refusal == Refusal::Forgotten && attempts == 1
    }

    /// Says that a write has its result, or is given up.
    pub fn finish(&mut self, id: WriteId) {
        self.pending.remove(&id.sequence);
    }
}
