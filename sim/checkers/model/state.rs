//! The state as of one entry: the users' permissions, and the responses to reads.

use std::collections::BTreeSet;

use bytes::Bytes;
use norn_node::Error;
use norn_proto::authpb::{Permission, permission};
use norn_proto::etcdserverpb as pb;

use super::tables::Tables;
use super::users::{self, Access, ROOT, RequiredPermission};
use super::validation::{minor_version, require};
use super::view::ModelView;
use super::{Lease, Model};
use crate::workload::rpc::{Request, Response};

pub(crate) struct ModelState<'a> {
    pub model: &'a Model,
    pub index: u64,
    pub revision: i64,
    pub compacted: i64,
    pub tables: &'a Tables,
}

/// An authenticated user, and the auth revision at which that happened. The default is anonymous.
#[derive(Clone, Debug, Default)]
pub(crate) struct User {
    pub name: String,
    pub revision: u64,
}

impl ModelState<'_> {
    pub(crate) fn lease(&self, id: i64) -> Option<Lease> {
        *self.model.lease_states.get(&id)?.range(..=self.index).next_back()?.1
    }

    pub(crate) fn leases(&self) -> impl Iterator<Item = (i64, Lease)> {
        self.model.lease_states.keys().filter_map(|id| Some((*id, self.lease(*id)?)))
    }

    /// The keys attached to a lease. The model lists them only for its newest state, so older
    /// states search all keys.
    pub(crate) fn keys_of(&self, lease: i64) -> BTreeSet<Bytes> {
        match self.lease(lease) {
            None => BTreeSet::new(),
            Some(_) if self.index == self.model.applied => self.model.leases[&lease].clone(),
            Some(_) => {
                let all = self.model.at(self.revision).into_iter();
                all.filter(|kv| kv.lease == lease).map(|kv| kv.key).collect()
            }
        }
    }

    /// Sets the revision, which is the only field of a header that the state decides.
    pub(crate) fn with_header(&self, mut response: Response) -> Response {
        let has_header = !matches!(
            response,
            Response::Defragment(_) | Response::MoveLeader(_) | Response::Snapshot(_)
        );

        if has_header {
            let header = pb::ResponseHeader { revision: self.revision, ..Default::default() };
            response.header_mut().get_or_insert(header);
        }
        response
    }

    /// Checks the permissions that a member requires when it receives a request.
    pub(crate) fn admit(&self, request: &Request, user: &User) -> Result<(), Error> {
        use Request::*;
        let auth = &self.tables.auth;
        match request {
            Compact(_) | Defragment(_) | Hash(_) | HashKv(_) | Snapshot(_) | MoveLeader(_)
            | Downgrade(_) => auth.check_root(&user.name),
            // Action 0 only lists the alarms.
            Alarm(request) if request.action != 0 => auth.check_root(&user.name),
            _ if request.is_membership_change() => auth.check_root(&user.name),
            LeaseGrant(_) | LeaseRevoke(_) | LeaseLeases(_) | MemberList(_) | Alarm(_)
            | Status(_) => require(!auth.is_enabled || !user.name.is_empty(), Error::UserEmpty),
            LeaseKeepAlive(_) | LeaseTimeToLive(_) => {
                require(!auth.is_enabled || !user.name.is_empty(), Error::UserEmpty)?;
                self.check_permissions(request, user)
            }
            _ => Ok(()),
        }
    }

    /// Checks the permissions that a request needs in the state that it is served from.
    pub(crate) fn check_permissions(&self, request: &Request, user: &User) -> Result<(), Error> {
        use Request::*;
        let auth = &self.tables.auth;
        if !auth.is_enabled {
            return Ok(());
        }

        let of_lease = |access: Access, id: i64| {
            let keys = if auth.is_root(&user.name) { BTreeSet::new() } else { self.keys_of(id) };
            keys.into_iter().map(move |key| (access, key, Bytes::new()))
        };
        let has_role =
            |role: &str| auth.users.get(&user.name).is_some_and(|roles| roles.contains(role));

        let needs: Vec<RequiredPermission> = match request {
            Range(request) | RangeStream(request) => vec![users::needed_for_range(request)],
            Watch(request) if request.key.is_empty() => {
                vec![(Access::Read, "\0".into(), request.range_end.clone())]
            }
            Watch(request) => vec![(Access::Read, request.key.clone(), request.range_end.clone())],
            Put(request) => users::needed_for_put(request, &self.keys_of(request.lease)),
            DeleteRange(request) => users::needed_for_delete(request),
            // Using the newest leases is correct: only puts need them, and a transaction that puts
            // is always served from the newest state.
            Txn(request) => users::needed_for_txn(request, &self.model.leases),
            LeaseRevoke(request) => of_lease(Access::Write, request.id).collect(),
            LeaseKeepAlive(request) => of_lease(Access::Write, request.id).collect(),
            LeaseTimeToLive(request) if request.keys => {
                of_lease(Access::Read, request.id).collect()
            }
            LeaseLeases(_) => {
                self.leases().flat_map(|(id, _)| of_lease(Access::Read, id)).collect()
            }
            UserGet(request) if request.name == user.name => return Ok(()),
            RoleGet(request) if has_role(&request.role) => return Ok(()),
            AuthStatus(_) | Authenticate(_) => return Ok(()),
            _ if matches!(request.method(), norn_node::Method::Auth(_)) => {
                return auth.check_root(&user.name);
            }
            _ => return Ok(()),
        };

        for need in &needs {
            // An anonymous caller has auth revision 0.
            require(user.revision > 0, Error::UserEmpty)?;
            require(user.revision >= auth.revision, Error::AuthOldRevision)?;
            require(auth.is_permitted(&user.name, need), Error::PermissionDenied)?;
        }
        Ok(())
    }

    /// The response to a request that changes nothing. Fields that the state does not decide are
    /// left empty.
    pub(crate) fn read(&self, request: &Request, user: &User) -> Result<Response, Error> {
        // The permissions of these two calls are checked on arrival, by `admit`.
        if !matches!(request, Request::LeaseKeepAlive(_) | Request::LeaseTimeToLive(_)) {
            self.check_permissions(request, user)?;
        }

        let mut view = ModelView::of(self.model, self.revision, self.compacted);
        let tables = self.tables;
        let is_voter = |id: u64| tables.members.get(&id).is_some_and(|member| !member.is_learner);

        let response = match request {
            Request::Range(request) => Response::Range(view.checked_range(request)?),
            Request::RangeStream(request) => Response::RangeStream(view.checked_range(request)?),
            Request::Txn(request) => Response::Txn(view.txn(request)?),
            Request::Watch(request) => Response::Watch(pb::WatchResponse {
                watch_id: request.watch_id,
                created: true,
                ..Default::default()
            }),
            Request::LeaseKeepAlive(request) => {
                let ttl = self.lease(request.id).map_or(0, |lease| lease.ttl.max(1));
                Response::LeaseKeepAlive(pb::LeaseKeepAliveResponse {
                    header: None,
                    id: request.id,
                    ttl,
                })
            }
            Request::LeaseTimeToLive(request) => {
                Response::LeaseTimeToLive(self.time_to_live(request))
            }
            Request::LeaseLeases(_) => {
                let leases = self.leases().map(|(id, _)| pb::LeaseStatus { id }).collect();
                Response::LeaseLeases(pb::LeaseLeasesResponse { header: None, leases })
            }
            Request::MemberList(_) => Response::MemberList(tables.member_list()),
            Request::Status(_) => Response::Status(self.status()),
            Request::HashKv(request) => {
                let range = pb::RangeRequest { revision: request.revision, ..Default::default() };
                view.checked_range(&range)?;

                let hash_revision =
                    if request.revision == 0 { self.revision } else { request.revision };
                Response::HashKv(pb::HashKvResponse {
                    header: None,
                    hash: 0,
                    compact_revision: self.compacted,
                    hash_revision,
                })
            }
            Request::MoveLeader(request) if !is_voter(request.target_id) => {
                return Err(Error::BadLeaderTransferee);
            }
            Request::Downgrade(request) => {
                self.check_downgrade(&request.version)?;
                tables.downgrade_response()
            }
            _ => self.read_users(request)?,
        };

        Ok(self.with_header(response))
    }

    fn time_to_live(&self, request: &pb::LeaseTimeToLiveRequest) -> pb::LeaseTimeToLiveResponse {
        let id = request.id;

        // An unknown lease has TTL -1. That of a live lease depends on the time, and is left at 0.
        let (ttl, granted_ttl) = self.lease(id).map_or((-1, 0), |lease| (0, lease.ttl.max(1)));
        let keys = self.keys_of(id).into_iter().filter(|_| request.keys).collect();

        pb::LeaseTimeToLiveResponse { header: None, id, ttl, granted_ttl, keys }
    }

    /// Requires that `target` is the minor version before the cluster's, and that no downgrade is
    /// in progress.
    fn check_downgrade(&self, target: &str) -> Result<(), Error> {
        let version = self.tables.version.as_deref().and_then(minor_version);
        let (major, minor) = version.ok_or(Error::ClusterVersionUnavailable)?;

        let is_previous_minor = minor > 0 && minor_version(target) == Some((major, minor - 1));
        require(is_previous_minor, Error::InvalidDowngradeTargetVersion)?;
        require(self.tables.downgrade.is_none(), Error::DowngradeInProcess)
    }

    /// The response to a login, or to a read of the auth state. Other requests get an empty
    /// response.
    fn read_users(&self, request: &Request) -> Result<Response, Error> {
        let auth = &self.tables.auth;
        let header = None;

        Ok(match request {
            Request::AuthStatus(_) => {
                let enabled = auth.is_enabled;
                let auth_revision = auth.revision;
                Response::AuthStatus(pb::AuthStatusResponse { header, enabled, auth_revision })
            }
            Request::Authenticate(login) => {
                require(auth.is_enabled, Error::NotEnabledAuth)?;
                require(self.tables.passwords.contains_key(&login.name), Error::AuthFailed)?;
                request.empty_response()
            }
            Request::UserGet(get) => {
                let roles = auth.users.get(&get.name).ok_or(Error::UserNotFound)?;
                Response::UserGet(pb::AuthUserGetResponse {
                    header,
                    roles: roles.iter().cloned().collect(),
                })
            }
            Request::UserList(_) => Response::UserList(pb::AuthUserListResponse {
                header,
                users: auth.users.keys().cloned().collect(),
            }),
            Request::RoleList(_) => Response::RoleList(pb::AuthRoleListResponse {
                header,
                roles: auth.roles.keys().cloned().collect(),
            }),
            Request::RoleGet(get) => {
                let mut perm = auth.roles.get(&get.role).ok_or(Error::RoleNotFound)?.clone();
                if get.role == ROOT {
                    let perm_type = permission::Type::Readwrite.into();
                    perm =
                        vec![Permission { perm_type, key: Bytes::new(), range_end: "\0".into() }];
                }
                Response::RoleGet(pb::AuthRoleGetResponse { header, perm })
            }
            _ => request.empty_response(),
        })
    }

    /// The fields of a status response that follow from the log. The others have their defaults.
    fn status(&self) -> pb::StatusResponse {
        let Tables { term, alarms, downgrade, .. } = self.tables;
        let describe = |(kind, member): &(i32, u64)| {
            let kind = pb::AlarmType::try_from(*kind).unwrap_or_default().as_str_name();
            format!("memberID:{member} alarm:{kind}").replace("memberID:0 ", "")
        };
        let target_version = downgrade.clone().unwrap_or_default();

        pb::StatusResponse {
            version: norn_node::SERVER_VERSION.to_owned(),
            raft_term: *term,
            raft_applied_index: self.index,
            errors: alarms.iter().map(describe).collect::<BTreeSet<_>>().into_iter().collect(),
            storage_version: self.tables.storage_version.clone().unwrap_or_default(),
            downgrade_info: Some(pb::DowngradeInfo {
                enabled: downgrade.is_some(),
                target_version,
            }),
            ..Default::default()
        }
    }
}
