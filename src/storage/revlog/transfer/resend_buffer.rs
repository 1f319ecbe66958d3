//! The bytes of a transfer that its receiver may not have yet. An export cannot be read twice, so a
//! resumed transfer begins with these bytes.

use std::collections::VecDeque;

use bytes::Bytes;
use norn_knobs::Knob;

use super::TransferPosition;

/// Bytes that may be unacknowledged before the sender waits. That allows 240 MB/s at a round-trip
/// time of 100 ms.
const WINDOW_BYTES: Knob<u64> = Knob::new(24 << 20, 400..=8_000);
/// Acknowledged bytes that are retained, because a crash of the receiver may lose them. It holds up
/// to 2 MiB in memory, and syncs every 4 MiB.
const UNSYNCED_BYTES_MAX: Knob<u64> = Knob::new(8 << 20, 100..=2_000);

/// The sender's window: the parts from shortly before the last acknowledged byte on.
#[derive(Debug, Default)]
pub struct ResendBuffer {
    /// The position of the first part.
    start: TransferPosition,
    /// Each part, with the position after it.
    parts: VecDeque<(Bytes, TransferPosition)>,
    /// The offset up to which the receiver has acknowledged the bytes.
    acknowledged: u64,
}

impl ResendBuffer {
    /// The position from which the next request continues.
    pub fn start(&self) -> TransferPosition {
        self.start
    }

    /// The position after the last part.
    pub fn end(&self) -> TransferPosition {
        self.parts.back().map_or(self.start, |(_, end)| *end)
    }

    /// The parts that the next request begins with.
    pub fn parts(&self) -> impl Iterator<Item = Bytes> {
        self.parts.iter().map(|(part, _)| part.clone())
    }

    /// Adds the part that is sent next.
    pub fn push(&mut self, part: Bytes) {
        let mut end = self.end();
        end.advance(&part);
        self.parts.push_back((part, end));
    }

    /// Whether the sender must wait for an acknowledgement before it adds a part.
    pub fn is_full(&self) -> bool {
        self.end().offset - self.acknowledged >= WINDOW_BYTES.get()
    }

    /// Records that the receiver has the bytes before `offset`.
    pub fn acknowledge(&mut self, offset: u64) {
        self.acknowledged = self.acknowledged.max(offset.min(self.end().offset));

        while let Some(&(_, oldest_end)) = self.parts.front()
            && oldest_end.offset + UNSYNCED_BYTES_MAX.get() <= self.acknowledged
        {
            self.start = oldest_end;
            self.parts.pop_front();
        }
    }

    /// Makes room without an acknowledgement, by assuming that at most half of the window is in
    /// flight. If that is wrong, a broken transfer starts again.
    pub fn assume_received(&mut self) {
        self.acknowledge(self.end().offset.saturating_sub(WINDOW_BYTES.get() / 2));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn fill(buffer: &mut ResendBuffer) {
        while !buffer.is_full() {
            buffer.push(vec![0; MIB as usize].into());
        }
    }

    #[test]
    fn only_an_acknowledgement_frees_bytes() {
        let mut buffer = ResendBuffer::default();
        let mut offsets_after = |acknowledged: u64| {
            buffer.acknowledge(acknowledged * MIB);
            fill(&mut buffer);
            (buffer.start().offset / MIB, buffer.end().offset / MIB)
        };

        assert_eq!(offsets_after(0), (0, 24));
        assert_eq!(offsets_after(20), (12, 44));
        // A receiver that gets bytes again reports a lower offset.
        assert_eq!(offsets_after(15), (12, 44));
        // No receiver has more than was sent.
        assert_eq!(offsets_after(999), (36, 68));
    }
}
