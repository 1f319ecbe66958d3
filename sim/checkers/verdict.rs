//! The final checks of a run, which need its complete history.

use std::collections::BTreeSet;

use norn_harness::failure::CheckResult;

use crate::checkers::invariants::lease::ApplyTimes;
use crate::checkers::invariants::linearizable::{self, SearchStats};
use crate::checkers::invariants::raft::RaftCheck;
use crate::checkers::invariants::watch::Expectation;
use crate::checkers::invariants::{durability, lease, watch, workloads};
use crate::event_log::history::Op;
use crate::event_log::watch_history::WatchHistory;

/// History of a run.
pub(crate) struct RunHistory<'a> {
    pub ops: &'a [Op],
    pub spans: &'a [WatchHistory],
    /// Spans whose watcher still exists, as indexes of `spans`.
    pub open: &'a [usize],
    pub raft: &'a RaftCheck,
    pub times: &'a ApplyTimes,
    /// How much faster than real time the members' clocks may run, in ppm. `None`: clocks jump.
    pub(crate) drift_ppm: Option<u64>,
    /// Revision at which the cluster had converged. `None`: the run ended without waiting for that.
    pub(crate) quiet_revision: Option<i64>,
}

/// The checks that no single response decides. `without_previous` has the indexes of the spans that
/// have not asked for previous values. Stores the statistics of the linearizability search in
/// `stats`.
pub(crate) fn check_run(
    history: &RunHistory<'_>,
    without_previous: &BTreeSet<usize>,
    stats: &mut SearchStats,
) -> CheckResult {
    *stats = linearizable::check(history.ops)?;
    // The other checks need the model, which is incomplete if an entry was not observed.
    if history.raft.lost_at.is_some() {
        return Ok(());
    }

    let model = &history.raft.model;
    durability::check(history.ops, model)?;
    lease::check(history.ops, model, history.times, history.drift_ppm)?;
    workloads::check(history.ops, model)?;

    for (at, span) in history.spans.iter().enumerate() {
        // The last events may still be in flight, unless the cluster has converged.
        let until = history.quiet_revision.filter(|_| history.open.contains(&at));
        let expectation = Expectation { until, has_previous: !without_previous.contains(&at) };
        let compacted_at = |response: usize| {
            let (at_us, _) = span.moments[response];
            model.state(history.times.applied_index_at(at_us)).compacted
        };
        watch::check(span, model, expectation, compacted_at)?;
    }
    Ok(())
}
