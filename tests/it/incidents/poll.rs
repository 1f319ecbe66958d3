//! Polling for conditions whose check costs a member a request, or a login.

use std::time::Duration;

use norn_tests::poll;

/// Timeout for anything that the members do by themselves, on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
const INTERVAL: Duration = Duration::from_millis(100);

/// Calls `check` until it returns `Some`. Returns `None` after [`TIMEOUT`].
pub(crate) fn within<T>(mut check: impl FnMut() -> Option<T>) -> Option<T> {
    poll::within(TIMEOUT, || {
        let found = check();
        if found.is_none() {
            std::thread::sleep(INTERVAL);
        }
        found
    })
}

/// Like [`within`], but panics with `what`.
#[track_caller]
pub(crate) fn until<T>(what: &str, check: impl FnMut() -> Option<T>) -> T {
    match within(check) {
        Some(found) => found,
        None => panic!("gave up waiting for: {what}"),
    }
}
