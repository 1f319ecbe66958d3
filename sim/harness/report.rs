//! The report of a run of either tier: exit status, violated invariant, and statistics.

use std::process::ExitCode;

use serde::{Deserialize, Serialize};

use crate::failure::Failure;

/// Outcome of a run, as an exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RunStatus {
    Pass = 0,
    /// A safety invariant was violated: something happened that must never happen.
    Safety = 2,
    /// A liveness invariant was violated: something did not happen in time.
    Liveness = 3,
    Panic = 4,
    /// Two runs of the same seed were different.
    Difference = 5,
    /// The simulator itself failed.
    Harness = 6,
}

impl From<RunStatus> for ExitCode {
    fn from(exit: RunStatus) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

impl RunStatus {
    pub fn from_code(code: i32) -> RunStatus {
        match code {
            0 => RunStatus::Pass,
            2 => RunStatus::Safety,
            3 => RunStatus::Liveness,
            4 => RunStatus::Panic,
            5 => RunStatus::Difference,
            _ => RunStatus::Harness,
        }
    }
}

/// Adds a description of the failure to `text`.
pub fn write_failure(seed: u64, failure: &Failure, text: &mut String) {
    text.push_str(&format!("{FAILURE_PREFIX} {seed}: {}\n", failure.invariant));
    write_lines(&failure.detail, text);
}

/// Adds lines to `text`, in a form that fits on a screen.
pub fn write_lines(lines: &str, text: &mut String) {
    for line in with_hexadecimal_ids(&collapse_padding(lines)).lines() {
        let shown = line.char_indices().nth(LINE_CHARS_MAX).map_or(line.len(), |(at, _)| at);
        text.extend([&line[..shown], if shown < line.len() { " ...\n" } else { "\n" }]);
    }
}

/// The violated invariant in a line of output, or `None` if it is not a failure line.
pub fn parse_invariant(line: &str) -> Option<&str> {
    Some(line.strip_prefix(FAILURE_PREFIX)?.split_once(": ")?.1)
}

const FAILURE_PREFIX: &str = "FAILED seed";
/// A line of a failure is cut here. The trace has every request and response in full.
const LINE_CHARS_MAX: usize = 480;

/// Writes the IDs of members and leases in hexadecimal, as etcd does. `Debug` prints them in
/// decimal, and no other number in a run has that many digits.
fn with_hexadecimal_ids(text: &str) -> String {
    const ID_DIGITS_MIN: usize = 17;

    let is_boundary = |letter: char| !letter.is_ascii_alphanumeric();
    let convert = |piece: &str| {
        let word = piece.trim_end_matches(is_boundary);
        match word.parse::<u64>() {
            Ok(id) if word.len() >= ID_DIGITS_MIN => format!("{id:x}{}", &piece[word.len()..]),
            _ => piece.to_owned(),
        }
    };

    text.split_inclusive(is_boundary).map(convert).collect()
}

/// Shortens runs of dots, which values are padded with, to three.
pub fn collapse_padding(text: &str) -> String {
    let mut out = String::new();
    let mut dots = 0;
    for c in text.chars() {
        dots = if c == '.' { dots + 1 } else { 0 };
        if dots <= 3 {
            out.push(c);
        }
    }
    out
}

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Stats {
    pub hash: u64,
    pub simulated_us: u64,
    pub ops: u64,
    /// Number of events in the core tier, and of nodes' turns in the cluster tier.
    pub events: u64,
    /// Keys whose history was too long to search. `unfollowed` counts logs that were not known to
    /// their end.
    pub unsearched: u64,
    pub unfollowed: u64,
    /// Faults that were drawn. `drawn` counts operations that were drawn, whether or not they were
    /// sent.
    pub faults: u64,
    pub drawn: u64,
    pub cpu_us: u64,
    /// The number of the small simulation that has failed. Its steps then count as `drawn`.
    pub small_run: Option<usize>,
}

const STATS_PREFIX: &str = "stats";

impl Stats {
    /// Formats the statistics as a line for another `norn-sim` process.
    pub fn to_line(self) -> String {
        format!("{STATS_PREFIX} {}", serde_json::to_string(&self).expect("only numbers"))
    }

    pub fn parse(line: &str) -> Option<Stats> {
        serde_json::from_str(line.strip_prefix(STATS_PREFIX)?).ok()
    }

    pub fn add(&mut self, other: &Stats) {
        self.simulated_us += other.simulated_us;
        self.ops += other.ops;
        self.events += other.events;
        self.unsearched += other.unsearched;
        self.unfollowed += other.unfollowed;
        self.faults += other.faults;
        self.drawn += other.drawn;
        self.cpu_us += other.cpu_us;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stats_line_round_trips() {
        let stats = Stats {
            hash: u64::MAX,
            simulated_us: 1,
            ops: 2,
            events: 3,
            unsearched: 4,
            unfollowed: 5,
            faults: 6,
            drawn: 7,
            cpu_us: 8,
            small_run: Some(9),
        };
        assert_eq!(Stats::parse(&stats.to_line()), Some(stats));
        assert_eq!(Stats::parse("statistics"), None);
        assert_eq!(Stats::parse("stats 1 2 x"), None);
    }

    #[test]
    fn failure_line_round_trips() {
        let mut text = String::new();
        let failure = Failure::new("Water flows down.", "b1: up......");
        write_failure(7, &failure, &mut text);
        assert_eq!(text.lines().find_map(parse_invariant), Some("Water flows down."));
        assert!(text.ends_with("b1: up...\n"));
    }

    #[test]
    fn a_failure_shows_ids_in_hexadecimal() {
        let detail = "Member { id: 2579831631071519638, term: 12 } is 1234567890123456";
        let expected = "Member { id: 23cd67332e55a396, term: 12 } is 1234567890123456";

        assert_eq!(with_hexadecimal_ids(detail), expected);
    }
}
