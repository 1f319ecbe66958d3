//! Checkers of a finished history that earlier releases have published. The simulator does not run
//! them: it compares each response with the model when the response arrives.

pub mod permissions;
pub mod rejections;
pub mod watch_visibility;

use crate::checkers::invariants::linearizable::SearchStats;
use crate::checkers::invariants::revision;
use crate::checkers::verdict::{RunHistory, check_run};
use crate::event_log::history::CheckResult;

/// Checks a history whose responses have not been compared with the model yet.
pub fn check_history(history: &RunHistory<'_>, stats: &mut SearchStats) -> CheckResult {
    check_run(history, &Default::default(), stats)?;
    if history.raft.lost_at.is_some() {
        return Ok(());
    }

    let model = &history.raft.model;
    permissions::check(history.visits, history.ops, model)?;
    revision::check(history.ops, model)?;
    watch_visibility::check(history.ops, history.spans)?;
    rejections::check(history.ops, model, history.times)
}
