//! Progress of a long command: one updating line on a terminal, otherwise an occasional line. It
//! goes to stderr, because stdout is for the results.

use std::io::{IsTerminal as _, Write as _};
use std::sync::Mutex;
use std::time::{Duration, Instant};

const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const PLAIN_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) struct Progress {
    count: usize,
    started: Instant,
    is_terminal: bool,
    /// Time of the last report, and whether it is still on the terminal.
    last: Mutex<(Instant, bool)>,
}

impl Progress {
    pub(crate) fn new(count: usize) -> Progress {
        let now = Instant::now();
        let is_terminal = std::io::stderr().is_terminal();
        Progress { count, started: now, is_terminal, last: Mutex::new((now, false)) }
    }

    pub(crate) fn report(&self, done: usize, failed: usize) {
        let mut last = self.last.lock().expect("the mutex is not poisoned");
        let every = if self.is_terminal { TERMINAL_INTERVAL } else { PLAIN_INTERVAL };
        if last.0.elapsed() < every {
            return;
        }
        let line = format_line(done, self.count, failed, self.started.elapsed());
        *last = (Instant::now(), self.is_terminal);
        match self.is_terminal {
            true => eprint!("\r{line}\x1b[K"),
            false => eprintln!("{line}"),
        }
        let _ = std::io::stderr().flush();
    }

    /// Erases the line, so that other output can be printed.
    pub(crate) fn clear(&self) {
        let mut last = self.last.lock().expect("the mutex is not poisoned");
        if std::mem::take(&mut last.1) {
            eprint!("\r\x1b[K");
            // The next report is due at once.
            last.0 -= TERMINAL_INTERVAL.min(self.started.elapsed());
        }
    }
}

fn format_line(done: usize, count: usize, failed: usize, elapsed: Duration) -> String {
    let rate = done as f64 / elapsed.as_secs_f64().max(1e-3);
    let left = (count - done.min(count)) as f64 / rate.max(1e-3);
    format!("{done} of {count}, {failed} failed, {rate:.1} seeds/s, {left:.0} s left")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_line_shows_rate_and_eta() {
        let line = format_line(20, 100, 1, Duration::from_secs(10));
        assert_eq!(line, "20 of 100, 1 failed, 2.0 seeds/s, 40 s left");
    }
}
