//! A saved database has the state of one entry.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_harness::difference::first_difference;
use norn_harness::failure::Failure;
use norn_proto::mvccpb::KeyValue;
use norn_proto::{authpb, etcdserverpb as pb, leasepb};
use norn_storage::bbolt::BoltReader;
use prost::Message;

use crate::checkers::model::Model;
use crate::checkers::model::state::ModelState;
use crate::checkers::model::users::AuthModel;

/// Length of a revision as the key of a record. That of a deletion is one byte longer.
const REVISION_BYTES: usize = 17;
/// All TTLs up to this one are equivalent, because every member raises them to its minimum. etcd
/// stores the raised TTL, and Norn the requested one.
const TTL_MIN: i64 = 1;

/// What a database must have. Its members are left out, because a restore replaces them.
#[derive(Debug, PartialEq)]
struct Contents {
    keys: Vec<KeyValue>,
    compacted: i64,
    /// The changes after the compacted revision. A deletion has only its key and its revision.
    history: Vec<KeyValue>,
    /// Each has an ID, a TTL and the remaining TTL of its last checkpoint.
    leases: Vec<(i64, i64, i64)>,
    auth: AuthModel,
    passwords: BTreeMap<String, Bytes>,
    /// Each has a kind and a member.
    alarms: BTreeSet<(i32, u64)>,
}

/// Why a database cannot be read.
struct Unreadable(String);

impl<E: Error> From<E> for Unreadable {
    fn from(error: E) -> Unreadable {
        Unreadable(error.to_string())
    }
}

/// Checks that a database has the model's state as of its last entry, if the model has reached that
/// entry. Returns the entry's index, which must be `expected_index` if that is given.
pub(crate) fn check_database(
    file: &Bytes,
    model: &Model,
    expected_index: Option<u64>,
) -> Result<u64, Failure> {
    // This log has not forked, so it shares every entry with the model.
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
    let unreadable = |Unreadable(reason)| failure(reason);
    let database = Database::open(file).map_err(unreadable)?;

    let index = database.number("meta", "consistent_index").map_err(unreadable)?.unwrap_or(0);
    if expected_index.is_some_and(|expected| expected != index) {
        return Err(failure(format!("it ends with entry {index}")));
    }
    let index = index.min(last_shared);
    if !model.at_index.contains_key(&index) {
        return Ok(index);
    }

    let actual = database.contents().map_err(unreadable)?;
    let expected = expected_contents(&model.state(index));
    if actual != expected {
        return Err(failure(format!("at entry {index}, {}", first_difference(&actual, &expected))));
    }
    Ok(index)
}

/// The keys of a database at its last revision.
pub(crate) fn keys_of_database(file: &Bytes) -> Result<Vec<KeyValue>, Failure> {
    let contents = Database::open(file).and_then(|database| database.contents());
    let failure = |Unreadable(reason)| Failure::new("A saved snapshot can be read.", reason);

    Ok(contents.map_err(failure)?.keys)
}

/// What a database saved in this state must contain.
fn expected_contents(state: &ModelState<'_>) -> Contents {
    let &ModelState { model, revision, compacted, tables, .. } = state;

    let mut history = Vec::new();
    for states in model.histories("") {
        for (&at, kv) in states.range(compacted + 1..).take_while(|(at, _)| **at <= revision) {
            history.push(if kv.version > 0 { kv.clone() } else { deletion(&kv.key, at) });
        }
    }

    Contents {
        keys: model.at(revision),
        // Without a compaction, the model has -1, and a database is read as 0.
        compacted: compacted.max(0),
        history,
        leases: state
            .leases()
            .map(|(id, lease)| (id, lease.ttl.max(TTL_MIN), lease.remaining))
            .collect(),
        auth: tables.auth.clone(),
        passwords: tables.passwords.clone(),
        alarms: tables.alarms.clone(),
    }
}

fn deletion(key: &Bytes, mod_revision: i64) -> KeyValue {
    KeyValue { key: key.clone(), mod_revision, ..KeyValue::default() }
}

/// A database in etcd's format.
struct Database(BoltReader<Bytes>);

impl Database {
    fn open(file: &Bytes) -> Result<Database, Unreadable> {
        Ok(Database(BoltReader::open(file.clone())?))
    }

    /// Reads the database's state. The live keys result from replaying its records in order.
    fn contents(&self) -> Result<Contents, Unreadable> {
        let compacted = self.number("meta", "scheduledCompactRev")?.unwrap_or(0).cast_signed();

        let mut live = BTreeMap::new();
        let mut history = Vec::new();
        for (revision, record) in self.rows("key")? {
            let main = number_at_start(&revision).cast_signed();
            let mut kv = KeyValue::decode(record)?;

            // The revision of a deletion has one more byte.
            if revision.len() == REVISION_BYTES {
                live.insert(kv.key.clone(), kv.clone());
            } else {
                live.remove(&kv.key);
                kv = deletion(&kv.key, main);
            }
            if main > compacted {
                history.push(kv);
            }
        }

        // A transaction may change a key twice. Keep only the last change, as the model does.
        let by_key = history.into_iter().map(|kv| ((kv.key.clone(), kv.mod_revision), kv));
        let history = by_key.collect::<BTreeMap<_, _>>().into_values().collect();

        let leases = self.messages::<leasepb::Lease>("lease")?.into_iter();
        let mut leases: Vec<_> =
            leases.map(|lease| (lease.id, lease.ttl.max(TTL_MIN), lease.remaining_ttl)).collect();
        leases.sort_unstable();

        let mut alarms = BTreeSet::new();
        for (key, _) in self.rows("alarm")? {
            let alarm = pb::AlarmMember::decode(key)?;
            alarms.insert((alarm.alarm, alarm.member_id));
        }

        let (auth, passwords) = self.auth()?;
        let keys = live.into_values().collect();
        Ok(Contents { keys, compacted, history, leases, auth, passwords, alarms })
    }

    /// The users and roles, and the hashes of the users' passwords.
    fn auth(&self) -> Result<(AuthModel, BTreeMap<String, Bytes>), Unreadable> {
        let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        let mut auth = AuthModel::default();
        let mut passwords = BTreeMap::new();

        auth.is_enabled = self.value("auth", "authEnabled")?.is_some_and(|value| value[..] == [1]);
        auth.revision = self.number("auth", "authRevision")?.unwrap_or(auth.revision);

        for user in self.messages::<authpb::User>("authUsers")? {
            if !user.options.unwrap_or_default().no_password {
                passwords.insert(text(&user.name), user.password);
            }
            auth.users.insert(text(&user.name), user.roles.into_iter().collect());
        }
        for role in self.messages::<authpb::Role>("authRoles")? {
            auth.roles.insert(text(&role.name), role.key_permission);
        }

        Ok((auth, passwords))
    }

    fn rows(&self, bucket: &str) -> Result<Vec<(Bytes, Bytes)>, Unreadable> {
        let mut rows = Vec::new();

        if let Some(bucket) = self.0.bucket(bucket.as_bytes())? {
            self.0.scan(&bucket, &[], &mut |key, value| {
                rows.push((Bytes::copy_from_slice(key), value.clone()));
                ControlFlow::Continue(())
            })?;
        }
        Ok(rows)
    }

    fn messages<M: Message + Default>(&self, bucket: &str) -> Result<Vec<M>, Unreadable> {
        self.rows(bucket)?.into_iter().map(|(_, value)| Ok(M::decode(value)?)).collect()
    }

    fn value(&self, bucket: &str, name: &str) -> Result<Option<Bytes>, Unreadable> {
        let row = self.rows(bucket)?.into_iter().find(|(key, _)| key == name);

        Ok(row.map(|(_, value)| value))
    }

    fn number(&self, bucket: &str, name: &str) -> Result<Option<u64>, Unreadable> {
        Ok(self.value(bucket, name)?.map(|value| number_at_start(&value)))
    }
}

/// The big-endian number in the first eight bytes, or 0 if there are fewer.
fn number_at_start(bytes: &[u8]) -> u64 {
    bytes.first_chunk().copied().map_or(0, u64::from_be_bytes)
}
