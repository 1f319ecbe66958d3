//! Cooperative CPU yielding for background threads: they sleep briefly at short intervals.
//!
//! A low priority is not enough. Some schedulers, such as that of Linux 6.18, let a running thread
//! finish its time slice. A thread that has just become runnable then waits for the next 4 ms tick,
//! regardless of priorities. That thread may have to start a WAL write or send a response.

use std::cell::Cell;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Longest time for which other threads wait for the core. It may be slightly more, because the
/// clock is only checked at yield points.
const TIME_SLICE: Duration = Duration::from_micros(500);
/// Length of a pause, the shortest that the system can do. Waiting threads have the core by then. A
/// timer is about 50 us late, so the pauses cost a sixth of the time when no thread waits.
const PAUSE: Duration = Duration::from_micros(50);

thread_local! {
    static RUNS_SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Makes the current thread pause from now on wherever it calls [`if_due`].
pub(crate) fn enable() {
    RUNS_SINCE.set(Some(Instant::now()));
}

/// Pauses if this thread has called [`enable`] and has used up its time slice.
pub(crate) fn if_due() {
    let Some(since) = RUNS_SINCE.get() else { return };
    if since.elapsed() >= TIME_SLICE {
        sleep(PAUSE);
        RUNS_SINCE.set(Some(Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn does_pause() -> bool {
        let before = RUNS_SINCE.get();
        if_due();
        RUNS_SINCE.get() != before
    }

    #[test]
    fn only_enabled_threads_pause_repeatedly() {
        let spin = || {
            let since = Instant::now();
            while since.elapsed() < TIME_SLICE {}
        };
        spin();
        assert!(!does_pause(), "yielding is not enabled");
        enable();
        spin();
        assert!(does_pause());
        spin();
        assert!(does_pause(), "and again");
        std::thread::spawn(move || {
            spin();
            assert!(!does_pause(), "yielding is per thread");
        })
        .join()
        .unwrap();
    }
}
