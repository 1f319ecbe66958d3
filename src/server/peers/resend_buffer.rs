//! The last bytes of a transfer that were sent. An export cannot be read twice, so a
//! [resumed](super::resumable) transfer begins with these bytes.

use std::collections::VecDeque;

use bytes::Bytes;
use norn_knobs::Knob;

use super::resumable::Position;

/// Bytes that are retained. That is twice what a receive buffer of 6 MiB, a send buffer of 4 MiB
/// and the receiver's unsynced writes can lose. A transfer starts again if it has sent fewer, or if
/// larger buffers have lost more.
const RETAINED_BYTES: Knob<u64> = Knob::new(32 << 20, 500..=10_000);

#[derive(Default)]
pub(super) struct ResendBuffer {
    /// The position of the first part.
    start: Position,
    /// Each part, with the position after it.
    parts: VecDeque<(Bytes, Position)>,
}

impl ResendBuffer {
    pub(super) fn start(&self) -> Position {
        self.start
    }

    pub(super) fn end(&self) -> Position {
        self.parts.back().map_or(self.start, |(_, end)| *end)
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = Bytes> {
        self.parts.iter().map(|(part, _)| part.clone())
    }

    pub(super) fn push(&mut self, part: Bytes) {
        let mut end = self.end();
        end.advance(&part);
        self.parts.push_back((part, end));

        while let Some(&(_, oldest_end)) = self.parts.front()
            && end.offset - oldest_end.offset >= RETAINED_BYTES.get()
        {
            self.start = oldest_end;
            self.parts.pop_front();
        }
    }
}
