//! The state as of one entry: who may do what there, and what reads return.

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

    /// Sets the revision, which is all that the state decides of a header.
    pub(crate) fn with_header(&self, mut response: Response) -> Response {
        let header = pb::ResponseHeader { revision: self.revision, ..Default::default() };
        if !matches!(
            response,
            Response::Defragment(_) | Response::MoveLeader(_) | Response::Snapshot(_)
        ) {
            response.header_mut().get_or_insert(header);
        }
        response
    }

    /// Checks what the member that receives a request demands of its user.
    pub(crate) fn admit(&self, request: &Request, user: &User) -> Result<(), Error> {
        use Request::*;
        let auth = &self.tables.auth;
        match request {
            Compact(_) | Defragment(_) | Hash(_) | HashKv(_) | Snapshot(_) | MoveLeader(_)
            | Downgrade(_) => auth.check_root(&user.name),
            Alarm(r) if r.action != 0 => auth.check_root(&user.name),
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

    /// Checks what a request demands of its user in the state that it is served from.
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
        let needs: Vec<RequiredPermission> = match request {
            Range(r) | RangeStream(r) => vec![users::needed_for_range(r)],
            Watch(r) if r.key.is_empty() => vec![(Access::Read, "\0".into(), r.range_end.clone())],
            Watch(r) => vec![(Access::Read, r.key.clone(), r.range_end.clone())],
            Put(r) => users::needed_for_put(r, &self.keys_of(r.lease)),
            DeleteRange(r) => users::needed_for_delete(r),
            // A transaction that puts is only ever served from the newest state.
            Txn(r) => users::needed_for_txn(r, &self.model.leases),
            LeaseRevoke(r) => of_lease(Access::Write, r.id).collect(),
            LeaseKeepAlive(r) => of_lease(Access::Write, r.id).collect(),
            LeaseTimeToLive(r) if r.keys => of_lease(Access::Read, r.id).collect(),
            LeaseLeases(_) => {
                self.leases().flat_map(|(id, _)| of_lease(Access::Read, id)).collect()
            }
            UserGet(r) if r.name == user.name => return Ok(()),
            RoleGet(r) if auth.users.get(&user.name).is_some_and(|it| it.contains(&r.role)) => {
                return Ok(());
            }
            AuthStatus(_) | Authenticate(_) => return Ok(()),
            _ if matches!(request.method(), norn_node::Method::Auth(_)) => {
                return auth.check_root(&user.name);
            }
            _ => return Ok(()),
        };
        needs.iter().try_for_each(|need| {
            require(user.revision > 0, Error::UserEmpty)?;
            require(user.revision >= auth.revision, Error::AuthOldRevision)?;
            require(auth.is_permitted(&user.name, need), Error::PermissionDenied)
        })
    }

    /// The response to a request that changes nothing. Fields that the state does not decide are
    /// left empty.
    pub(crate) fn read(&self, request: &Request, user: &User) -> Result<Response, Error> {
        if !matches!(request, Request::LeaseKeepAlive(_) | Request::LeaseTimeToLive(_)) {
            self.check_permissions(request, user)?;
        }
        let mut view = ModelView::of(self.model, self.revision, self.compacted);
        let tables = self.tables;
        Ok(self.with_header(match request {
            Request::Range(r) => Response::Range(view.checked_range(r)?),
            Request::RangeStream(r) => Response::RangeStream(view.checked_range(r)?),
            Request::Txn(r) => Response::Txn(view.txn(r)?),
            Request::Watch(r) => Response::Watch(pb::WatchResponse {
                watch_id: r.watch_id,
                created: true,
                ..Default::default()
            }),
            Request::LeaseKeepAlive(r) => {
                let ttl = self.lease(r.id).map_or(0, |lease| lease.ttl.max(1));
                Response::LeaseKeepAlive(pb::LeaseKeepAliveResponse { header: None, id: r.id, ttl })
            }
            Request::LeaseTimeToLive(r) => {
                let (ttl, granted_ttl) = self.lease(r.id).map_or((-1, 0), |it| (0, it.ttl.max(1)));
                let keys = self.keys_of(r.id).into_iter().filter(|_| r.keys).collect();
                Response::LeaseTimeToLive(pb::LeaseTimeToLiveResponse {
                    header: None,
                    id: r.id,
                    ttl,
                    granted_ttl,
                    keys,
                })
            }
            Request::LeaseLeases(_) => {
                let leases = self.leases().map(|(id, _)| pb::LeaseStatus { id }).collect();
                Response::LeaseLeases(pb::LeaseLeasesResponse { header: None, leases })
            }
            Request::MemberList(_) => Response::MemberList(tables.member_list()),
            Request::Status(_) => Response::Status(self.status()),
            Request::HashKv(r) => {
                view.checked_range(&pb::RangeRequest {
                    revision: r.revision,
                    ..Default::default()
                })?;
                let hash_revision = if r.revision == 0 { self.revision } else { r.revision };
                let compact_revision = self.compacted;
                Response::HashKv(pb::HashKvResponse {
                    header: None,
                    hash: 0,
                    compact_revision,
                    hash_revision,
                })
            }
            Request::MoveLeader(r)
                if tables.members.get(&r.target_id).is_none_or(|it| it.is_learner) =>
            {
                return Err(Error::BadLeaderTransferee);
            }
            Request::Downgrade(r) => {
                let version = tables.version.as_deref().and_then(minor_version);
                let (major, minor) = version.ok_or(Error::ClusterVersionUnavailable)?;
                require(
                    minor > 0 && minor_version(&r.version) == Some((major, minor - 1)),
                    Error::InvalidDowngradeTargetVersion,
                )?;
                require(tables.downgrade.is_none(), Error::DowngradeInProcess)?;
                tables.downgrade_response()
            }
            _ => self.read_users(request)?,
        }))
    }

    fn read_users(&self, request: &Request) -> Result<Response, Error> {
        let auth = &self.tables.auth;
        let header = None;
        Ok(match request {
            Request::AuthStatus(_) => {
                let enabled = auth.is_enabled;
                let auth_revision = auth.revision;
                Response::AuthStatus(pb::AuthStatusResponse { header, enabled, auth_revision })
            }
            Request::Authenticate(r) => {
                require(auth.is_enabled, Error::NotEnabledAuth)?;
                require(self.tables.passwords.contains_key(&r.name), Error::AuthFailed)?;
                request.empty_response()
            }
            Request::UserGet(r) => {
                let roles = auth.users.get(&r.name).ok_or(Error::UserNotFound)?;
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
            Request::RoleGet(r) => {
                let mut perm = auth.roles.get(&r.role).ok_or(Error::RoleNotFound)?.clone();
                if r.role == ROOT {
                    let perm_type = permission::Type::Readwrite.into();
                    perm =
                        vec![Permission { perm_type, key: Bytes::new(), range_end: "\0".into() }];
                }
                Response::RoleGet(pb::AuthRoleGetResponse { header, perm })
            }
            _ => request.empty_response(),
        })
    }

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
