//! The queue between the threads that log and the thread that writes, so that a blocked output
//! stalls nothing else.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Maximum size of the queued lines: about 30,000, which is hours of a healthy member's log.
const QUEUED_BYTES_MAX: usize = 8 << 20;

/// A formatted line, with the name of its level.
#[derive(Debug)]
pub(super) struct Line {
    pub(super) level: String,
    pub(super) text: String,
}

#[derive(Debug, Default)]
pub(super) struct LineQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: VecDeque<Line>,
    /// Includes the line that is being written.
    bytes: usize,
    dropped: u64,
}

impl LineQueue {
    /// Queues a line. If the queue is full, the oldest lines are dropped: the last ones explain an
    /// exit.
    pub(super) fn push(&self, line: Line) {
        let mut state = self.lock();
        state.bytes += line.text.len();
        while state.bytes > QUEUED_BYTES_MAX
            && let Some(oldest) = state.lines.pop_front()
        {
            state.bytes -= oldest.text.len();
            state.dropped += 1;
        }

        state.lines.push_back(line);
        self.changed.notify_all();
    }

    /// Waits for the next line, and passes it to `write` with the number of lines dropped so far.
    pub(super) fn write_next(&self, write: impl FnOnce(&Line, u64)) {
        let waited = self.changed.wait_while(self.lock(), |state| state.lines.is_empty());
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let Some(line) = state.lines.pop_front() else { return };
        let dropped = state.dropped;
        drop(state);

        write(&line, dropped);

        self.lock().bytes -= line.text.len();
        self.changed.notify_all();
    }

    /// Waits until all lines are written, but no longer than `timeout`.
    pub(super) fn flush(&self, timeout: Duration) {
        drop(self.changed.wait_timeout_while(self.lock(), timeout, |state| state.bytes > 0));
    }

    pub(super) fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_drops_and_counts_the_oldest_lines() {
        let queue = LineQueue::default();
        for number in 0..10 {
            queue.push(Line { level: number.to_string(), text: "x".repeat(QUEUED_BYTES_MAX / 4) });
        }
        let mut written = Vec::new();
        for _ in 0..4 {
            queue.write_next(|line, dropped| written.push(format!("{} {dropped}", line.level)));
        }
        assert_eq!(written, ["6 6", "7 6", "8 6", "9 6"]);
        assert_eq!(queue.lock().bytes, 0);
    }
}
