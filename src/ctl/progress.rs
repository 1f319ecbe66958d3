//! Shows the progress and remaining time of a long operation, but only on a terminal.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use norn_go as go;

/// Time between two updates of the line.
const REFRESH: Duration = Duration::from_millis(200);

pub struct Progress {
    what: &'static str,
    start: Instant,
    /// Time of the last update. `None` if stderr is not a terminal.
    shown: Option<Instant>,
}

impl Progress {
    pub fn new(what: &'static str) -> Progress {
        let start = Instant::now();
        let is_terminal = std::io::stderr().is_terminal();
        Progress { what, start, shown: is_terminal.then_some(start) }
    }

    pub fn update(&mut self, done: u64, all: u64) {
        let Some(shown) = &mut self.shown else { return };
        if shown.elapsed() >= REFRESH {
            *shown = Instant::now();
            eprint!("\r\x1b[K{}", format_progress(self.what, done, all, self.start.elapsed()));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown.is_some() {
            eprint!("\r\x1b[K");
        }
    }
}

fn format_progress(what: &str, done: u64, all: u64, took: Duration) -> String {
    let share = done.min(all) as f64 / all.max(1) as f64;
    if done.min(all) == 0 {
        return format!("{what}: 0 %");
    }

    let left = took.mul_f64((1.0 - share) / share).as_secs() + 1;
    format!(
        "{what}: {:.0} %, {} left",
        share * 100.0,
        go::format_duration(Duration::from_secs(left))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_is_extrapolated_from_progress() {
        let took = Duration::from_secs(30);
        assert_eq!(format_progress("saving", 0, 10, took), "saving: 0 %");
        assert_eq!(format_progress("saving", 3, 10, took), "saving: 30 %, 1m11s left");
        assert_eq!(format_progress("saving", 20, 10, took), "saving: 100 %, 1s left");
    }
}
