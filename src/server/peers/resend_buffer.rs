//! The last bytes of a snapshot that were sent. An export cannot be read twice, so a
//! [resumed](super::resumable) transfer begins with these.

use std::collections::VecDeque;

use bytes::Bytes;
use norn_knobs::Knob;

use super::resumable::Position;

/// Bytes that are retained. That is twice what Linux's default socket buffers and the receiver's
/// unsynced writes can lose. A transfer that has sent fewer starts again.
const RETAINED_BYTES: Knob<u64> = Knob::new(32 << 20, 2_000..=30_000);

#[derive(Default)]
pub(super) struct ResendBuffer {
    /// The position of the first part.
    start: Position,
    parts: VecDeque<Bytes>,
    len: u64,
}

impl ResendBuffer {
    /// A buffer for a database of this size. `None` if it is too small to be resumed.
    pub(super) fn for_database(len: u64) -> Option<ResendBuffer> {
        (len > RETAINED_BYTES.get()).then(ResendBuffer::default)
    }

    pub(super) fn start(&self) -> Position {
        self.start
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = Bytes> {
        self.parts.iter().cloned()
    }

    pub(super) fn push(&mut self, part: Bytes) {
        self.len += part.len() as u64;
        self.parts.push_back(part);

        while let Some(oldest) = self.parts.front()
            && self.len - oldest.len() as u64 >= RETAINED_BYTES.get()
        {
            self.len -= oldest.len() as u64;
            self.start.advance(oldest);
            self.parts.pop_front();
        }
    }
}
