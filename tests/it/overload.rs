//! A member that lacks memory, descriptors or time.

pub(crate) mod availability;
// Only Linux can read from the page cache alone.
#[cfg(target_os = "linux")]
pub(crate) mod cold_reads;
pub(crate) mod descriptors;
pub(crate) mod gateway_budget;
pub(crate) mod key_limits;
pub(crate) mod memory_budget;
pub(crate) mod panics;
