//! Revisions follow real time, responses show the state at their revision, and a member's revision
//! never decreases.

use std::collections::BTreeMap;

use norn_proto::mvccpb::KeyValue;

use crate::checkers::model::Model;
use crate::checkers::model::view::ModelView;
use crate::event_log::history::{CheckResult, Failure, Op, OpRequest, OpResponse, Outcome};

pub fn check(ops: &[Op], model: &Model) -> CheckResult {
    check_real_time_order(ops)?;
    check_monotonic_reads(ops)?;
    check_compaction(ops)?;
    for op in ops {
        check_response(op, model)?;
    }
    Ok(())
}

/// Checks that a request sent after a response with revision R gets at least R, or more than R if
/// it changes something.
fn check_real_time_order(ops: &[Op]) -> CheckResult {
    let counts = |op: &&Op| !matches!(op.ask, OpRequest::KeepAlive { .. });
    let mut returned: Vec<(&Op, (u64, u64), i64)> = ops
        .iter()
        .filter(counts)
        .filter_map(|op| Some((op, op.returned?, op.revision()?)))
        .collect();
    returned.sort_by_key(|(_, at, _)| *at);
    let mut called: Vec<(&Op, i64)> = ops
        .iter()
        .filter(counts)
        .filter(|op| !op.ask.is_serializable())
        .filter_map(|op| Some((op, op.revision()?)))
        .collect();
    called.sort_by_key(|(op, _)| op.called);
    let mut highest: Option<(&Op, i64)> = None;
    let mut next = returned.into_iter().peekable();
    for (op, revision) in called {
        while let Some((before, _, seen)) = next.next_if(|(_, at, _)| *at < op.called) {
            if highest.is_none_or(|(_, most)| seen > most) {
                highest = Some((before, seen));
            }
        }
        let Some((before, most)) = highest else { continue };
        let changes =
            matches!(&op.outcome, Outcome::Ok { answer: response, .. } if response.wrote(&op.ask));
        if revision < most || (changes && revision == most) {
            let detail = format!("first: {before:?}\nthen: {op:?}");
            let failure = Failure::new("Linearizable revisions follow real time.", detail);
            return Err(failure.with_ops(&[before, op]));
        }
    }
    Ok(())
}

/// Checks that serializable reads are monotonic while their member runs.
fn check_monotonic_reads(ops: &[Op]) -> CheckResult {
    let mut lives: BTreeMap<(usize, u64), Vec<&Op>> = BTreeMap::new();
    for op in ops.iter().filter(|op| op.ask.is_serializable() && op.revision().is_some()) {
        lives.entry((op.node, op.incarnation)).or_default().push(op);
    }
    for mut reads in lives.into_values() {
        let mut returned = reads.clone();
        returned.sort_by_key(|op| op.returned);
        reads.sort_by_key(|op| op.called);
        let mut returned = returned.into_iter().peekable();
        let mut highest: Option<&Op> = None;
        for op in reads {
            while let Some(before) = returned.next_if(|b| b.returned < Some(op.called)) {
                if highest.is_none_or(|most| before.revision() > most.revision()) {
                    highest = Some(before);
                }
            }
            if let Some(before) = highest
                && op.revision() < before.revision()
            {
                let detail = format!("first: {before:?}\nthen: {op:?}");
                let failure = Failure::new("A member's revision never decreases.", detail);
                return Err(failure.with_ops(&[before, op]));
            }
        }
    }
    Ok(())
}

/// Whether the changes that a request must have made are those of the log at its revision.
fn matches_logged_changes(model: &Model, revision: i64, changes: Vec<KeyValue>) -> bool {
    changes.is_empty() || model.events.get(&revision) == Some(&changes)
}

/// Checks that after an acknowledged compaction, no read shows an older revision.
fn check_compaction(ops: &[Op]) -> CheckResult {
    let mut compacted: Vec<(&Op, i64)> = Vec::new();
    for op in ops {
        if let (OpRequest::Compact { revision }, Outcome::Ok { .. }) = (&op.ask, &op.outcome) {
            compacted.push((op, *revision));
        }
    }
    for op in ops.iter().filter(|op| !op.ask.is_serializable()) {
        let requested = match (&op.ask, &op.outcome) {
            (OpRequest::Range { revision, .. }, Outcome::Ok { .. }) if *revision > 0 => *revision,
            (OpRequest::Query(r), Outcome::Ok { .. }) if r.revision > 0 => r.revision,
            _ => continue,
        };
        let is_before = |(first, at): &&(&Op, i64)| {
            *at > requested && first.returned.is_some_and(|returned| returned < op.called)
        };
        if let Some((first, _)) = compacted.iter().find(is_before) {
            let detail = format!("first: {first:?}\nthen: {op:?}");
            return Err(Failure::new("A compacted revision cannot be read.", detail));
        }
    }
    Ok(())
}

fn check_response(op: &Op, model: &Model) -> CheckResult {
    let Outcome::Ok { revision, answer: response } = &op.outcome else { return Ok(()) };
    let revision = *revision;
    let right = match (&op.ask, response) {
        (OpRequest::Get { key, .. }, OpResponse::Found(kvs)) => {
            model.get_at(key, revision).as_slice() == kvs.as_slice()
        }
        (OpRequest::Range { revision: requested, .. }, OpResponse::Found(kvs)) => {
            let at = if *requested > 0 { *requested } else { revision };
            model.at(at) == *kvs
        }
        (OpRequest::Delete { key }, OpResponse::Deleted(0)) => {
            model.get_at(key, revision).is_none()
        }
        (OpRequest::Delete { key }, OpResponse::Deleted(_)) => {
            model.get_at(key, revision - 1).is_some()
        }
        (OpRequest::Swap { key, expect, .. }, OpResponse::Swapped(done)) => {
            let at = if *done { revision - 1 } else { revision };
            let held = model.get_at(key, at).map(|kv| kv.value) == *expect;
            held == *done
        }
        (OpRequest::Query(r), OpResponse::Listed(listed)) => {
            ModelView::at(model, revision).range(r) == *listed
        }
        (OpRequest::DeleteRange(r), OpResponse::Gone(gone)) => {
            let mut view = ModelView::at(model, revision - i64::from(gone.deleted > 0));
            view.delete(r) == *gone && matches_logged_changes(model, revision, view.changes)
        }
        (OpRequest::Write(r), OpResponse::Written(result)) => {
            let mut view = ModelView::at(model, revision - 1);
            view.put(r).as_ref() == Ok(result)
                && matches_logged_changes(model, revision, view.changes)
        }
        (OpRequest::Txn(r), OpResponse::Txn(result)) => {
            let mut view = ModelView::at(model, revision - i64::from(response.wrote(&op.ask)));
            view.txn(r).as_ref() == Ok(result)
                && matches_logged_changes(model, revision, view.changes)
        }
        _ => true,
    };
    if right {
        return Ok(());
    }
    let state = match &op.ask {
        OpRequest::Txn(r) => {
            let result = |base| ModelView::at(model, base).txn(r);
            format!("{:?} (before: {:?})", result(revision), result(revision - 1))
        }
        OpRequest::Get { key, .. } | OpRequest::Delete { key } | OpRequest::Swap { key, .. } => {
            format!(
                "{:?} (before: {:?})",
                model.get_at(key, revision),
                model.get_at(key, revision - 1)
            )
        }
        _ => format!("{:?}", model.at(revision)),
    };
    let detail = format!("{op:?}\nexpected from the log: {state}");
    Err(Failure::new("A response matches the state at its revision.", detail).with_ops(&[op]))
}
