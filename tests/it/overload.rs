//! A member that lacks memory, descriptors or time.

pub mod availability;
// Only Linux can read from the page cache alone.
#[cfg(target_os = "linux")]
pub mod cold_reads;
pub mod descriptors;
pub mod gateway_budget;
pub mod key_limits;
pub mod memory_budget;
pub mod panics;
