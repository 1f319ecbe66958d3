//! Launches real processes and injects faults into them, for the tests and the benchmarks. The API
//! may change in any release.

pub mod disk;
#[path = "../../testing/port.rs"]
pub mod port;
pub mod process;
pub mod relay;

/// The interval at which a condition without a notification is checked.
const POLL: std::time::Duration = std::time::Duration::from_millis(5);
