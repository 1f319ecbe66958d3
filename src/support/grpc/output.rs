//! The send buffer of a connection.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf as _, Bytes};
use norn_knobs::Knob;

/// Data above this size is not copied. A separate I/O slice costs about as much as copying this
/// many bytes.
const COPIED_MAX: Knob<usize> = Knob::new(4 << 10, 1..=64);
/// Capacity that an idle connection keeps.
const IDLE_CAPACITY: usize = 1 << 10;
/// Once this many bytes are written, they are removed even if unwritten bytes follow them.
const WRITTEN_BYTES_MAX: Knob<usize> = Knob::new(64 << 10, 16..=512);

/// A send buffer that coalesces small chunks and keeps large ones without copying.
#[derive(Debug, Default)]
pub struct Output {
    large: VecDeque<Bytes>,
    /// Bytes that follow the large chunks.
    pub(crate) tail: Vec<u8>,
    /// Bytes of `tail` that are written.
    written: usize,
    large_bytes: usize,
}

impl Output {
    /// Whether everything has been written.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of bytes that remain to be written.
    pub fn len(&self) -> usize {
        self.large_bytes + self.tail.len() - self.written
    }

    pub(crate) fn push(&mut self, data: Bytes) {
        if data.len() <= COPIED_MAX.get() {
            return self.tail.extend_from_slice(&data);
        }

        if !self.tail.is_empty() {
            let mut tail = Bytes::from(std::mem::take(&mut self.tail));
            let written = std::mem::take(&mut self.written);
            tail.advance(written);
            self.large_bytes += tail.len();
            self.large.push_back(tail);
        }
        self.large_bytes += data.len();
        self.large.push_back(data);
    }

    /// Fills `slices` for a vectored write and returns how many it filled.
    pub fn io_slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let rest = &self.tail[self.written..];
        let all = self.large.iter().map(|data| &data[..]).chain(std::iter::once(rest));
        let all = all.filter(|slice| !slice.is_empty());

        let mut filled = 0;
        for (slot, slice) in slices.iter_mut().zip(all) {
            *slot = IoSlice::new(slice);
            filled += 1;
        }
        filled
    }

    /// Removes bytes that were written.
    pub fn advance(&mut self, mut count: usize) {
        while let Some(first) = self.large.front_mut() {
            let taken = count.min(first.len());
            first.advance(taken);
            self.large_bytes -= taken;
            count -= taken;
            if !first.is_empty() {
                return;
            }
            self.large.pop_front();
        }

        self.written += count;
        assert!(
            self.written <= self.tail.len(),
            "{} of {} bytes are written",
            self.written,
            self.tail.len()
        );

        if self.written == self.tail.len() {
            self.written = 0;
            self.tail.clear();
            self.tail.shrink_to(IDLE_CAPACITY);
        } else if self.written >= WRITTEN_BYTES_MAX.get().max(self.tail.len() / 2) {
            // On a slow link the buffer is never empty. This moves fewer bytes than were written.
            self.tail.drain(..std::mem::take(&mut self.written));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes up to `step` bytes, and returns them.
    fn write(output: &mut Output, step: usize) -> Vec<u8> {
        let mut slices = [IoSlice::new(&[]); 2];
        let count = output.io_slices(&mut slices);
        let all = slices[..count].iter().flat_map(|slice| slice.iter().copied());
        let written: Vec<u8> = all.take(step).collect();
        output.advance(written.len());
        written
    }

    #[test]
    fn buffer_that_is_never_empty_does_not_grow() {
        let mut output = Output::default();
        output.push(vec![0; 1_000].into());
        for round in 0..1_000_usize {
            output.push(vec![(round + 1) as u8; 1_000].into());
            assert_eq!(write(&mut output, 1_000), [round as u8; 1_000]);
            assert!(output.tail.len() <= 2 * WRITTEN_BYTES_MAX.get());
        }
    }

    #[test]
    fn partial_writes_preserve_order() {
        let lengths =
            [3, COPIED_MAX.get() + 1, 5, 5, 2 * COPIED_MAX.get(), COPIED_MAX.get() + 9, 1];
        for step in [1, 7, COPIED_MAX.get(), 100_000] {
            let mut output = Output::default();
            let mut wanted = Vec::new();
            let mut got = Vec::new();
            for (at, len) in lengths.into_iter().enumerate() {
                let data = vec![at as u8; len];
                wanted.extend_from_slice(&data);
                output.push(data.into());
                assert_eq!(output.len() + got.len(), wanted.len());
                got.extend(write(&mut output, step));
            }
            while !output.is_empty() {
                got.extend(write(&mut output, step));
            }
            assert!(got == wanted, "in steps of {step}");
        }
    }
}
