//! Polling for a condition. A test never sleeps for a guessed time: it checks the condition
//! repeatedly until it holds or the timeout expires.

use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The pause before the next check. It grows with the wait, because most checks cost a server a
/// request, and take the CPU from the work that is awaited.
fn pause_after(waited: Duration) -> Duration {
    (waited / 10).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Calls `check` until it returns `Some`. Panics with `what` after `limit`.
pub fn until<T>(what: &str, limit: Duration, check: impl FnMut() -> Option<T>) -> T {
    within(limit, check).unwrap_or_else(|| panic!("gave up after {limit:?} waiting for: {what}"))
}

/// Calls `check` until it returns `Some`. Returns `None` after `limit`.
pub fn within<T>(limit: Duration, mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let found = check();
        if found.is_some() || start.elapsed() >= limit {
            return found;
        }
        std::thread::sleep(pause_after(start.elapsed()));
    }
}

/// Waits for a child process to exit. Returns `None` if it is still running after `limit`.
pub fn exit_within(limit: Duration, child: &mut Child) -> Option<ExitStatus> {
    within(limit, || child.try_wait().expect("a child can be waited for"))
}

/// Calls the async `check` until it returns `Some`. Panics with `what` after `limit`.
pub async fn until_async<T>(
    what: &str,
    limit: Duration,
    mut check: impl AsyncFnMut() -> Option<T>,
) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(start.elapsed() < limit, "gave up after {limit:?} waiting for: {what}");
        tokio::time::sleep(pause_after(start.elapsed())).await;
    }
}
