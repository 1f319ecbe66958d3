//! The replicated state other than keys and leases, and the requests that change it.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use norn_node::Error;
use norn_proto::etcdserverpb as pb;
use norn_raft::{ConfChangeKind, codec};
use pb::alarm_request::AlarmAction;
use pb::downgrade_request::DowngradeAction;

use super::users::AuthModel;
use super::{LoggedRequest, validation};
use crate::workload::rpc::{Request, Response};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tables {
    /// Term of the last entry.
    pub term: u64,
    /// Active alarms, as (kind, member).
    pub alarms: BTreeSet<(i32, u64)>,
    pub auth: AuthModel,
    /// Hashes by user. Users without a password are missing.
    pub passwords: BTreeMap<String, Bytes>,
    /// Number of logins, each of which issues a token.
    pub logins: u64,
    pub members: BTreeMap<u64, pb::Member>,
    pub removed: BTreeSet<u64>,
    /// The cluster version, as `X.Y.0`.
    pub version: Option<String>,
    /// The last cluster version that was 3.5 or later. Older data has no storage version.
    pub storage_version: Option<String>,
    /// The target version of a downgrade in progress, as `X.Y.0`.
    pub downgrade: Option<String>,
}

impl Tables {
    /// Rejects a request that an active CORRUPT or NOSPACE alarm forbids. This check precedes all
    /// others of a logged request.
    pub(crate) fn check_alarms(&self, request: &Request) -> Result<(), Error> {
        use Request::{Compact, DeleteRange, LeaseGrant, LeaseRevoke, Put, Txn};
        let is_raised =
            |kind: pb::AlarmType| self.alarms.iter().any(|(raised, _)| *raised == kind as i32);

        match request {
            Put(_) | DeleteRange(_) | Txn(_) | Compact(_) | LeaseGrant(_) | LeaseRevoke(_)
                if is_raised(pb::AlarmType::Corrupt) =>
            {
                Err(Error::Corrupt)
            }
            _ if is_raised(pb::AlarmType::Nospace) && validation::needs_space(request) => {
                Err(Error::NoSpace)
            }
            _ => Ok(()),
        }
    }

    /// Applies a permitted request. Returns `None` if the caller must compute the response as for a
    /// read. That includes a login, which is only counted here.
    pub(super) fn change(&mut self, request: &Request) -> Result<Option<Response>, Error> {
        let hash = |text: &str| BASE64_STANDARD.decode(text).map_err(|_| Error::NoPasswordUser);
        let users = &self.auth.users;

        let mut password = None;
        match request {
            Request::Alarm(request) => return Ok(Some(self.change_alarms(*request))),
            Request::Authenticate(_) => self.logins += 1,
            Request::Downgrade(request) => {
                let is_enabled = request.action == DowngradeAction::Enable as i32;
                self.downgrade = is_enabled.then(|| request.version.clone());
                return Ok(Some(self.downgrade_response()));
            }
            Request::UserAdd(request) if request.options.unwrap_or_default().no_password => {}
            Request::UserAdd(request)
                if !request.name.is_empty() && !users.contains_key(&request.name) =>
            {
                password = Some((request.name.clone(), hash(&request.hashed_password)?.into()));
            }
            Request::UserChangePassword(request) if self.passwords.contains_key(&request.name) => {
                password = Some((request.name.clone(), hash(&request.hashed_password)?.into()));
            }
            _ => {}
        }

        let is_change = self.auth.change(request)?;
        if let Some((name, hash)) = password {
            self.passwords.insert(name, hash);
        }
        self.passwords.retain(|name, _| self.auth.users.contains_key(name));
        Ok(is_change.then(|| request.empty_response()))
    }

    /// Lists, raises or clears alarms, and responds with those affected. Alarm kind 0 lists all
    /// kinds, and cannot be raised.
    fn change_alarms(&mut self, request: pb::AlarmRequest) -> Response {
        let alarm = (request.alarm, request.member_id);
        let shown = match request.action() {
            AlarmAction::Get => {
                let is_wanted = |(kind, _): &(i32, u64)| [0, *kind].contains(&request.alarm);
                self.alarms.iter().copied().filter(is_wanted).collect()
            }
            AlarmAction::Activate if request.alarm != 0 => {
                self.alarms.insert(alarm);
                vec![alarm]
            }
            AlarmAction::Deactivate if self.alarms.remove(&alarm) => vec![alarm],
            _ => Vec::new(),
        };

        let alarms =
            shown.into_iter().map(|(alarm, member_id)| pb::AlarmMember { member_id, alarm });
        Response::Alarm(pb::AlarmResponse { header: None, alarms: alarms.collect() })
    }

    pub(crate) fn downgrade_response(&self) -> Response {
        let version = self.version.as_deref().and_then(|version| version.strip_suffix(".0"));
        let version = version.unwrap_or_default().to_owned();
        Response::Downgrade(pb::DowngradeResponse { header: None, version })
    }

    pub(crate) fn member_list(&self) -> pb::MemberListResponse {
        let members = self.members.values().cloned().collect();
        pb::MemberListResponse { header: Some(Default::default()), members }
    }

    /// Applies the entry of a membership change. Returns the client's request that the entry stands
    /// for, with its result, or `None` if the entry cannot be decoded.
    pub(super) fn change_members(&mut self, entry: &Bytes) -> Option<LoggedRequest> {
        let change = codec::decode_conf_change(entry.clone()).ok()?;
        let json: serde_json::Value = serde_json::from_slice(&change.context).unwrap_or_default();
        let urls = |name| serde_json::from_value(json[name].clone()).unwrap_or_default();
        let member = pb::Member {
            id: change.node_id.0,
            name: json["name"].as_str().unwrap_or_default().to_owned(),
            peer_ur_ls: urls("peerURLs"),
            client_ur_ls: urls("clientURLs"),
            is_learner: change.kind == ConfChangeKind::AddLearnerNode,
        };

        let pb::Member { id, peer_ur_ls, is_learner, .. } = member.clone();
        let request = match change.kind {
            ConfChangeKind::RemoveNode => Request::MemberRemove(pb::MemberRemoveRequest { id }),
            ConfChangeKind::UpdateNode => {
                Request::MemberUpdate(pb::MemberUpdateRequest { id, peer_ur_ls })
            }
            _ if json["isPromote"] == true => {
                Request::MemberPromote(pb::MemberPromoteRequest { id })
            }
            _ => Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls, is_learner }),
        };

        // etcd's entries lack the limit, so etcd's default of 1 applies.
        let learners_max = json["maxLearners"].as_u64().unwrap_or(1);
        let result = self.change_member(&request, member, learners_max);
        Some(LoggedRequest { request, user: String::new(), result })
    }

    /// Adds, removes, updates or promotes the member `new.id`, or returns the error that forbids
    /// it.
    fn change_member(
        &mut self,
        request: &Request,
        new: pb::Member,
        learners_max: u64,
    ) -> Result<Response, Error> {
        let others: Vec<_> = self.members.values().filter(|other| other.id != new.id).collect();
        let is_url_taken = others
            .iter()
            .flat_map(|other| &other.peer_ur_ls)
            .any(|url| new.peer_ur_ls.contains(url));
        let learners = others.iter().filter(|other| other.is_learner).count();
        let is_last_voter = learners == others.len();

        match (request, self.members.get_mut(&new.id)) {
            _ if self.removed.contains(&new.id) => return Err(Error::MemberNotFound),
            (Request::MemberAdd(_), Some(_)) => return Err(Error::MemberExists),
            (Request::MemberAdd(_), None) if is_url_taken => return Err(Error::PeerUrlExists),
            (Request::MemberAdd(_), None) if new.is_learner && learners as u64 >= learners_max => {
                return Err(Error::TooManyLearners);
            }
            (Request::MemberAdd(_), None) => {
                self.members.insert(new.id, new.clone());

                let pb::MemberListResponse { header, members } = self.member_list();
                let response = pb::MemberAddResponse { header, member: Some(new), members };
                return Ok(Response::MemberAdd(response));
            }
            (_, None) => return Err(Error::MemberNotFound),
            (Request::MemberRemove(_), _) if is_last_voter => {
                return Err(Error::MemberNotEnoughStarted);
            }
            (Request::MemberRemove(_), _) => {
                self.members.remove(&new.id);
                self.removed.insert(new.id);
                return Ok(Response::MemberRemove(self.member_list()));
            }
            (Request::MemberUpdate(_), _) if is_url_taken => return Err(Error::PeerUrlExists),
            (Request::MemberUpdate(_), Some(member)) => {
                member.peer_ur_ls = new.peer_ur_ls;
                return Ok(Response::MemberUpdate(self.member_list()));
            }
            // Only a promotion gets this far.
            (_, Some(member)) if member.is_learner => member.is_learner = false,
            _ => return Err(Error::MemberNotLearner),
        }

        Ok(Response::MemberPromote(self.member_list()))
    }
}
