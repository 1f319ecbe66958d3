//! Requests that operators and dashboards send: for state other than keys, and about the members
//! themselves.

use bytes::Bytes;
use norn_node::{AuthCall, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message;

use super::invalid_requests;

#[derive(Clone, Debug)]
pub enum InspectorRequest {
    Status,
    Leases,
    TimeToLive(i64),
    Members {
        linearizable: bool,
    },
    Alarms,
    AuthStatus,
    Users,
    User(String),
    Roles,
    Role(String),
    /// Hash of all data.
    Hash,
    Defragment,
    /// Snapshot: all data as a file.
    Export,
    /// Checks whether a downgrade is possible.
    Validate,
    /// Grants a lease whose ID the server chooses.
    Grant {
        ttl: i64,
    },
    /// A physical compaction: the response is sent only when the work is done.
    Compact {
        revision: i64,
    },
    /// Updates a member with the URLs that it already has.
    Update {
        id: u64,
        urls: Vec<String>,
    },
    Move {
        to: u64,
    },
    /// Renews a lease, perhaps just after it has expired.
    Renew(i64),
    /// Promotes a member that is already a voter, which must be rejected.
    Promote {
        id: u64,
    },
    /// An invalid request, as an index of [`blunders::all`](crate::workload::blunders::all).
    Blunder(usize),
}

impl InspectorRequest {
    /// Whether the request may get no response. A membership change can be lost in transit, and its
    /// client has a deadline, as in etcd.
    pub fn may_be_lost(&self) -> bool {
        let changes =
            [Method::MemberAdd, Method::MemberRemove, Method::MemberUpdate, Method::MemberPromote];
        changes.contains(&encode(self).0)
    }
}

pub fn encode(request: &InspectorRequest) -> (Method, Bytes) {
    let (method, body) = match request.clone() {
        InspectorRequest::Status => (Method::Status, pb::StatusRequest::default().encode_to_vec()),
        InspectorRequest::Leases => {
            (Method::LeaseLeases, pb::LeaseLeasesRequest::default().encode_to_vec())
        }
        InspectorRequest::TimeToLive(id) => {
            (Method::LeaseTimeToLive, pb::LeaseTimeToLiveRequest { id, keys: true }.encode_to_vec())
        }
        InspectorRequest::Members { linearizable } => {
            (Method::MemberList, pb::MemberListRequest { linearizable }.encode_to_vec())
        }
        InspectorRequest::Alarms => (Method::Alarm, pb::AlarmRequest::default().encode_to_vec()),
        InspectorRequest::AuthStatus => (Method::Auth(AuthCall::Status), Vec::new()),
        InspectorRequest::Users => (Method::Auth(AuthCall::UserList), Vec::new()),
        InspectorRequest::User(name) => {
            (Method::Auth(AuthCall::UserGet), pb::AuthUserGetRequest { name }.encode_to_vec())
        }
        InspectorRequest::Roles => (Method::Auth(AuthCall::RoleList), Vec::new()),
        InspectorRequest::Role(role) => {
            (Method::Auth(AuthCall::RoleGet), pb::AuthRoleGetRequest { role }.encode_to_vec())
        }
        InspectorRequest::Hash => (Method::Hash, Vec::new()),
        InspectorRequest::Defragment => (Method::Defragment, Vec::new()),
        InspectorRequest::Export => (Method::Export, Vec::new()),
        InspectorRequest::Validate => {
            let action = pb::downgrade_request::DowngradeAction::Validate.into();
            let r = pb::DowngradeRequest { action, version: "3.6.0".to_owned() };
            (Method::Downgrade, r.encode_to_vec())
        }
        InspectorRequest::Grant { ttl } => {
            (Method::LeaseGrant, pb::LeaseGrantRequest { id: 0, ttl }.encode_to_vec())
        }
        InspectorRequest::Compact { revision } => {
            (Method::Compact, pb::CompactionRequest { revision, physical: true }.encode_to_vec())
        }
        InspectorRequest::Update { id, urls } => {
            (Method::MemberUpdate, pb::MemberUpdateRequest { id, peer_ur_ls: urls }.encode_to_vec())
        }
        InspectorRequest::Renew(id) => {
            (Method::LeaseKeepAlive, pb::LeaseKeepAliveRequest { id }.encode_to_vec())
        }
        InspectorRequest::Promote { id } => {
            (Method::MemberPromote, pb::MemberPromoteRequest { id }.encode_to_vec())
        }
        InspectorRequest::Blunder(number) => {
            let (method, body, _) = &invalid_requests::all()[number];
            return (*method, body.clone());
        }
        InspectorRequest::Move { to } => {
            (Method::MoveLeader, pb::MoveLeaderRequest { target_id: to }.encode_to_vec())
        }
    };
    (method, body.into())
}
