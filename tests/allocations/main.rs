//! Tests that count the allocations of a server that runs in the test's own process.

mod allocator;
mod memory_budget;
mod request_costs;

use std::time::Duration;

use tokio::sync::Mutex;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The allocator counts for the whole process, so each test holds this lock while it runs.
static EXCLUSIVE: Mutex<()> = Mutex::const_new(());
