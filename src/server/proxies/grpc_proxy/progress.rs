//! Progress requests from a client whose watches are served by several upstream watches.
//!
//! The response carries one revision for the whole stream, and the client resumes all its watches
//! from there. A watch behind that revision would lose events, and one ahead of it would get
//! duplicates. The proxy therefore polls the cluster in rounds until one revision suits all
//! watches.

use std::cell::Cell;

use crate::platform::runtime::sync::Notify;

/// Maximum number of rounds per request. A round fails if a watch starts during it or an event
/// overtakes a progress report. The limit keeps a busy stream from polling forever. Past it the
/// client gets no response and retries, as it would with a member whose watches are unsynced.
pub(crate) const ROUNDS_MAX: u32 = 16;

/// One progress request to each watch of a stream. A newer client request replaces it.
pub(crate) struct ProgressRound {
    /// Number of this round within its request, from 1.
    pub number: u32,
    /// Number of watches that have neither reported nor ended.
    remaining: Cell<usize>,
    last_report: Notify,
}

impl ProgressRound {
    pub(crate) fn new(number: u32, watches: usize) -> ProgressRound {
        ProgressRound { number, remaining: Cell::new(watches), last_report: Notify::new() }
    }

    /// Records that one more watch has reported or ended.
    pub(crate) fn count_down(&self) {
        self.remaining.set(self.remaining.get() - 1);
        if self.remaining.get() == 0 {
            self.last_report.notify_one();
        }
    }

    pub(crate) async fn wait(&self) {
        if self.remaining.get() > 0 {
            self.last_report.notified().await;
        }
    }
}

/// The range of revisions after which a watch can resume.
pub(crate) struct ResumeBounds {
    /// The highest revision that the client has seen, or the one before the watch's start.
    pub passed: i64,
    /// The revision up to which all events were delivered. `None` until the watch has reported.
    pub complete: Option<i64>,
}

/// The highest revision after which all watches can resume, if there is one.
pub(crate) fn common_revision(positions: impl Iterator<Item = ResumeBounds>) -> Option<i64> {
    let mut passed = 0;
    let mut complete = None;
    for position in positions {
        passed = passed.max(position.passed);
        complete = Some(position.complete?.min(complete.unwrap_or(i64::MAX)));
    }
    complete.filter(|revision| *revision >= passed)
}
