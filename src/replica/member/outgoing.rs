//! The writes that are still to be proposed, or to be forwarded to the leader.

use std::collections::VecDeque;

use super::protocol::Write;

/// A batch ends once it has this many bytes, so that it fits into a message.
const BATCH_BYTES: usize = 256 << 10;
/// Writes beyond this are dropped, as the network may do too. Their requests time out.
const QUEUE_BYTES_MAX: usize = 256 << 20;
/// About what a write takes beside its command.
const WRITE_OVERHEAD_BYTES: usize = 64;

#[derive(Default)]
pub(super) struct Outgoing {
    writes: VecDeque<Write>,
    bytes: usize,
}

impl Outgoing {
    pub(super) fn push(&mut self, write: Write) {
        if self.bytes < QUEUE_BYTES_MAX {
            self.bytes += size_of_write(&write);
            self.writes.push_back(write);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) fn take_batch(&mut self) -> Option<Vec<Write>> {
        let mut batch = Vec::new();
        let mut bytes = 0;

        while bytes < BATCH_BYTES
            && let Some(write) = self.writes.pop_front()
        {
            bytes += size_of_write(&write);
            batch.push(write);
        }

        self.bytes -= bytes;
        (!batch.is_empty()).then_some(batch)
    }
}

fn size_of_write(write: &Write) -> usize {
    WRITE_OVERHEAD_BYTES + write.command.len()
}
