//! Reports a test that cannot run because a tool is missing.
//!
//! The test harness has no way to skip at run time: it counts a test that returns early as passed,
//! and hides what that test prints.

use std::io::Write;
use std::sync::atomic::{AtomicUsize, Ordering};

/// If set and not empty, a skipped test fails. `.ci/run` sets it.
const FAIL_ON_SKIP: &str = "NORN_FAIL_ON_SKIP";

/// Reports that the current test is skipped. `reason` names what is missing, and how to get it.
///
/// # Panics
/// If `NORN_FAIL_ON_SKIP` is set.
pub fn skip(reason: &str) {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        /// Each test has its own thread, and counts once however many tools it lacks.
        static NUMBER: usize = COUNT.fetch_add(1, Ordering::Relaxed) + 1;
    }
    let must_fail = std::env::var_os(FAIL_ON_SKIP).is_some_and(|value| !value.is_empty());
    assert!(!must_fail, "{reason}, and {FAIL_ON_SKIP} is set");
    let thread = std::thread::current();
    let (test, number) = (thread.name().unwrap_or("a test"), NUMBER.with(|number| *number));
    // Unlike `eprintln!`, a direct write is not captured.
    let line = format!("SKIPPED ({number} so far): {test}: {reason}\n");
    let _ = std::io::stderr().write_all(format!("\n{line}").as_bytes());
    if let Some(path) = std::env::var_os("NORN_SKIP_LOG") {
        let log = std::fs::File::options().create(true).append(true).open(path);
        log.and_then(|mut log| log.write_all(line.as_bytes())).expect("NORN_SKIP_LOG is writable");
    }
}
