//! Rejections are justified: the stated reason held at some moment while the request was in flight.

use norn_node::Error;

use crate::checkers::invariants::lease::ApplyTimes;
use crate::checkers::model::Model;
use crate::event_log::history::{CheckResult, Failure, Op, OpRequest, Outcome};

pub fn check(ops: &[Op], model: &Model, times: &ApplyTimes) -> CheckResult {
    // Skip serializable requests: a member serves them from its own state, which may be stale.
    for op in ops.iter().filter(|op| !op.ask.is_serializable()) {
        let (Outcome::Refused(reason), Some(returned)) = (&op.outcome, op.returned) else {
            continue;
        };

        let from = times.applied_index_at(op.called.0);
        let until = times.applied_index_at(returned.0);
        if !reason_held(&op.ask, reason, model, from, until) {
            let detail = format!("{op:?}\nbetween the entries {from} and {until} of the log");
            return Err(Failure::new("Every rejection has a valid cause.", detail).with_ops(&[op]));
        }
    }
    Ok(())
}

/// Whether the reason applied at some moment between two entries of the log. Reasons of whole
/// transactions are not checked.
fn reason_held(ask: &OpRequest, reason: &str, model: &Model, from: u64, until: u64) -> bool {
    let is = |error: Error| reason == error.to_string();
    let at = |index: u64| model.at_index.get(&index).copied().unwrap_or((1, -1));
    // A lease counts as existing only if it did at all of these indexes. Leases that were granted
    // twice are left out.
    let life = |id: &i64| model.lives.get(id).filter(|life| !life.is_again);
    let exists = |id: &i64| {
        life(id).is_some_and(|life| {
            life.granted <= from && life.ended.is_none_or(|ended| ended > until)
        })
    };

    match ask {
        OpRequest::Put { lease, .. } if is(Error::LeaseNotFound) => !exists(lease),
        OpRequest::Revoke { id } if is(Error::LeaseNotFound) => !exists(id),
        OpRequest::Grant { id, .. } if is(Error::LeaseExists) => {
            model.lives.get(id).is_some_and(|life| life.granted <= until)
        }
        OpRequest::Range { revision, .. } if is(Error::Compacted) => *revision < at(until).1,
        OpRequest::Query(request) if is(Error::Compacted) => request.revision < at(until).1,
        OpRequest::Compact { revision } if is(Error::Compacted) => *revision <= at(until).1,
        OpRequest::Range { revision, .. } | OpRequest::Compact { revision }
            if is(Error::FutureRevision) =>
        {
            *revision > at(from).0
        }
        OpRequest::Query(request) if is(Error::FutureRevision) => request.revision > at(from).0,
        OpRequest::Write(request) if is(Error::KeyNotFound) => {
            let first = at(from).0;
            let last = at(until).0;
            (first..=last).any(|revision| model.get_at(&request.key, revision).is_none())
        }
        _ => true,
    }
}
