//! The spare: the file that is prepared in the background to become the next segment.

use norn_knobs::{Knob, sometimes};
use serde::{Deserialize, Serialize};

use super::{Wal, emit_zeroes};
use crate::disk::{DiskOp, FileName};

/// Steps of zeroing end at multiples of this, so that a disk can write whole blocks.
const BLOCK_BYTES: u64 = 4 << 10;

/// The average bytes per sync from which the spare is not zeroed. Zeroing saves each sync a commit
/// of the file system's journal, but writes every byte twice, which costs more for large syncs.
const LARGE_SYNC_BYTES: Knob<u64> = Knob::new(64 << 10, 100..=2_000);
/// Zeroing resumes below `LARGE_SYNC_BYTES` divided by this, so that a load near that size does not
/// switch back and forth.
const SMALL_SYNC_DIVISOR: u64 = 4;

#[derive(Serialize, Deserialize)]
pub(super) enum SpareSegment {
    Absent,
    /// Making the spare failed. The next attempt takes the same name, and empties the file first.
    Failed(FileName),
    /// `prepare` has emitted zeroing up to this offset, which is not acknowledged yet.
    Preparing(FileName, u64),
    /// Zeroed up to this offset.
    Partial(FileName, u64),
    /// Fully zeroed and synced.
    Ready(FileName),
    /// `prepare` has emitted its preallocation up to this offset, which is not acknowledged yet.
    Reserving(FileName, u64),
    /// New, and preallocated up to this offset, but not zeroed. Synced once that is its end.
    Reserved(FileName, u64),
}

impl Wal {
    /// Emits the next step of zeroing the spare segment. Returns false if the spare is ready, a
    /// step is in flight, or the tail is not full enough for another. The spare is complete when
    /// the tail is four fifths full. While syncs are large, the spare is only preallocated.
    pub fn prepare(&mut self, ops: &mut Vec<DiskOp>) -> bool {
        let segment_bytes = self.opts.segment_bytes;

        // The arms that do not return yield the file to zero, and the offset at which to continue.
        let (file, zeroed) = match std::mem::replace(&mut self.spare, SpareSegment::Absent) {
            SpareSegment::Absent if self.sync_bytes >= LARGE_SYNC_BYTES.get() => {
                // A spare that is not zeroed must be a new file, because a recycled file has old
                // records.
                if let Some(file) = self.recycled.take() {
                    ops.push(DiskOp::Remove { file });
                }

                let file = self.next_spare();
                ops.push(DiskOp::Create { file: file.clone() });
                self.reserve_spare(file, 0, ops);
                return true;
            }
            SpareSegment::Reserved(file, len) if len < segment_bytes => {
                self.reserve_spare(file, len, ops);
                return true;
            }
            // Syncs have become small again, so the preallocated spare is zeroed after all.
            SpareSegment::Reserved(file, _)
                if self.sync_bytes < LARGE_SYNC_BYTES.get() / SMALL_SYNC_DIVISOR =>
            {
                (file, 0)
            }
            SpareSegment::Absent => match self.recycled.take() {
                Some(file) => {
                    sometimes!("a WAL segment with old records becomes the spare");

                    // The old name is gone durably. All old bytes are overwritten before the file
                    // gets a new name.
                    ops.push(DiskOp::SetLen { file: file.clone(), len: segment_bytes });
                    (file, 0)
                }
                None => {
                    let file = self.next_spare();
                    ops.push(DiskOp::Create { file: file.clone() });
                    (file, 0)
                }
            },
            SpareSegment::Failed(file) => {
                ops.push(DiskOp::Create { file: file.clone() });
                (file, 0)
            }
            SpareSegment::Partial(file, zeroed) if self.spare_is_due(zeroed) => (file, zeroed),
            other => {
                self.spare = other;
                return false;
            }
        };

        assert_ne!(self.recycled.as_ref(), Some(&file), "the spare would be used twice");
        assert!(
            zeroed == 0 || zeroed < segment_bytes,
            "{file} is whole at {zeroed}, and not ready"
        );

        let to = self.piece_end(zeroed);
        emit_zeroes(&file, zeroed, to, ops);
        if to == segment_bytes {
            ops.push(DiskOp::Sync { file: file.clone() });
        }
        self.spare = SpareSegment::Preparing(file, to);
        true
    }

    /// Preallocates the next piece. A disk without `fallocate` zeroes it, which takes as long.
    fn reserve_spare(&mut self, file: FileName, from: u64, ops: &mut Vec<DiskOp>) {
        let len = self.piece_end(from);
        ops.push(DiskOp::Reserve { file: file.clone(), len });
        if len == self.opts.segment_bytes {
            ops.push(DiskOp::Sync { file: file.clone() });
        }
        self.spare = SpareSegment::Reserving(file, len);
    }

    /// The end of the step of zeroing or preallocation that begins at `start`.
    fn piece_end(&self, start: u64) -> u64 {
        let piece = (self.opts.segment_bytes / self.opts.spare_pieces.max(1)).max(1);
        let piece = if piece > BLOCK_BYTES { piece.next_multiple_of(BLOCK_BYTES) } else { piece };

        (start + piece).min(self.opts.segment_bytes)
    }

    /// Whether the next zeroing step is due. The spare is zeroed slightly faster than the tail
    /// fills, so it is ready in time without starving other users of the disk or CPU.
    fn spare_is_due(&self, zeroed: u64) -> bool {
        // The step is due if zeroed / segment_bytes <= 5/4 * offset / prezeroed_bytes.
        let filled = u128::from(self.offset) * u128::from(self.opts.segment_bytes);
        4 * u128::from(zeroed) * u128::from(self.prezeroed_bytes()) <= 5 * filled
    }

    /// Reports that the operations of [`Wal::prepare`] have completed (`ok`), or have failed. After
    /// a failure, `prepare` emits them anew.
    pub fn complete_prepare(&mut self, ok: bool) {
        self.spare = match std::mem::replace(&mut self.spare, SpareSegment::Absent) {
            SpareSegment::Preparing(file, to) if ok && to < self.opts.segment_bytes => {
                SpareSegment::Partial(file, to)
            }
            SpareSegment::Preparing(file, _) if ok => SpareSegment::Ready(file),
            SpareSegment::Reserving(file, len) if ok => SpareSegment::Reserved(file, len),
            SpareSegment::Preparing(file, _) | SpareSegment::Reserving(file, _) => {
                SpareSegment::Failed(file)
            }
            other => other,
        };
    }

    /// Gives up the spare and the recycled segment to free their space. The caller removes the
    /// returned files, and must not run operations that [`Wal::prepare`] emitted for them.
    pub fn discard_spare(&mut self) -> Vec<FileName> {
        let spare = match std::mem::replace(&mut self.spare, SpareSegment::Absent) {
            SpareSegment::Absent => None,
            SpareSegment::Failed(file)
            | SpareSegment::Preparing(file, _)
            | SpareSegment::Partial(file, _)
            | SpareSegment::Ready(file)
            | SpareSegment::Reserving(file, _)
            | SpareSegment::Reserved(file, _) => Some(file),
        };
        spare.into_iter().chain(self.recycled.take()).collect()
    }
}
