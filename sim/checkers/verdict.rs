//! The final checks of a run, which need its complete history.

use crate::checkers::invariants::lease::ApplyTimes;
use crate::checkers::invariants::linearizable::{self, SearchStats};
use crate::checkers::invariants::permissions::AuthAttempt;
use crate::checkers::invariants::raft::RaftCheck;
use crate::checkers::invariants::{
    durability, lease, permissions, rejections, revision, watch, watch_visibility, workloads,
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

/// Checks a history whose responses have not been compared with the model yet.
pub fn check_history(record: &RunHistory<'_>, effort: &mut SearchStats) -> CheckResult {
    check_run(record, effort)?;
    let RunHistory {
        ops, spans, visits, raft: RaftCheck { model, lost_at: None, .. }, times, ..
    } = record
    else {
        return Ok(());
    };
    permissions::check(visits, ops, model)?;
    revision::check(ops, model)?;
    watch_visibility::check(ops, spans)?;
    rejections::check(ops, model, times)
}

/// The checks that no single response decides.
pub(crate) fn check_run(record: &RunHistory<'_>, effort: &mut SearchStats) -> CheckResult {
    *effort = linearizable::check(record.ops)?;
    if record.raft.lost_at.is_some() {
        return Ok(());
    }
    let model = &record.raft.model;
    durability::check(record.ops, model)?;
    lease::check(record.ops, model, record.times, record.drift_ppm)?;
    workloads::check(record.ops, model)?;
    for (at, span) in record.spans.iter().enumerate() {
        // The last events may still be in flight, unless the cluster has converged.
        let until = record.quiet_revision.filter(|_| record.open.contains(&at));
        let compacted_at = |response: usize| {
            let (at_us, _) = span.moments[response];
            model.state(record.times.applied_index_at(at_us)).compacted
        };
        watch::check_with_compactions(span, model, until, compacted_at)?;
    }
    Ok(())
}
