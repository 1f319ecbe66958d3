//! Revisions follow real time, responses show the state at their revision, and a member's revision
//! never decreases.

use std::collections::BTreeMap;

use norn_harness::difference::first_difference;
use norn_harness::failure::{CheckResult, Failure};

use crate::checkers::model::Model;
use crate::checkers::model::view::ModelView;
use crate::event_log::history::{Op, OpRequest, OpResponse, Outcome, calls_of};

pub(crate) fn check(ops: &[Op], model: &Model) -> CheckResult {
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
            return Err(failure.with_calls(calls_of(&[before, op])));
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
            while let Some(before) = returned.next_if(|read| read.returned < Some(op.called)) {
                if highest.is_none_or(|most| before.revision() > most.revision()) {
                    highest = Some(before);
                }
            }
            if let Some(before) = highest
                && op.revision() < before.revision()
            {
                let detail = format!("first: {before:?}\nthen: {op:?}");
                let failure = Failure::new("A member's revision never decreases.", detail);
                return Err(failure.with_calls(calls_of(&[before, op])));
            }
        }
    }
    Ok(())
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
            (OpRequest::Query(request), Outcome::Ok { .. }) if request.revision > 0 => {
                request.revision
            }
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

/// Replays a successful operation on the model, and compares its response and its changes.
fn check_response(op: &Op, model: &Model) -> CheckResult {
    let Outcome::Ok { revision, answer: actual } = &op.outcome else { return Ok(()) };
    let revision = *revision;
    // A write reports the revision that it created, so it ran on the revision before.
    let base = revision - i64::from(actual.wrote(&op.ask));
    let mut view = ModelView::at(model, base);

    let expected = match &op.ask {
        OpRequest::Get { key, .. } => {
            Ok(OpResponse::Found(model.get_at(key, base).into_iter().collect::<Vec<_>>()))
        }
        OpRequest::Range { revision: at, .. } => {
            Ok(OpResponse::Found(model.at(if *at > 0 { *at } else { base })))
        }
        OpRequest::Delete { key } => {
            Ok(OpResponse::Deleted(model.get_at(key, base).is_some().into()))
        }
        OpRequest::Swap { key, expect, .. } => {
            Ok(OpResponse::Swapped(model.get_at(key, base).map(|kv| kv.value) == *expect))
        }
        OpRequest::Query(request) => Ok(OpResponse::Listed(view.range(request))),
        OpRequest::DeleteRange(request) => Ok(OpResponse::Gone(view.delete(request))),
        OpRequest::Write(request) => view.put(request).map(OpResponse::Written),
        OpRequest::Txn(request) => view.txn(request).map(OpResponse::Txn),
        _ => return Ok(()),
    };

    let logged = model.events.get(&revision);
    let problem = if expected.as_ref() != Ok(actual) {
        first_difference(&Ok::<_, ()>(actual), &expected)
    } else if view.changes.is_empty() || logged == Some(&view.changes) {
        return Ok(());
    } else {
        format!("the changes in the log: {}", first_difference(&logged, &Some(view.changes)))
    };
    let detail = format!("{:?}\non n{} at revision {revision}, {problem}", op.ask, op.node + 1);
    Err(Failure::new("A response matches the state at its revision.", detail)
        .with_calls(calls_of(&[op])))
}
