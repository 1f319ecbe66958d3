//! Helpers that the workloads of the crates' own tests import: a random source, which reads the
//! fuzzer's bytes here, and a way to run operations.

use bytes::Bytes;
use norn_storage::{Disk, DiskError, DiskOp, FileName, MemDisk};

use crate::choices::FuzzInput;

/// A random source with the interface of the one in the storage tests. Every value comes from the
/// input, and is zero once the input is exhausted.
pub(crate) struct Rng {
    bytes: std::vec::IntoIter<u8>,
}

impl Rng {
    pub(crate) fn new(choices: &mut FuzzInput<'_>) -> Rng {
        Rng { bytes: choices.rest().to_vec().into_iter() }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.bytes.len() == 0
    }

    fn byte(&mut self) -> u64 {
        self.bytes.next().map_or(0, u64::from)
    }

    pub(crate) fn next_u64(&mut self) -> u64 {
        (0..8).fold(0, |value, _| value << 8 | self.byte())
    }

    pub(crate) fn below(&mut self, n: u64) -> u64 {
        (if n <= 256 { self.byte() } else { self.byte() | self.byte() << 8 }) % n
    }

    pub(crate) fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == n - 1
    }

    /// Data of up to `most` bytes that takes only two or three bytes of the input: its length, and
    /// a byte from which all others are made.
    pub(crate) fn bytes(&mut self, most: u64) -> Bytes {
        let len = self.below(most + 1) as usize;
        let fill = self.byte() as u8;
        Bytes::from((0..len).map(|at| fill.wrapping_add((at % 7) as u8)).collect::<Vec<_>>())
    }
}

pub(crate) fn execute_ops(disk: &mut MemDisk, ops: &[DiskOp]) -> Result<(), DiskError> {
    ops.iter().try_for_each(|op| disk.execute(op))
}

pub(crate) fn file_name(path: &str) -> FileName {
    FileName::new(path)
}
