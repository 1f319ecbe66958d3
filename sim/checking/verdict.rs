//! The final checks of a run, which need its complete history.

use crate::checking::promises::lease::Times;
use crate::checking::promises::linearizable::{self, Effort};
use crate::checking::promises::permissions::Visit;
use crate::checking::promises::raft::RaftCheck;
use crate::checking::promises::{
    durability, lease, permissions, refusals, revision, stories, told, watch,
};
use crate::tracing::history::{Op, Verdict};
use crate::tracing::span::Span;

/// History of a run.
pub struct Record<'a> {
    pub ops: &'a [Op],
    pub spans: &'a [Span],
    /// Spans whose watcher still exists, as indexes of `spans`.
    pub open: &'a [usize],
    pub visits: &'a [Visit],
    pub raft: &'a RaftCheck,
    pub times: &'a Times,
    /// How much faster than real time the members' clocks may run, in ppm. `None`: clocks jump.
    pub drift_ppm: Option<u64>,
    /// Revision at which the cluster had converged. `None`: the run ended without waiting for that.
    pub quiet_revision: Option<i64>,
}

pub fn judge(record: &Record<'_>, effort: &mut Effort) -> Verdict {
    *effort = linearizable::check(record.ops)?;
    if record.raft.lost_at.is_some() {
        return Ok(());
    }
    let model = &record.raft.model;
    permissions::check(record.visits, record.ops, model)?;
    durability::check(record.ops, model)?;
    revision::check(record.ops, model)?;
    told::check(record.ops, record.spans)?;
    refusals::check(record.ops, model, record.times)?;
    lease::check(record.ops, model, record.times, record.drift_ppm)?;
    stories::check(record.ops, model)?;
    for (at, span) in record.spans.iter().enumerate() {
        // The last events may still be in flight, unless the cluster has converged.
        let until = record.quiet_revision.filter(|_| record.open.contains(&at));
        watch::check(span, model, until)?;
    }
    Ok(())
}
