//! Progress requests of a client whose watches follow several watches of the cluster.
//!
//! The answer names one revision for the whole stream, and the client resumes all its watches
//! there. A watch that is behind this revision would lose events. A watch that is beyond it would
//! get events twice. So the proxy asks the cluster, in rounds, until one revision fits all watches.

use std::cell::Cell;

use crate::machine::runtime::sync::Notify;

/// Rounds for one request. A round fails if a watch begins in it, or if an event overtakes a
/// report. The limit keeps a busy stream from asking for ever. Beyond it the client gets no answer
/// and asks again, as with a member whose watches are behind.
pub const ROUNDS_MAX: u32 = 16;

/// One question to each watch of a stream. A newer request of the client replaces it.
pub struct Round {
    /// Number of this round within its request, from 1.
    pub number: u32,
    /// Number of watches that have neither reported nor ended.
    waits_for: Cell<usize>,
    last_report: Notify,
}

impl Round {
    pub fn new(number: u32, watches: usize) -> Round {
        Round { number, waits_for: Cell::new(watches), last_report: Notify::new() }
    }

    /// Notes that one more watch has reported or ended.
    pub fn count(&self) {
        self.waits_for.set(self.waits_for.get() - 1);
        if self.waits_for.get() == 0 {
            self.last_report.notify_one();
        }
    }

    pub async fn end(&self) {
        if self.waits_for.get() > 0 {
            self.last_report.notified().await;
        }
    }
}

/// The revisions after which one watch can resume.
pub struct Position {
    /// Highest revision that its client has seen, or the one before its start.
    pub passed: i64,
    /// Revision up to which it has all events. `None`: it has not reported yet.
    pub complete: Option<i64>,
}

/// The highest revision after which all watches can resume, if there is one. For a stream without
/// watches it is `newest`.
pub fn common_revision(positions: impl Iterator<Item = Position>, newest: i64) -> Option<i64> {
    let (mut passed, mut complete) = (0, None);
    for position in positions {
        passed = passed.max(position.passed);
        complete = Some(position.complete?.min(complete.unwrap_or(i64::MAX)));
    }
    Some(complete.unwrap_or(newest)).filter(|revision| *revision >= passed)
}
