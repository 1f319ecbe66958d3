//! Gather writes: large values go to the disk from the memory that they are already in.

use bytes::{Bytes, BytesMut};
use norn_knobs::Knob;

/// Length from which a value is shared. A part of a write costs about as much as copying this.
pub(crate) const SHARED_BYTES_MIN: Knob<usize> = Knob::new(4 << 10, 32..=512);

/// Consecutive bytes of a file: copies of the small pieces, and references to the large ones.
#[derive(Default)]
pub(crate) struct GatherBuffer {
    /// Its memory is reused once the parts of the last [`take`](Self::take) are dropped.
    pub(crate) copied: BytesMut,
    /// Each with the position in `copied` before which it belongs.
    shared: Vec<(usize, Bytes)>,
    shared_bytes: usize,
}

impl GatherBuffer {
    pub(crate) fn len(&self) -> usize {
        self.copied.len() + self.shared_bytes
    }

    /// Appends `data` without copying it.
    pub(crate) fn share(&mut self, data: Bytes) {
        self.shared_bytes += data.len();
        self.shared.push((self.copied.len(), data));
    }

    /// Empties the buffer. Visits its parts in order, with their offsets if it begins at `offset`.
    pub(crate) fn take(&mut self, mut offset: u64, mut visit: impl FnMut(u64, Bytes)) {
        let mut emit = |part: Bytes| {
            let len = part.len() as u64;
            if len > 0 {
                visit(offset, part);
                offset += len;
            }
        };
        let mut copied = self.copied.split().freeze();
        let mut taken = 0;
        for (at, shared) in self.shared.drain(..) {
            emit(copied.split_to(at - taken));
            emit(shared);
            taken = at;
        }
        emit(copied);
        self.shared_bytes = 0;
    }
}
