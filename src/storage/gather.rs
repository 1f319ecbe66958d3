//! Gather writes: large values go to the disk from the memory that they are already in.

use bytes::{Bytes, BytesMut};
use norn_knobs::Knob;

/// The length from which a value is shared instead of copied. One more buffer in a gather write
/// costs about as much as copying this many bytes.
pub(crate) const SHARED_BYTES_MIN: Knob<usize> = Knob::new(4 << 10, 32..=512);

/// Consecutive bytes of a file: copies of the small pieces, and references to the large ones.
#[derive(Default)]
pub(crate) struct GatherBuffer {
    /// The copied pieces. Their memory is reused once the parts of the last [`take`](Self::take)
    /// are dropped.
    pub(crate) copied: BytesMut,
    /// The large values, each with the position in `copied` before which it belongs.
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

    /// Empties the buffer, and visits its parts in order with their file offsets. The first part is
    /// at `offset`.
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
