//! The errors of all operations.

use std::{fmt, io};

use crate::format::{Defect, Name};
use crate::point::{Point, RestorableRange, Target, Timestamp};
use crate::ports::ClusterError;

/// Maximum number of objects, and of ranges, that one message lists.
const LISTED_MAX: usize = 20;

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The object store failed.
    #[error("cannot {operation}: {source}")]
    Store {
        /// The operation and its object, such as `read NAME`.
        operation: String,
        /// The store's error.
        source: io::Error,
    },
    /// A temporary file or the output failed.
    #[error(transparent)]
    File(#[from] io::Error),
    /// A request to the cluster failed.
    #[error("request to the cluster failed: {0}")]
    Cluster(#[from] ClusterError),
    /// An object cannot be used.
    #[error(transparent)]
    Object(#[from] ObjectError),
    /// A snapshot has the right checksums, but is not a valid database.
    #[error("the snapshot is invalid: {0}")]
    Snapshot(String),
    /// The target is outside of the restorable ranges.
    #[error("{0}")]
    Unrestorable(Box<Unrestorable>),
    /// The target does not identify a timeline.
    #[error(
        "the backup has several timelines: choose one with --timeline{}\nIf the cluster is \
         at a lower revision than it once had, it lacks writes and its clients wait for them: pass \
         this backup and a member's data directory to nornutl recover.\nTo make one the default, \
         move the directories timeline-N of the others out of the target.",
        indented(.0)
    )]
    AmbiguousTimeline(Vec<RestorableRange>),
    /// The requested timeline is not in the backup.
    #[error("the backup has no timeline {}{}", .0, indented(.1))]
    UnknownTimeline(u32, Vec<RestorableRange>),
    /// The requested compaction is outside of the restored history.
    #[error("--compact-revision must be between {oldest} and {newest} for this restore")]
    CompactRevision {
        /// The revision at which the snapshot is compacted.
        oldest: i64,
        /// The restored revision.
        newest: i64,
    },
    /// The keys under a prefix do not fit into memory.
    #[error("the keys under the prefix take more than {0} bytes: use a longer prefix, or restore")]
    PrefixTooLarge(usize),
    /// The revision on which an undo plan is based is gone.
    #[error("revision {0}, on which the plan is based, is compacted: make a new plan")]
    PlanCompacted(i64),
    /// The users and roles of this timeline have changed, and no usable object has the change.
    #[error(
        "users or roles of timeline {0} have changed, and the backup has no usable copy of the \
         change. --old-users restores older ones, with any access that was revoked since: keep \
         clients out until you have repeated the change"
    )]
    NewestUsersLost(u32),
    /// Authentication was on at the target, and the newest users cannot turn it on.
    #[error(
        "authentication was on at that point, but root has been deleted since. --old-users restores \
         the users of that point, with any access that was revoked later"
    )]
    RootDeleted,
    /// The follower was stopped or behind, so that the time does not identify a revision.
    #[error(
        "{time} is ambiguous, because `follow` was stopped or behind then. On timeline {timeline}, \
         revision {first} is the last that is known to be earlier, and those up to {last} may be \
         earlier too. Compare them with `nornbackup diff --from {first} --to {last}`, and select a \
         revision"
    )]
    TimeInOutage {
        /// The request.
        time: Timestamp,
        /// The timeline that has the time.
        timeline: u32,
        /// The last revision that had reached the follower by then.
        first: i64,
        /// The last revision of the backup that may have been committed by then.
        last: i64,
    },
    /// The follower's clock jumped, so that the time does not identify a revision.
    #[error(transparent)]
    AmbiguousTime(AmbiguousTime),
}

/// A time near a jump of the follower's clock, with the revisions that it may mean.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{time} is ambiguous, because the clock of `follow` jumped. Compare the candidates with \
     `diff`, and select a revision:{}",
    indented(&.candidates.iter().map(describe_candidate).collect::<Vec<_>>())
)]
pub struct AmbiguousTime {
    /// The request.
    pub time: Timestamp,
    /// The timeline and revision of each candidate, oldest first.
    pub candidates: Vec<(u32, i64)>,
}

fn describe_candidate((timeline, revision): &(u32, i64)) -> String {
    format!("revision {revision} of timeline {timeline}")
}

/// An object that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} {defect}")]
pub struct ObjectError {
    /// The object.
    pub name: Name,
    /// The problem.
    pub(crate) defect: Defect,
}

impl ObjectError {
    pub(crate) fn new(name: Name, defect: Defect) -> ObjectError {
        ObjectError { name, defect }
    }
}

/// A target that cannot be restored, with the alternatives.
#[derive(Clone, Debug)]
pub struct Unrestorable {
    /// The request.
    pub target: Target,
    /// Unusable objects, which may be the cause.
    pub(crate) problems: Vec<ObjectError>,
    /// The nearest restorable point before the target.
    pub before: Option<Point>,
    /// The nearest restorable point after the target.
    pub after: Option<Point>,
    /// All that can be restored.
    pub ranges: Vec<RestorableRange>,
}

impl fmt::Display for Unrestorable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} cannot be restored", self.target)?;
        let is_intact = self.problems.is_empty();
        f.write_str(match (self.before, self.after, self.target) {
            (Some(_), Some(_), _) => ": it is in a gap of the backup",
            (Some(_), None, Target::Latest) if is_intact => {
                ": no snapshot was saved after the last gap"
            }
            (Some(_), None, Target::Time(_)) if is_intact => {
                ": the backup ends earlier. Since then the cluster was idle, or was not followed"
            }
            (Some(_), None, _) => ": the restorable history ends earlier",
            (None, Some(_), _) => ": the restorable history begins later",
            (None, None, _) => "",
        })?;

        if !is_intact {
            write!(f, "\nUnusable objects:{}", indented(&self.problems))?;
        }
        for (side, point) in [("earlier", self.before), ("later", self.after)] {
            if let Some(Point { revision, time }) = point {
                write!(f, "\nNearest {side} point: --to {revision} ({time})")?;
            }
        }
        if self.ranges.is_empty() {
            f.write_str(
                "\nNothing is restorable: the backup has no usable snapshot. Is the target right?",
            )
        } else {
            write!(f, "\nRestorable:{}", indented(&self.ranges))
        }
    }
}

/// One line for each item, each preceded by a line break.
fn indented(items: &[impl fmt::Display]) -> String {
    let mut text: String =
        items.iter().take(LISTED_MAX).map(|item| format!("\n  {item}")).collect();
    if items.len() > LISTED_MAX {
        text += &format!("\n  and {} more", items.len() - LISTED_MAX);
    }
    text
}
