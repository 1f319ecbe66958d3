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
    /// Takes all remaining bytes of `choices`.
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

    /// A number in `0..n`. Takes one byte for `n` up to 256, and two for more.
    pub(crate) fn below(&mut self, n: u64) -> u64 {
        let low = self.byte();
        let high = if n <= 256 { 0 } else { self.byte() };
        (high << 8 | low) % n
    }

    pub(crate) fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == n - 1
    }

    /// Data of up to `len_max` bytes that takes only two or three bytes of the input: its length,
    /// and a byte from which all others are derived.
    pub(crate) fn bytes(&mut self, len_max: u64) -> Bytes {
        let len = self.below(len_max + 1) as usize;
        let first = self.byte() as u8;

        let data: Vec<u8> = (0..len).map(|at| first.wrapping_add((at % 7) as u8)).collect();
        Bytes::from(data)
    }
}

pub(crate) fn execute_ops(disk: &mut MemDisk, ops: &[DiskOp]) -> Result<(), DiskError> {
    ops.iter().try_for_each(|op| disk.execute(op))
}

pub(crate) fn file_name(path: &str) -> FileName {
    FileName::new(path)
}
