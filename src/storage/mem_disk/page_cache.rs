//! Page cache misses of the simulated disk.

use std::collections::VecDeque;

use super::MemDisk;
use crate::disk::FileName;

/// The number of later misses after which a prefetched range counts as evicted again. A reader that
/// needs several ranges at once must find them all within this many misses.
const PREFETCHED_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct PageCache {
    /// One in this many non-blocking reads misses. 0: none does.
    miss_one_in: u64,
    reads: u64,
    /// File and offset of the latest misses, oldest first.
    prefetched: VecDeque<(FileName, u64)>,
}

impl PageCache {
    /// Counts a non-blocking read, and returns whether it misses the cache. A miss is remembered,
    /// so that a retry succeeds.
    pub(super) fn misses(&mut self, file: &FileName, offset: u64) -> bool {
        self.reads += 1;
        let is_due = self.miss_one_in > 0 && self.reads.is_multiple_of(self.miss_one_in);
        let is_this_read = |(other, at): &(FileName, u64)| *at == offset && other == file;
        if !is_due || self.prefetched.iter().any(is_this_read) {
            return false;
        }

        if self.prefetched.len() == PREFETCHED_MAX {
            self.prefetched.pop_front();
        }
        self.prefetched.push_back((file.clone(), offset));
        true
    }
}

impl MemDisk {
    /// Makes one in `one_in` calls of [`try_read_at`](crate::DiskRead::try_read_at) miss the page
    /// cache, unless it repeats a call that missed. With 0, none misses.
    pub fn miss_page_cache(&self, one_in: u64) {
        self.state().page_cache.miss_one_in = one_in;
    }
}
