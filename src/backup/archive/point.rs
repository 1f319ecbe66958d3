//! Points in a cluster's history, and the ways to ask for one.

use std::fmt;
use std::time::Duration;

/// Milliseconds since the Unix epoch, by the clock of the machine that runs the follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The time since `earlier`. Zero if the clock went back.
    pub fn since(self, earlier: Timestamp) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// An upper bound of the instant that this timestamp truncates.
    pub(crate) fn rounded_up(self) -> Timestamp {
        Timestamp(self.0.saturating_add(1))
    }
}

/// RFC 3339, in UTC.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let microseconds = norn_go::timestamp(Duration::from_millis(self.0));
        write!(f, "{}Z", microseconds.strip_suffix("000Z").unwrap_or(&microseconds))
    }
}

/// A revision, and a time at which it had been committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The cluster's revision.
    pub revision: i64,
    /// An upper bound of its commit time.
    pub time: Timestamp,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (revision {})", self.time, self.revision)
    }
}

/// The state that a user asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The end of the log.
    Latest,
    /// Exactly this revision.
    Revision(i64),
    /// The last revision that is known to have been committed by this time.
    Time(Timestamp),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Latest => f.write_str("the latest revision"),
            Target::Revision(revision) => write!(f, "revision {revision}"),
            Target::Time(time) => time.fmt(f),
        }
    }
}

/// A target on a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Selection {
    /// The state to select.
    pub target: Target,
    /// `None`: the only timeline that fits the target.
    pub(crate) timeline: Option<u32>,
    /// Whether users and roles go back to the target too. Otherwise they are the newest ones.
    pub has_old_users: bool,
}

impl Selection {
    /// Selects `target` on `timeline`.
    pub fn new(target: Target, timeline: Option<u32>) -> Selection {
        Selection { target, timeline, has_old_users: false }
    }
}

/// Consecutive revisions of which each can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestorableRange {
    /// The number of the timeline.
    pub timeline: u32,
    /// The ID of the cluster.
    pub cluster_id: u64,
    /// The oldest snapshot.
    pub first: Point,
    /// The end, inclusive.
    pub last: Point,
    /// The number of snapshots.
    pub snapshots: usize,
}

impl fmt::Display for RestorableRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "timeline {}: from {} to {}", self.timeline, self.first, self.last)
    }
}
