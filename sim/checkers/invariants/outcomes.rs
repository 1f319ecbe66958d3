//! The model decides in both directions: a request succeeds only if the model accepts it, and is
//! rejected only for the model's reason.

use std::collections::BTreeSet;

use norn_node::Error;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;

use crate::checkers::invariants::lease::ApplyTimes;
use crate::checkers::model::Model;
use crate::checkers::model::view::range_contains;
use crate::event_log::history::{CheckResult, Failure, Op, OpRequest, OpResponse, Outcome};
use crate::workload;
use crate::workload::wire::DECIDED_BY_MODEL;

pub(crate) fn check(ops: &[Op], model: &Model, times: &ApplyTimes) -> CheckResult {
    let is_decided = |op: &&Op| match &op.outcome {
        Outcome::Ok { .. } => true,
        // Other rejections need no log entry, or are judged by the checker of permissions.
        Outcome::Refused(reason) => {
            DECIDED_BY_MODEL.iter().any(|error| *reason == error.to_string())
        }
        Outcome::Unknown => false,
    };
    let mut ops: Vec<&Op> = ops.iter().filter(is_decided).collect();
    // Each takes the earliest entry that fits, which leaves most to the later ones.
    ops.sort_by_key(|op| op.returned);
    let mut taken = BTreeSet::new();
    for op in ops {
        let Some((returned_us, _)) = op.returned else { continue };
        let from = times.applied_index_at(op.called.0.saturating_sub(1));
        match &op.ask {
            OpRequest::Range { revision, .. } => check_read(op, *revision, model, from)?,
            OpRequest::Query(r) => check_read(op, r.revision, model, from)?,
            OpRequest::Txn(r) if !check_duplicate_keys(op, r)? => {}
            OpRequest::Txn(r) if is_read_only(r) => {
                let Outcome::Ok { answer: OpResponse::Txn(response), .. } = &op.outcome else {
                    continue;
                };
                for step in if response.succeeded { &r.success } else { &r.failure } {
                    if let Some(Request::RequestRange(range)) = &step.request {
                        check_read(op, range.revision, model, from)?;
                    }
                }
            }
            ask if ask.is_write() => {
                check_write(op, model, (from, times.applied_index_at(returned_us)), &mut taken)?;
            }
            _ => {}
        }
    }
    Ok(())
}

fn check_read(op: &Op, requested: i64, model: &Model, from: u64) -> CheckResult {
    let Some(revision) = op.revision().filter(|_| requested > 0) else { return Ok(()) };
    let compacted = model.at_index.get(&from).map_or(-1, |(_, compacted)| *compacted);
    let invariant = if requested > revision {
        "A future revision cannot be read."
    } else if requested < compacted && !op.ask.is_serializable() {
        "A compacted revision cannot be read."
    } else {
        return Ok(());
    };
    Err(Failure::new(invariant, format!("{op:?}\ncompacted: {compacted}")).with_ops(&[op]))
}

/// Looks for the write's entry among those that were applied during the call. `taken`: the entries
/// that explain other operations.
fn check_write(
    op: &Op,
    model: &Model,
    (from, until): (u64, u64),
    taken: &mut BTreeSet<u64>,
) -> CheckResult {
    let (method, body) = workload::encode(&op.ask);
    let decisions = || model.decisions().of(method, &body);
    let agrees = |result: &Result<(), Error>| match (&op.outcome, result) {
        (Outcome::Ok { .. }, Ok(())) => true,
        (Outcome::Refused(reason), Err(error)) => *reason == error.to_string(),
        _ => false,
    };
    let mut fitting =
        decisions().filter(|(index, result)| (from + 1..=until).contains(index) && agrees(result));
    if fitting.any(|(index, _)| taken.insert(*index)) {
        return Ok(());
    }
    let detail = format!(
        "{op:?}\nentries {from} to {until}; in the log (index, result): {:?}",
        Vec::from_iter(decisions())
    );
    Err(Failure::new("A write has the result of its own log entry.", detail).with_ops(&[op]))
}

fn is_read_only(r: &pb::TxnRequest) -> bool {
    r.success
        .iter()
        .chain(&r.failure)
        .all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// Checks the rejection of duplicate keys, which precedes the proposal. Returns whether the
/// transaction has passed it.
///
/// etcd has irregular rules for nested transactions, which `norn-diff` compares. Here a branch that
/// writes a key twice must be rejected, and a transaction that never does must not be.
fn check_duplicate_keys(op: &Op, r: &pb::TxnRequest) -> Result<bool, Failure> {
    let is_rejected = matches!(&op.outcome, Outcome::Refused(reason) if *reason == Error::DuplicateKey.to_string());
    let has_conflict = [&r.success, &r.failure].into_iter().any(|branch| {
        let mut requests = Vec::new();
        collect_requests(branch, is_rejected, &mut requests);
        writes_a_key_twice(&requests)
    });
    if has_conflict == is_rejected {
        return Ok(!is_rejected);
    }
    let invariant = "A transaction is rejected exactly if it writes a key twice.";
    Err(Failure::new(invariant, format!("{op:?}")).with_ops(&[op]))
}

fn collect_requests<'a>(
    ops: &'a [pb::RequestOp],
    with_nested: bool,
    requests: &mut Vec<&'a Request>,
) {
    for request in ops.iter().filter_map(|op| op.request.as_ref()) {
        match request {
            Request::RequestTxn(inner) if with_nested => {
                collect_requests(&inner.success, true, requests);
                collect_requests(&inner.failure, true, requests);
            }
            _ => requests.push(request),
        }
    }
}

fn writes_a_key_twice(requests: &[&Request]) -> bool {
    let mut keys = BTreeSet::new();
    let puts_twice =
        requests.iter().any(|r| matches!(r, Request::RequestPut(put) if !keys.insert(&put.key)));
    let deletes_a_put = |request: &&Request| match request {
        // etcd compares the end of the range as a key, also if it means "all keys from here on".
        Request::RequestDeleteRange(r) if r.range_end != [0].as_slice() => {
            keys.iter().any(|key| range_contains(&r.key, &r.range_end, key))
        }
        _ => false,
    };
    puts_twice || requests.iter().any(deletes_a_put)
}
