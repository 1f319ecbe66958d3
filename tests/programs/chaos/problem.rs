//! What can go wrong in a run of a schedule, and waiting with a deadline.

use std::fmt::{self, Display};
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Deadline of each wait for the cluster in a mixed schedule. It leaves a wide margin above the
/// longest expected one: the replacement of an etcd member takes up to twelve seconds.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
/// Polling faster would cost the servers processor time.
pub(crate) const POLL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) enum Problem {
    /// `last` is why the last attempt failed.
    Timeout {
        what: &'static str,
        timeout: Duration,
        last: String,
    },
    /// A line of a member's log.
    Panic {
        member: String,
        line: String,
    },
    Unrepaired {
        member: String,
        damage: String,
        reason: String,
    },
    /// No round of corruption had this outcome.
    UnusedRepair(&'static str),
    /// Each member's hash, with its compacted revision.
    HashesDiffer {
        when: &'static str,
        hashes: Vec<(u32, i64)>,
    },
    /// A finding of the clients, or of the final check.
    History(String),
    StaleRead {
        member: usize,
        revision: i64,
        known: i64,
    },
    WatchGap {
        member: usize,
        expected: i64,
        revision: i64,
    },
    WatchConflict {
        member: usize,
        revision: i64,
    },
    LeaseExpiredEarly {
        key: String,
        by: Duration,
    },
    LeaseNotExpired {
        key: String,
        after: Duration,
    },
    Membership {
        member: String,
        listed: Vec<String>,
    },
    LeftoverFiles {
        member: String,
        files: Vec<PathBuf>,
    },
    Call {
        what: &'static str,
        status: tonic::Status,
    },
    Tool {
        command: String,
        output: String,
    },
    Io {
        what: &'static str,
        error: io::Error,
    },
    /// The harness has panicked, as its helpers do when a server does not respond.
    Aborted(String),
}

impl Problem {
    pub(crate) fn io(what: &'static str) -> impl FnOnce(io::Error) -> Problem {
        move |error| Problem::Io { what, error }
    }
}

/// Calls `attempt` until it succeeds, for at most `timeout`.
pub(crate) async fn eventually<T, E: Display>(
    what: &'static str,
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, Problem> {
    let start = Instant::now();
    loop {
        match attempt().await {
            Ok(found) => return Ok(found),
            Err(last) if start.elapsed() > timeout => {
                return Err(Problem::Timeout { what, timeout, last: last.to_string() });
            }
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}

/// The name of the member with this index.
pub(crate) fn member_name(index: usize) -> String {
    format!("n{}", index + 1)
}

impl Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Problem::Timeout { what, timeout, last } => {
                write!(f, "waited {timeout:?} for {what}: {last}")
            }
            Problem::Panic { member, line } => write!(f, "{member} has panicked: {line}"),
            Problem::Unrepaired { member, damage, reason } => {
                write!(f, "{member} does not recover from a {damage}: {reason}")
            }
            Problem::UnusedRepair(outcome) => write!(f, "no round had the outcome {outcome:?}"),
            Problem::HashesDiffer { when, hashes } => write!(f, "hashes differ {when}: {hashes:?}"),
            Problem::History(finding) => f.write_str(finding),
            Problem::StaleRead { member, revision, known } => {
                write!(f, "{} served a read at {revision} after {known}", member_name(*member))
            }
            Problem::WatchGap { member, expected, revision } => {
                let member = member_name(*member);
                write!(f, "the watch on {member} got revision {revision} instead of {expected}")
            }
            Problem::WatchConflict { member, revision } => {
                write!(f, "the watch on {} got another event at {revision}", member_name(*member))
            }
            Problem::LeaseExpiredEarly { key, by } => write!(f, "{key} expired {by:.2?} early"),
            Problem::LeaseNotExpired { key, after } => {
                write!(f, "the abandoned {key} has not expired {after:.1?} after the last fault")
            }
            Problem::Membership { member, listed } => {
                write!(f, "{member} lists other voters than the cluster has: {listed:?}")
            }
            Problem::LeftoverFiles { member, files } => {
                write!(f, "{member} keeps temporary files: {files:?}")
            }
            Problem::Call { what, status } => write!(f, "cannot {what}: {status}"),
            Problem::Tool { command, output } => write!(f, "{command}: {output}"),
            Problem::Io { what, error } => write!(f, "cannot {what}: {error}"),
            Problem::Aborted(message) => write!(f, "aborted: {message}"),
        }
    }
}
