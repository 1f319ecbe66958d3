//! Locks and elections: what their clients are told matches the queue of keys in the log.

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_proto::mvccpb::KeyValue;

use crate::checkers::model::Model;

pub(crate) fn violation(detail: String) -> CheckResult {
    Err(Failure::new("The oldest key in a queue holds the lock or leads the election.", detail))
}

/// The oldest key of a queue.
fn first(model: &Model, name: &[u8], revision: i64) -> Option<KeyValue> {
    // `0` is the byte after `/`, so the range has all keys with the prefix `<name>/`.
    let queue = model.in_range(&[name, b"/"].concat(), &[name, b"0"].concat(), revision);
    queue.into_iter().min_by_key(|kv| kv.create_revision)
}

pub(crate) fn check_first(model: &Model, name: &[u8], revision: i64, key: &Bytes) -> CheckResult {
    match first(model, name, revision) {
        Some(first) if first.key == *key => Ok(()),
        first => violation(format!("{key:?} at revision {revision}, but the first is {first:?}")),
    }
}

pub(crate) fn check_absent(model: &Model, revision: i64, key: &Bytes) -> CheckResult {
    match model.get_at(key, revision) {
        Some(kv) => violation(format!("{kv:?} remains at revision {revision}")),
        None => Ok(()),
    }
}

/// Checks a campaign that has just been won. Its key may have expired since.
pub(crate) fn check_elected(
    model: &Model,
    name: &[u8],
    key: &Bytes,
    created: i64,
    value: &Bytes,
) -> CheckResult {
    let was_created = model.get_at(key, created).is_some_and(|kv| kv.create_revision == created);
    match first(model, name, model.revision) {
        Some(first)
            if first.create_revision < created
                || (first.create_revision == created && first.value != *value) =>
        {
            violation(format!(
                "{key:?} of revision {created} won with {value:?}, but the first is {first:?}"
            ))
        }
        _ if !was_created => violation(format!("{key:?} was not created at revision {created}")),
        _ => Ok(()),
    }
}

/// Checks that the reported leader is the oldest key of the queue, or that neither exists.
pub(crate) fn check_leader(
    model: &Model,
    name: &[u8],
    revision: i64,
    reported: Option<&KeyValue>,
) -> CheckResult {
    let first = first(model, name, revision);
    let compared_fields = |kv: &KeyValue| (kv.key.clone(), kv.value.clone(), kv.mod_revision);
    if first.as_ref().map(compared_fields) == reported.map(compared_fields) {
        Ok(())
    } else {
        violation(format!("{reported:?} at revision {revision}, but the first is {first:?}"))
    }
}

/// Checks that `kv`, which an observer of the election has received, was the leader's key at some
/// revision, and is newer than `last`, the one received before.
pub(crate) fn check_observed(
    model: &Model,
    name: &[u8],
    last: Option<&KeyValue>,
    kv: &KeyValue,
) -> CheckResult {
    let order = |kv: &KeyValue| (kv.create_revision, kv.mod_revision);
    let has_led = (kv.mod_revision..=model.revision)
        .any(|revision| first(model, name, revision).as_ref() == Some(kv));
    if has_led && last.is_none_or(|last| order(last) < order(kv)) {
        Ok(())
    } else {
        violation(format!("observed {kv:?} after {last:?}"))
    }
}
