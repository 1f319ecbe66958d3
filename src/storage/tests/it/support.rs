//! A random number generator and helpers shared by the tests.

use bytes::Bytes;
use norn_storage::{Disk, DiskError, DiskOp, FileName, MemDisk};

/// splitmix64.
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn next_u64(&mut self) -> u64 {
        norn_words::splitmix64(&mut self.0)
    }

    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.next_u64() % n
    }

    pub(crate) fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Bytes that are sometimes all zero, and often end in zeros.
    pub(crate) fn bytes(&mut self, len_max: u64) -> Bytes {
        let len = self.below(len_max + 1) as usize;
        let random_len = match self.below(4) {
            0 => 0,
            1 => len,
            _ => self.below(len as u64 + 1) as usize,
        };
        let mut bytes: Vec<u8> = (0..random_len).map(|_| self.next_u64() as u8).collect();
        bytes.resize(len, 0);
        Bytes::from(bytes)
    }
}

pub(crate) fn execute_ops(disk: &mut MemDisk, ops: &[DiskOp]) -> Result<(), DiskError> {
    ops.iter().try_for_each(|op| disk.execute(op))
}

pub(crate) fn file_name(path: &str) -> FileName {
    FileName::new(path)
}
