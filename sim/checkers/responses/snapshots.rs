//! A saved database has the state of one entry.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_proto::mvccpb::KeyValue;
use norn_storage::bbolt::{BoltError, BoltReader};
use prost::Message as _;

use crate::checkers::model::Model;
use crate::event_log::difference::first_difference;
use crate::event_log::history::Failure;

/// Length of a revision as the key of a record. That of a deletion is one byte longer.
const REVISION_BYTES: usize = 17;

#[derive(Debug, Default, PartialEq)]
struct Contents {
    keys: Vec<KeyValue>,
    leases: Vec<Bytes>,
    users: Vec<Bytes>,
    roles: Vec<Bytes>,
}

/// Returns the index of its last entry, which must be `expected_index` if that is known.
pub(crate) fn check_database(
    file: &Bytes,
    model: &Model,
    expected_index: Option<u64>,
) -> Result<u64, Failure> {
    check_forked_database(file, model, expected_index, u64::MAX)
}

/// Like [`check_database`], for a log whose entries after `last_shared` are empty ones of its own.
pub(crate) fn check_forked_database(
    file: &Bytes,
    model: &Model,
    expected_index: Option<u64>,
    last_shared: u64,
) -> Result<u64, Failure> {
    let failure = |detail| Failure::new("A saved snapshot has the state of one entry.", detail);
    let damaged = |error: BoltError| failure(format!("{error:?}"));
    let reader = BoltReader::open(file.clone()).map_err(damaged)?;
    let rows = |bucket: &str| rows(&reader, bucket).map_err(damaged);
    let index = rows("meta")?.into_iter().find(|(key, _)| key == "consistent_index");
    let index =
        index.and_then(|(_, value)| value.first_chunk().copied()).map_or(0, u64::from_be_bytes);
    if expected_index.is_some_and(|expected| expected != index) {
        return Err(failure(format!("it ends with entry {index}")));
    }
    let index = index.min(last_shared);
    if !model.at_index.contains_key(&index) {
        return Ok(index);
    }
    let mut live = BTreeMap::new();
    for (revision, record) in rows("key")? {
        let kv = KeyValue::decode(record).map_err(|error| failure(error.to_string()))?;
        match revision.len() {
            REVISION_BYTES => live.insert(kv.key.clone(), kv),
            _ => live.remove(&kv.key),
        };
    }
    let names = |bucket| rows(bucket).map(|rows| rows.into_iter().map(|(key, _)| key).collect());
    let leases = names("lease")?;
    let users = names("authUsers")?;
    let roles = names("authRoles")?;
    let actual = Contents { keys: live.into_values().collect(), leases, users, roles };
    let state = model.state(index);
    let mut expected = Contents {
        keys: model.at(state.revision),
        leases: state.leases().map(|(id, _)| id.to_be_bytes().to_vec().into()).collect(),
        users: state.tables.auth.users.keys().cloned().map(Bytes::from).collect(),
        roles: state.tables.auth.roles.keys().cloned().map(Bytes::from).collect(),
    };
    expected.leases.sort();
    if actual != expected {
        return Err(failure(format!("at entry {index}, {}", first_difference(&actual, &expected))));
    }
    Ok(index)
}

fn rows(reader: &BoltReader<Bytes>, bucket: &str) -> Result<Vec<(Bytes, Bytes)>, BoltError> {
    let mut rows = Vec::new();
    if let Some(bucket) = reader.bucket(bucket.as_bytes())? {
        reader.scan(&bucket, &[], &mut |key, value| {
            rows.push((Bytes::copy_from_slice(key), value.clone()));
            ControlFlow::Continue(())
        })?;
    }
    Ok(rows)
}
