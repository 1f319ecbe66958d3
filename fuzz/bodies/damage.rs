//! Damage to one file, as a faulty disk or a careless operator causes it.

use norn_storage::{DiskOp, FileName, MemDisk};

use crate::choices::FuzzInput;
use crate::wal_reference;

/// The unit that a disk writes, or loses, as a whole.
pub(crate) const SECTOR_BYTES: usize = 512;

const EXTENSION_BYTES: usize = 40;

/// A kind of damage. Its offset is chosen later, when the layout of the file is known.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Damage {
    FlipBit { bit: u8 },
    FillSector { byte: u8 },
    ZeroToEnd,
    Truncate,
    Extend { byte: u8 },
    Remove,
}

impl Damage {
    /// Takes two bytes for every kind, so that another kind does not shift the rest of the input.
    pub(crate) fn choose(choices: &mut FuzzInput<'_>) -> Damage {
        let kind = choices.byte() % 10;
        let detail = choices.byte();
        let byte = if detail % 4 == 3 { 0xff } else { 0 };

        match kind {
            0..=3 => Damage::FlipBit { bit: detail % 8 },
            4 | 5 => Damage::FillSector { byte },
            6 => Damage::ZeroToEnd,
            7 => Damage::Truncate,
            8 => Damage::Extend { byte },
            _ => Damage::Remove,
        }
    }

    /// Damages `file` at `offset`, which lies within it unless it is empty. Returns the new bytes,
    /// or `None` if the file is gone.
    pub(crate) fn apply(
        self,
        disk: &mut MemDisk,
        file: &FileName,
        offset: usize,
    ) -> Option<Vec<u8>> {
        let mut bytes = wal_reference::read_file(disk, file);

        match self {
            Damage::FlipBit { bit } => {
                if let Some(byte) = bytes.get_mut(offset) {
                    *byte ^= 1 << bit;
                }
            }
            Damage::FillSector { byte } => {
                let start = offset / SECTOR_BYTES * SECTOR_BYTES;
                let end = bytes.len().min(start + SECTOR_BYTES);
                bytes[start..end].fill(byte);
            }
            Damage::ZeroToEnd => bytes[offset..].fill(0),
            Damage::Truncate => bytes.truncate(offset),
            Damage::Extend { byte } => bytes.extend([byte; EXTENSION_BYTES]),
            Damage::Remove => {
                let remove = DiskOp::Remove { file: file.clone() };
                wal_reference::run(disk, &[remove, DiskOp::SyncDir { dir: file.parent() }]);
                return None;
            }
        }

        wal_reference::put_file(disk, file, &bytes);
        Some(bytes)
    }
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    // A loop over the bytes would report each comparison to the fuzzer, which is slow.
    bytes.chunks(SECTOR_BYTES).all(|chunk| chunk == &[0; SECTOR_BYTES][..chunk.len()])
}
