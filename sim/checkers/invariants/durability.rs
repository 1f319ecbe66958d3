//! Durability: every acknowledged write is in the history, at the revision in its response. No
//! rejected write is.

use std::collections::BTreeSet;

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_proto::mvccpb::KeyValue;

use crate::checkers::model::Model;
use crate::event_log::history::{Op, OpRequest, OpResponse, Outcome, calls_of};
use crate::workload::{bank, key_requests, lock};

/// Checks that no write is applied twice, every acknowledged one is applied, and no refused one is.
pub(crate) fn check(ops: &[Op], model: &Model) -> CheckResult {
    let is_unique = |kv: &&KeyValue| kv.version > 0 && is_unique(kv);
    let mut written = BTreeSet::new();
    for kv in model.events.values().flatten().filter(is_unique) {
        if !written.insert(&kv.value) {
            let detail = format!("{kv:?}");
            return Err(Failure::new("A write is applied at most once.", detail));
        }
    }

    for op in ops {
        match &op.outcome {
            Outcome::Ok { revision, answer: response } => {
                check_acknowledged(op, *revision, response, model)?;
            }
            Outcome::Refused(_) => {
                if op.ask.values().iter().any(|value| written.contains(value)) {
                    let failure =
                        Failure::new("A rejected write is not applied.", format!("{op:?}"));
                    return Err(failure.with_calls(calls_of(&[op])));
                }
            }
            Outcome::Unknown => {}
        }
    }
    Ok(())
}

/// Whether the value of this key is written only once. Balances and the empty values of locks are
/// repeated; all other values name their writer and the time.
fn is_unique(kv: &KeyValue) -> bool {
    let repeating = [
        bank::PREFIX,
        lock::PREFIX,
        lock::CLIENT_LOCK_PREFIX.as_bytes(),
        key_requests::IGNORE_VALUE_PREFIX,
    ];
    !kv.value.is_empty() && !repeating.iter().any(|prefix| kv.key.starts_with(prefix))
}

/// Checks that a successful put, swap or delete has its event at the revision of its response.
fn check_acknowledged(op: &Op, revision: i64, response: &OpResponse, model: &Model) -> CheckResult {
    // Without a value, this looks for a deletion, which has version 0.
    let has = |key: &Bytes, value: Option<&Bytes>| {
        model.events.get(&revision).is_some_and(|events| {
            events.iter().any(|kv| {
                kv.key == *key
                    && value.map_or(kv.version == 0, |value| kv.version > 0 && kv.value == value)
            })
        })
    };

    let is_recorded = match (&op.ask, response) {
        (OpRequest::Put { key, value, .. }, _) => has(key, Some(value)),
        (OpRequest::Swap { key, value, .. }, OpResponse::Swapped(true)) => has(key, Some(value)),
        (OpRequest::Delete { key }, OpResponse::Deleted(1)) => has(key, None),
        _ => true,
    };
    if is_recorded {
        return Ok(());
    }

    let events = model.events.get(&revision);
    let detail = format!("{op:?}\nin the final history at revision {revision}: {events:?}");
    Err(Failure::new("An acknowledged write is in the final history.", detail)
        .with_calls(calls_of(&[op])))
}
