//! The reference model: a naive implementation that applies the committed log. The members'
//! responses are compared with it.

mod decisions;
pub mod users;
pub mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use decisions::Decisions;
use norn_node::{AuthRequest, Command, CommandHeader, Error};
use norn_proto::etcdserverpb as pb;
use norn_proto::mvccpb::KeyValue;
use norn_raft::{Entry, EntryKind};
use pb::alarm_request::AlarmAction;
use pb::request_op::Request;
use users::AuthModel;
use view::{ModelView, Rejection};

/// Maximum TTL of a lease, in seconds. Longer ones are rejected.
const TTL_MAX: i64 = 9_000_000_000;

#[derive(Default)]
pub struct Model {
    /// Index of the last entry that the model has applied.
    pub applied: u64,
    pub revision: i64,
    pub compacted: i64,
    pub leases: BTreeMap<i64, BTreeSet<Bytes>>,
    /// Active alarms, as (kind, member).
    pub alarms: BTreeSet<(i32, u64)>,
    /// The lifetime of every lease that ever existed.
    pub lives: BTreeMap<i64, LeaseLifetime>,
    /// By revision: the changes, in order. `version` 0 is a delete.
    pub events: BTreeMap<i64, Vec<KeyValue>>,
    /// By key: its states by revision.
    states: BTreeMap<Bytes, BTreeMap<i64, KeyValue>>,
    pub users: AuthModel,
    /// Token invalidations: the log index, and the user whose tokens were invalidated (`None`: all
    /// users).
    pub token_ends: Vec<(u64, Option<String>)>,
    /// The auth state after each change, by log index.
    pub users_at: BTreeMap<u64, AuthModel>,
    /// The cluster version after each change, by log index.
    pub version_at: BTreeMap<u64, String>,
    /// The revision and compacted revision after each log index.
    pub at_index: BTreeMap<u64, (i64, i64)>,
    decisions: Decisions,
    /// The TTL that was requested for each lease, at its last grant.
    requested_ttls: BTreeMap<i64, i64>,
}

/// A lease's lifetime, as the log indexes of its grant and its revocation.
#[derive(Clone, Copy, Debug)]
pub struct LeaseLifetime {
    pub granted: u64,
    pub ended: Option<u64>,
    /// The lease was granted again after it ended, because its client retried the request.
    pub is_again: bool,
}

impl Model {
    pub fn new() -> Model {
        let users_at = BTreeMap::from([(0, AuthModel::default())]);
        Model { revision: 1, compacted: -1, users_at, ..Model::default() }
    }

    pub(crate) fn decisions(&self) -> &Decisions {
        &self.decisions
    }

    pub(crate) fn requested_ttl(&self, lease: i64) -> Option<i64> {
        self.requested_ttls.get(&lease).copied()
    }

    /// All keys as of a revision.
    pub fn at(&self, revision: i64) -> Vec<KeyValue> {
        let newest =
            |states: &BTreeMap<i64, KeyValue>| newest_value(states.range(..=revision).next_back());
        self.states.values().filter_map(newest).collect()
    }

    pub fn get_at(&self, key: &[u8], revision: i64) -> Option<KeyValue> {
        newest_value(self.states.get(key)?.range(..=revision).next_back())
    }

    /// The keys of a request's range as of a revision.
    pub fn in_range(&self, key: &[u8], end: &[u8], revision: i64) -> Vec<KeyValue> {
        if end.is_empty() {
            return self.get_at(key, revision).into_iter().collect();
        }
        let from = self.states.range(Bytes::copy_from_slice(key)..);
        from.take_while(|(name, _)| view::range_contains(key, end, name))
            .filter_map(|(_, states)| newest_value(states.range(..=revision).next_back()))
            .collect()
    }

    pub fn apply_entry(&mut self, index: u64, entry: &Entry) {
        assert_eq!(index, self.applied + 1, "entries are applied without gaps");
        self.applied = index;
        if entry.kind == EntryKind::Normal
            && !entry.data.is_empty()
            && let Ok((header, command)) = Command::decode(entry.data.clone())
        {
            self.apply(&header, command);
        }
        self.at_index.insert(index, (self.revision, self.compacted));
    }

    fn apply(&mut self, header: &CommandHeader, command: Command) {
        let is_refused = self.has_corrupt_alarm()
            && !matches!(command, Command::Auth(_) | Command::Alarm(_))
            || self.has_nospace_alarm() && needs_space(&command);
        if is_refused || !self.is_authorized(header, &command) {
            return;
        }
        let mut view = ModelView::now(self);
        let result = match &command {
            Command::Put(r) => view.put(r).map(drop).map_err(Rejection::error),
            Command::DeleteRange(r) => {
                view.delete(r);
                Ok(())
            }
            Command::Txn(r) => view.txn(r).map(drop).map_err(Rejection::error),
            Command::Compaction(r) if r.revision <= self.compacted => Err(Error::Compacted),
            Command::Compaction(r) if r.revision > self.revision => Err(Error::FutureRevision),
            Command::LeaseGrant(r) if r.id == 0 => Err(Error::LeaseNotFound),
            Command::LeaseGrant(r) if r.ttl > TTL_MAX => Err(Error::LeaseTtlTooLarge),
            Command::LeaseGrant(r) if self.leases.contains_key(&r.id) => Err(Error::LeaseExists),
            Command::LeaseRevoke(r) if !self.leases.contains_key(&r.id) => {
                Err(Error::LeaseNotFound)
            }
            _ => Ok(()),
        };
        let (changes, is_accepted) = (view.changes, result.is_ok());
        self.decisions.record(&command, (self.applied, result));
        if !is_accepted {
            return;
        }
        self.commit(changes);
        match command {
            Command::Compaction(r) => self.compacted = r.revision,
            Command::LeaseGrant(r) => {
                self.leases.insert(r.id, BTreeSet::new());
                self.requested_ttls.insert(r.id, r.ttl);
                let life = LeaseLifetime { granted: self.applied, ended: None, is_again: false };
                self.lives.entry(r.id).and_modify(|life| life.is_again = true).or_insert(life);
            }
            Command::LeaseRevoke(r) => self.revoke(r.id),
            Command::ClusterVersionSet(r) => {
                self.version_at.insert(self.applied, r.ver);
            }
            Command::Auth(r) => self.change_users(&header.username, &r),
            Command::Alarm(r) if r.action == i32::from(AlarmAction::Activate) => {
                self.alarms.insert((r.alarm, r.member_id));
            }
            Command::Alarm(r) if r.action == i32::from(AlarmAction::Deactivate) => {
                self.alarms.remove(&(r.alarm, r.member_id));
            }
            _ => {}
        }
    }

    /// Whether the user who sent a command has the permissions for it.
    fn is_authorized(&self, header: &CommandHeader, command: &Command) -> bool {
        let (name, revision, none) = (&header.username, header.auth_revision, BTreeSet::new());
        let attached = |lease: i64| self.leases.get(&lease).unwrap_or(&none);
        let needs = match command {
            Command::Put(r) => users::needed_for_put(r, attached(r.lease)),
            Command::DeleteRange(r) => users::needed_for_delete(r),
            Command::Txn(r) => users::needed_for_txn(r, &self.leases),
            Command::LeaseRevoke(r) => {
                return self.users.may_revoke(name, revision, attached(r.id));
            }
            _ => return true,
        };
        self.users.may_apply(name, revision, &needs)
    }

    fn change_users(&mut self, by: &str, request: &AuthRequest) {
        if self.users.apply(by, request) {
            match request {
                AuthRequest::UserDelete(r) => {
                    self.token_ends.push((self.applied, Some(r.name.clone())));
                }
                AuthRequest::UserChangePassword(r) => {
                    self.token_ends.push((self.applied, Some(r.name.clone())));
                }
                AuthRequest::Disable(_) => self.token_ends.push((self.applied, None)),
                _ => {}
            }
            self.users_at.insert(self.applied, self.users.clone());
        }
    }

    /// Every auth state between two log indexes: the one at `from`, and all later ones up to
    /// `until`.
    pub fn users_between(&self, from: u64, until: u64) -> impl Iterator<Item = &AuthModel> {
        let first = self.users_at.range(..=from).next_back().map(|(_, users)| users);
        first
            .into_iter()
            .chain(self.users_at.range((Excluded(from), Included(until))).map(|(_, users)| users))
    }

    /// Whether a CORRUPT alarm is active, so that requests are rejected.
    fn has_corrupt_alarm(&self) -> bool {
        self.alarms.iter().any(|(kind, _)| *kind == i32::from(pb::AlarmType::Corrupt))
    }

    /// Whether a NOSPACE alarm is active, so that requests that need space are rejected.
    fn has_nospace_alarm(&self) -> bool {
        self.alarms.iter().any(|(kind, _)| *kind == i32::from(pb::AlarmType::Nospace))
    }

    fn revoke(&mut self, id: i64) {
        let Some(keys) = self.leases.remove(&id) else { return };
        self.lives.entry(id).and_modify(|life| life.ended = Some(self.applied));
        let mod_revision = self.revision + 1;
        let gone = |key| KeyValue { key, mod_revision, ..Default::default() };
        self.commit(keys.into_iter().map(gone).collect());
    }

    fn commit(&mut self, changes: Vec<KeyValue>) {
        if changes.is_empty() {
            return;
        }
        self.revision += 1;
        for kv in &changes {
            for keys in self.leases.values_mut() {
                keys.remove(&kv.key);
            }
            if kv.version > 0
                && let Some(keys) = self.leases.get_mut(&kv.lease)
            {
                keys.insert(kv.key.clone());
            }
            self.states.entry(kv.key.clone()).or_default().insert(self.revision, kv.clone());
        }
        self.events.insert(self.revision, changes);
    }
}

/// Whether a command needs space in any of its branches.
fn needs_space(command: &Command) -> bool {
    fn txn_grows(r: &pb::TxnRequest) -> bool {
        r.success.iter().chain(&r.failure).any(|op| match &op.request {
            Some(Request::RequestPut(_)) => true,
            Some(Request::RequestTxn(inner)) => txn_grows(inner),
            _ => false,
        })
    }
    match command {
        Command::Put(_) | Command::LeaseGrant(_) => true,
        Command::Txn(r) => txn_grows(r),
        _ => false,
    }
}

fn newest_value(found: Option<(&i64, &KeyValue)>) -> Option<KeyValue> {
    found.map(|(_, kv)| kv).filter(|kv| kv.version > 0).cloned()
}
