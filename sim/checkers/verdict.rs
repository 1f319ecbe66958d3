//! The final checks of a run, which need its complete history.

use crate::checkers::invariants::lease::ApplyTimes;
use crate::checkers::invariants::linearizable::{self, SearchStats};
use crate::checkers::invariants::permissions::AuthAttempt;
use crate::checkers::invariants::raft::RaftCheck;
use crate::checkers::invariants::{
    durability, lease, outcomes, permissions, rejections, revision, watch, watch_visibility,
    workloads,
};
use crate::event_log::history::{CheckResult, Op};
use crate::event_log::watch_history::WatchHistory;

/// History of a run.
pub struct RunHistory<'a> {
    pub ops: &'a [Op],
    pub spans: &'a [WatchHistory],
    /// Spans whose watcher still exists, as indexes of `spans`.
    pub open: &'a [usize],
    pub visits: &'a [AuthAttempt],
    pub raft: &'a RaftCheck,
    pub times: &'a ApplyTimes,
    /// How much faster than real time the members' clocks may run, in ppm. `None`: clocks jump.
    pub drift_ppm: Option<u64>,
    /// Revision at which the cluster had converged. `None`: the run ended without waiting for that.
    pub quiet_revision: Option<i64>,
}

pub fn check_history(record: &RunHistory<'_>, effort: &mut SearchStats) -> CheckResult {
    *effort = linearizable::check(record.ops)?;
    if record.raft.lost_at.is_some() {
        return Ok(());
    }
    let model = &record.raft.model;
    permissions::check(record.visits, record.ops, model)?;
    durability::check(record.ops, model)?;
    revision::check(record.ops, model)?;
    watch_visibility::check(record.ops, record.spans)?;
    rejections::check(record.ops, model, record.times)?;
    outcomes::check(record.ops, model, record.times)?;
    lease::check(record.ops, model, record.times, record.drift_ppm)?;
    workloads::check(record.ops, model)?;
    for (at, span) in record.spans.iter().enumerate() {
        // The last events may still be in flight, unless the cluster has converged.
        let until = record.quiet_revision.filter(|_| record.open.contains(&at));
        watch::check(span, model, until)?;
    }
    Ok(())
}
