//! The reference model: a naive implementation of etcd's API. It applies the committed log, and
//! remembers all replicated state as of every entry.

pub(crate) mod state;
pub(crate) mod tables;
pub(crate) mod users;
pub(crate) mod validation;
pub(crate) mod view;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_node::{AuthRequest, Command, Error};
use norn_proto::etcdserverpb as pb;
use norn_proto::mvccpb::KeyValue;
use norn_raft::{Entry, EntryKind};
use pb::downgrade_request::DowngradeAction;
use state::{ModelState, User};
use tables::Tables;
use users::AuthModel;
use view::ModelView;

use crate::workload::rpc::{Request, Response};

/// Maximum TTL of a lease, in seconds. Longer ones are rejected.
const TTL_MAX: i64 = 9_000_000_000;

#[derive(Default)]
pub(crate) struct Model {
    /// Index of the last entry that the model has applied.
    pub applied: u64,
    pub revision: i64,
    pub compacted: i64,
    pub leases: BTreeMap<i64, BTreeSet<Bytes>>,
    /// Active alarms, as (kind, member).
    pub(crate) alarms: BTreeSet<(i32, u64)>,
    /// The lifetime of every lease that ever existed.
    pub(crate) lives: BTreeMap<i64, LeaseLifetime>,
    /// By revision: the changes, in order. `version` 0 is a delete.
    pub events: BTreeMap<i64, Vec<KeyValue>>,
    /// By key: its states by revision.
    states: BTreeMap<Bytes, BTreeMap<i64, KeyValue>>,
    pub users: AuthModel,
    /// Token invalidations: the log index, and the user whose tokens were invalidated (`None`: all
    /// users).
    pub(crate) token_ends: Vec<(u64, Option<String>)>,
    /// The auth state after each change, by log index.
    pub(crate) users_at: BTreeMap<u64, AuthModel>,
    /// The cluster version after each change, by log index.
    pub(crate) version_at: BTreeMap<u64, String>,
    /// The revision and compacted revision after each log index.
    pub(crate) at_index: BTreeMap<u64, (i64, i64)>,
    tables: Tables,
    /// The tables after each change, by log index.
    tables_at: BTreeMap<u64, Tables>,
    /// By lease: its states by log index. `None`: it has ended.
    lease_states: BTreeMap<i64, BTreeMap<u64, Option<Lease>>>,
    /// The clients' requests, by log index.
    pub(crate) requests: BTreeMap<u64, LoggedRequest>,
}

/// A request in the log, with the response that its client must get.
#[derive(Debug)]
pub(crate) struct LoggedRequest {
    pub request: Request,
    pub user: String,
    pub result: Result<Response, Error>,
}

/// A lease's TTL, and the seconds that it had left at its checkpoint, or 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lease {
    pub ttl: i64,
    pub remaining: i64,
}

/// A lease's lifetime, as the log indexes of its grant and its revocation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseLifetime {
    pub granted: u64,
    pub(crate) ended: Option<u64>,
    /// The lease was granted again after it ended, because its client retried the request.
    pub(crate) is_again: bool,
}

impl Model {
    /// The state of a new cluster: revision 1, and compacted revision -1, which means none.
    pub(crate) fn new() -> Model {
        Model {
            revision: 1,
            compacted: -1,
            users_at: [(0, AuthModel::default())].into(),
            at_index: [(0, (1, -1))].into(),
            tables_at: [(0, Tables::default())].into(),
            ..Model::default()
        }
    }

    /// The state after an entry that the model has applied.
    pub(crate) fn state(&self, index: u64) -> ModelState<'_> {
        let (revision, compacted) = self.at_index[&index];
        let (_, tables) = self.tables_at.range(..=index).next_back().expect("index 0 has them");
        ModelState { model: self, index, revision, compacted, tables }
    }

    /// The state at an index, and after every later change of the tables.
    pub(crate) fn table_changes(&self, from: u64) -> impl Iterator<Item = ModelState<'_>> {
        let later = self.tables_at.range(from + 1..).map(|(index, _)| *index);
        [from].into_iter().chain(later).map(|index| self.state(index))
    }

    /// The index of the last change of the tables up to an entry.
    pub(crate) fn state_change_at(&self, index: u64) -> u64 {
        self.tables_at.range(..=index).next_back().map_or(0, |(at, _)| *at)
    }

    /// The newest state, to which the current entry is applied.
    fn present(&self) -> ModelState<'_> {
        let Model { applied: index, revision, compacted, ref tables, .. } = *self;
        ModelState { model: self, index, revision, compacted, tables }
    }

    /// All keys as of a revision.
    pub(crate) fn at(&self, revision: i64) -> Vec<KeyValue> {
        let newest =
            |states: &BTreeMap<i64, KeyValue>| newest_value(states.range(..=revision).next_back());
        self.states.values().filter_map(newest).collect()
    }

    pub(crate) fn get_at(&self, key: &[u8], revision: i64) -> Option<KeyValue> {
        newest_value(self.states.get(key)?.range(..=revision).next_back())
    }

    /// The `prev_kv` of an event. One that creates its key has none, even if the same transaction
    /// has deleted that key.
    pub(crate) fn previous_of(&self, kv: &KeyValue) -> Option<KeyValue> {
        self.get_at(&kv.key, kv.mod_revision - 1).filter(|_| kv.create_revision != kv.mod_revision)
    }

    /// For each key from this one on: its states by revision. Version 0 is a deletion.
    pub(crate) fn histories(&self, from: &str) -> impl Iterator<Item = &BTreeMap<i64, KeyValue>> {
        self.states.range(Bytes::copy_from_slice(from.as_bytes())..).map(|(_, states)| states)
    }

    /// The keys of a request's range as of a revision.
    pub(crate) fn in_range(&self, key: &[u8], end: &[u8], revision: i64) -> Vec<KeyValue> {
        if end.is_empty() {
            return self.get_at(key, revision).into_iter().collect();
        }

        let from = self.states.range(Bytes::copy_from_slice(key)..);
        from.take_while(|(name, _)| view::range_contains(key, end, name))
            .filter_map(|(_, states)| newest_value(states.range(..=revision).next_back()))
            .collect()
    }

    /// Applies the next committed entry, and records the state after it. For a client's request,
    /// also records the result that the client must get.
    pub(crate) fn apply_entry(&mut self, index: u64, entry: &Entry) {
        assert_eq!(index, self.applied + 1, "entries are applied without gaps");
        self.applied = index;
        self.tables.term = entry.term.0;

        let logged = match entry.kind {
            EntryKind::Normal => self.apply_command(&entry.data),
            _ => self.tables.change_members(&entry.data),
        };
        if let Some(logged) = logged {
            self.requests.insert(index, logged);
        }

        self.at_index.insert(index, (self.revision, self.compacted));
        self.record_tables();
    }

    /// Applies the data of a normal entry. Returns the client's request, if it is one.
    fn apply_command(&mut self, data: &Bytes) -> Option<LoggedRequest> {
        let (header, command) = Command::decode(data.clone()).ok()?;
        let request = self.apply_internal(command)?;

        let user = User { name: header.username, revision: header.auth_revision };
        let result = self.execute(&request, &user);
        Some(LoggedRequest { request, user: user.name, result })
    }

    /// Records the tables as of the current entry, if that has changed them.
    fn record_tables(&mut self) {
        if self.tables_at.values().next_back() == Some(&self.tables) {
            return;
        }

        self.tables_at.insert(self.applied, self.tables.clone());
        self.alarms = self.tables.alarms.clone();

        if self.users != self.tables.auth {
            self.users = self.tables.auth.clone();
            self.users_at.insert(self.applied, self.users.clone());
        }
    }

    /// Applies a command that only members propose. Any other is returned as a client's request.
    fn apply_internal(&mut self, command: Command) -> Option<Request> {
        match command {
            Command::Range(request) => return Some(Request::Range(request)),
            Command::Put(request) => return Some(Request::Put(request)),
            Command::DeleteRange(request) => return Some(Request::DeleteRange(request)),
            Command::Txn(request) => return Some(Request::Txn(request)),
            Command::Compaction(request) => return Some(Request::Compact(request)),
            Command::LeaseGrant(request) => return Some(Request::LeaseGrant(request)),
            Command::LeaseRevoke(request) => return Some(Request::LeaseRevoke(request)),
            Command::Alarm(request) => return Some(Request::Alarm(request)),
            Command::Auth(request) => return Some(client_request(request)),
            Command::DowngradeInfoSet(request) => {
                let action =
                    if request.enabled { DowngradeAction::Enable } else { DowngradeAction::Cancel };
                let request = pb::DowngradeRequest { action: action.into(), version: request.ver };
                return Some(Request::Downgrade(request));
            }
            Command::LeaseCheckpoint(request) => {
                for pb::LeaseCheckpoint { id, remaining_ttl: remaining } in request.checkpoints {
                    if let Some(lease) = self.present().lease(id) {
                        self.set_lease(id, Some(Lease { remaining, ..lease }));
                    }
                }
            }
            Command::ClusterVersionSet(request) => {
                self.version_at.insert(self.applied, request.ver.clone());
                if validation::minor_version(&request.ver) >= Some((3, 5)) {
                    self.tables.storage_version = Some(request.ver.clone());
                }
                self.tables.version = Some(request.ver);
            }
            Command::ClusterMemberAttrSet(request) => {
                let member = self.tables.members.get_mut(&request.member_id)?;
                let published = request.member_attributes?;
                member.name = published.name;
                member.client_ur_ls = published.client_urls;
            }
            Command::DowngradeVersionTest => {}
        }
        None
    }

    /// Checks alarms and permissions, applies a logged request, and returns its response.
    fn execute(&mut self, request: &Request, user: &User) -> Result<Response, Error> {
        self.tables.check_alarms(request)?;
        self.present().check_permissions(request, user)?;

        let present = self.present();
        let mut view = ModelView::of(self, present.revision, present.compacted);
        let response = match request {
            Request::Put(put) => Response::Put(view.put(put)?),
            Request::DeleteRange(delete) => Response::DeleteRange(view.delete(delete)),
            Request::Txn(txn) => Response::Txn(view.txn(txn)?),
            _ => {
                let response = self.execute_other(request, user)?;
                return Ok(self.present().with_header(response));
            }
        };

        self.commit(view.changes);
        Ok(self.present().with_header(response))
    }

    /// Applies a permitted request other than a put, a delete or a transaction.
    fn execute_other(&mut self, request: &Request, user: &User) -> Result<Response, Error> {
        match request {
            Request::Compact(compact) if compact.revision <= self.compacted => {
                return Err(Error::Compacted);
            }
            Request::Compact(compact) if compact.revision > self.revision => {
                return Err(Error::FutureRevision);
            }
            Request::Compact(compact) => self.compacted = compact.revision,
            Request::LeaseGrant(grant) => return self.grant(*grant).map(Response::LeaseGrant),
            Request::LeaseRevoke(revoke) => self.revoke(revoke.id)?,
            _ => {
                // A request for which the tables give no response is answered like a read.
                let Some(response) = self.tables.change(request)? else {
                    return self.present().read(request, user);
                };
                self.invalidate_tokens(request);
                return Ok(response);
            }
        }
        Ok(request.empty_response())
    }

    /// Records which tokens a successful request has invalidated.
    fn invalidate_tokens(&mut self, request: &Request) {
        let user = match request {
            Request::UserDelete(delete) => Some(delete.name.clone()),
            Request::UserChangePassword(change) => Some(change.name.clone()),
            // `self.users` is still the state before this entry. `None` stands for all users.
            Request::AuthDisable(_) if self.users.is_enabled => None,
            _ => return,
        };
        self.token_ends.push((self.applied, user));
    }

    /// Records a lease's state as of the current entry. `None` means that the lease has ended.
    fn set_lease(&mut self, id: i64, lease: Option<Lease>) {
        self.lease_states.entry(id).or_default().insert(self.applied, lease);
    }

    /// Creates a lease without keys or a checkpoint. ID 0 is invalid, because it means "no lease".
    fn grant(&mut self, request: pb::LeaseGrantRequest) -> Result<pb::LeaseGrantResponse, Error> {
        let pb::LeaseGrantRequest { id, ttl } = request;
        if id == 0 {
            return Err(Error::LeaseNotFound);
        }
        if ttl > TTL_MAX {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.leases.contains_key(&id) {
            return Err(Error::LeaseExists);
        }

        self.leases.insert(id, BTreeSet::new());
        self.set_lease(id, Some(Lease { ttl, remaining: 0 }));

        let life = LeaseLifetime { granted: self.applied, ended: None, is_again: false };
        self.lives.entry(id).and_modify(|life| life.is_again = true).or_insert(life);
        Ok(pb::LeaseGrantResponse { id, ttl, ..Default::default() })
    }

    /// Ends a lease, and deletes its keys in one revision.
    fn revoke(&mut self, id: i64) -> Result<(), Error> {
        let keys = self.leases.remove(&id).ok_or(Error::LeaseNotFound)?;
        self.set_lease(id, None);
        self.lives.entry(id).and_modify(|life| life.ended = Some(self.applied));

        let mod_revision = self.revision + 1;
        let tombstone = |key| KeyValue { key, mod_revision, ..Default::default() };
        self.commit(keys.into_iter().map(tombstone).collect());
        Ok(())
    }

    /// Records `changes`, if there are any, as the next revision, and moves their keys to their new
    /// leases. A change with version 0 is a deletion.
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

/// A client's form of a request in the log.
fn client_request(request: AuthRequest) -> Request {
    match request {
        AuthRequest::Enable(request) => Request::AuthEnable(request),
        AuthRequest::Disable(request) => Request::AuthDisable(request),
        AuthRequest::Status(request) => Request::AuthStatus(request),
        AuthRequest::Authenticate(pb::InternalAuthenticateRequest { name, password, .. }) => {
            Request::Authenticate(pb::AuthenticateRequest { name, password })
        }
        AuthRequest::UserAdd(request) => Request::UserAdd(request),
        AuthRequest::UserDelete(request) => Request::UserDelete(request),
        AuthRequest::UserGet(request) => Request::UserGet(request),
        AuthRequest::UserChangePassword(request) => Request::UserChangePassword(request),
        AuthRequest::UserGrantRole(request) => Request::UserGrantRole(request),
        AuthRequest::UserRevokeRole(request) => Request::UserRevokeRole(request),
        AuthRequest::UserList(request) => Request::UserList(request),
        AuthRequest::RoleList(request) => Request::RoleList(request),
        AuthRequest::RoleAdd(request) => Request::RoleAdd(request),
        AuthRequest::RoleDelete(request) => Request::RoleDelete(request),
        AuthRequest::RoleGet(request) => Request::RoleGet(request),
        AuthRequest::RoleGrantPermission(request) => Request::RoleGrantPermission(request),
        AuthRequest::RoleRevokePermission(request) => Request::RoleRevokePermission(request),
    }
}

/// The key-value pair of a state that was found, unless that state is a deletion (version 0).
fn newest_value(found: Option<(&i64, &KeyValue)>) -> Option<KeyValue> {
    found.map(|(_, kv)| kv).filter(|kv| kv.version > 0).cloned()
}
