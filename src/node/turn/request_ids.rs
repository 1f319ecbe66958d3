//! Request ids, which are unique across members and restarts without coordination.
//!
//! An id consists of 16 bits of the member id and a 48-bit counter. The counter starts at an offset
//! derived from this run's seed, plus 256 for each millisecond of wall-clock time.
//!
//! etcd uses only the clock. A restart within the same millisecond, after the clock was set back,
//! or after more than 256 requests per millisecond would reuse ids of the previous run. An entry
//! from that run could then be mistaken for a new request, whose caller would get a response before
//! anything was done.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RequestIds {
    prefix: u64,
    suffix: u64,
}

impl RequestIds {
    pub(crate) fn new(member: u64, unix_ms: u64, seed: u64) -> RequestIds {
        let offset = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
        RequestIds { prefix: member << 48, suffix: (unix_ms << 8).wrapping_add(offset) }
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.suffix = self.suffix.wrapping_add(1);
        self.prefix | (self.suffix & ((1 << 48) - 1))
    }
}
