//! Invariants of the workloads: accounts sum to zero, lists only grow, a lock has one holder, and
//! an election has one leader at a time.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_proto::mvccpb::KeyValue;

use crate::checkers::model::Model;
use crate::event_log::history::{Op, OpRequest, OpResponse, Outcome, calls_of};
use crate::workload::{append, bank, election, lock};

pub(crate) fn check(ops: &[Op], model: &Model) -> CheckResult {
    check_bank_totals(ops)?;
    check_list_prefixes(ops)?;
    check_mutual_exclusion(model)?;
    check_proclamations(model)?;
    check_leader_order(ops)
}

/// Checks the sum in every response that shows all accounts.
fn check_bank_totals(ops: &[Op]) -> CheckResult {
    for op in ops {
        let (OpRequest::Query(request), Outcome::Ok { answer: OpResponse::Listed(response), .. }) =
            (&op.ask, &op.outcome)
        else {
            continue;
        };
        if request.key != bank::PREFIX {
            continue;
        }

        let sum: i64 = response.kvs.iter().filter_map(|kv| bank::balance(&kv.value)).sum();
        if sum != 0 {
            return Err(Failure::new("Transfers preserve the total balance.", format!("{op:?}")));
        }
    }
    Ok(())
}

/// Checks that every observed value of a list is a prefix of its longest value.
fn check_list_prefixes(ops: &[Op]) -> CheckResult {
    let mut longest: BTreeMap<&Bytes, (&KeyValue, &Op)> = BTreeMap::new();
    let mut seen: Vec<(&KeyValue, &Op)> = Vec::new();
    for op in ops {
        if let Outcome::Ok { answer: OpResponse::Listed(response), .. } = &op.outcome {
            seen.extend(
                response.kvs.iter().filter(|kv| append::is_list(&kv.key)).map(|kv| (kv, op)),
            );
        }
    }

    for (kv, op) in &seen {
        let first = longest.entry(&kv.key).or_insert((kv, op));
        if kv.value.len() > first.0.value.len() {
            *first = (kv, op);
        }
    }

    for (kv, op) in seen {
        let (longest_kv, longest_op) = longest[&kv.key];
        if !longest_kv.value.starts_with(&kv.value) {
            let detail = format!("{op:?}\nand {longest_op:?}");
            return Err(Failure::new("An append-only list only grows.", detail));
        }
    }
    Ok(())
}

/// Checks in the log that only the lock's holder, the client with the oldest key in the queue,
/// writes the fenced key.
fn check_mutual_exclusion(model: &Model) -> CheckResult {
    for (revision, events) in &model.events {
        for kv in events.iter().filter(|kv| kv.key == lock::FENCED) {
            let queue = model.in_range(lock::PREFIX, lock::END, revision - 1);
            let holder = queue.iter().min_by_key(|kv| kv.create_revision);
            let is_holder = holder.is_some_and(|holder| kv.value.ends_with(&holder.key));
            if !is_holder {
                let detail = format!("revision {revision}: {kv:?}\nin the queue: {queue:?}");
                return Err(Failure::new("A lock has one holder at a time.", detail));
            }
        }
    }
    Ok(())
}

/// Checks in the log that in an election's queue, only the first key changes its value.
fn check_proclamations(model: &Model) -> CheckResult {
    for (revision, events) in &model.events {
        let proclaimed = |kv: &&KeyValue| kv.version > 1 && kv.key.starts_with(election::PREFIX);
        for kv in events.iter().filter(proclaimed) {
            let queue = model.in_range(election::PREFIX, election::END, revision - 1);
            let leader = queue.iter().min_by_key(|kv| kv.create_revision);
            if leader.is_none_or(|leader| leader.key != kv.key) {
                let detail = format!("revision {revision}: {kv:?}\nin the queue: {queue:?}");
                return Err(Failure::new("Only the elected leader can proclaim.", detail));
            }
        }
    }
    Ok(())
}

/// Checks in the responses that a leader campaigned no earlier than the leaders observed before it.
fn check_leader_order(ops: &[Op]) -> CheckResult {
    let mut seen: Vec<(&Op, i64)> = ops
        .iter()
        .filter_map(|op| Some((op, election::observed_leader(&op.ask, &op.outcome)?)))
        .filter(|(op, _)| op.returned.is_some())
        .collect();
    let mut returned = seen.clone();
    returned.sort_by_key(|(op, _)| op.returned);
    seen.sort_by_key(|(op, _)| op.called);

    let mut returned = returned.into_iter().peekable();
    let mut newest: Option<(&Op, i64)> = None;
    for (op, created) in seen {
        while let Some(before) = returned.next_if(|(earlier, _)| earlier.returned < Some(op.called))
        {
            if newest.is_none_or(|(_, most)| before.1 > most) {
                newest = Some(before);
            }
        }

        if let Some((before, most)) = newest
            && created < most
        {
            let detail = format!("first: {before:?}\nthen: {op:?}");
            let failure = Failure::new("An election has one leader at a time.", detail);
            return Err(failure.with_calls(calls_of(&[before, op])));
        }
    }
    Ok(())
}
