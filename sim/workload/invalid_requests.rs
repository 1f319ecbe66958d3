//! Requests that are invalid in every state, each with the error that must be returned.

use std::sync::LazyLock;

use bytes::Bytes;
use norn_node::{AuthCall, Error, Method};
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;
use prost::Message;

/// ID of a member that the cluster does not have. `UNKNOWN_USER` is a user that does not exist.
const UNKNOWN_MEMBER: u64 = 0xbad;
const UNKNOWN_USER: &str = "nobody";
/// ID of a lease that no client uses.
const UNKNOWN_LEASE: i64 = 0x7bad_0000_0000;
/// One more operation than a transaction may have.
const TOO_MANY_OPS: usize = 129;
/// Length of a value that makes a request too large.
const OVERSIZED_VALUE_BYTES: usize = 1_600_000;

/// Whether an error is caused by the state of the cluster. Any request may get such an error.
pub fn is_caused_by_cluster_state(error: &Error) -> bool {
    matches!(
        error,
        Error::NoLeader
            | Error::NotLeader
            | Error::LeaderChanged
            | Error::TooManyRequests
            | Error::ProposalDropped
            | Error::Timeout
            | Error::TimeoutDueToLeaderFail
            | Error::TimeoutDueToConnectionLost
            | Error::TimeoutWaitAppliedIndex
            | Error::DeadlineExceeded
            | Error::Stopped
            | Error::Storage(_)
            | Error::Unhealthy
            | Error::ClusterVersionUnavailable
            | Error::Corrupt
            | Error::NoSpace
            | Error::NotSupportedForLearner
            | Error::NotPrimaryLessor
            | Error::MemberNotEnoughStarted
            | Error::TooManyLearners
            | Error::PermissionDenied
            | Error::UserEmpty
            | Error::AuthOldRevision
            | Error::InvalidAuthToken
    )
}

/// All invalid requests: method, request, and the only correct error.
pub fn all() -> &'static [(Method, Bytes, Error)] {
    static ALL: LazyLock<Vec<(Method, Bytes, Error)>> = LazyLock::new(build);
    &ALL
}

fn build() -> Vec<(Method, Bytes, Error)> {
    let (key, value) = (Bytes::from_static(b"blunder"), Bytes::from_static(b"x"));
    let range = pb::RangeRequest { key: key.clone(), ..Default::default() };
    let put = pb::PutRequest { key: key.clone(), ..Default::default() };
    let puts = |count: usize| pb::TxnRequest {
        success: (0..count)
            .map(|_| pb::RequestOp { request: Some(Request::RequestPut(put.clone())) })
            .collect(),
        ..Default::default()
    };
    let inside = |request: Request| pb::TxnRequest {
        failure: vec![pb::RequestOp { request: Some(request) }],
        ..Default::default()
    };
    let url = |url: &str| vec![url.to_owned()];
    let add = |urls: Vec<String>| pb::MemberAddRequest { peer_ur_ls: urls, is_learner: true };
    let name = || UNKNOWN_USER.to_owned();
    let auth = Method::Auth;
    let mut all = vec![
        (Method::Range, encode(&pb::RangeRequest::default()), Error::EmptyKey),
        (
            Method::Range,
            encode(&pb::RangeRequest { sort_order: 9, ..range.clone() }),
            Error::InvalidSortOption,
        ),
        (
            Method::Range,
            encode(&pb::RangeRequest { sort_target: 9, ..range }),
            Error::InvalidSortOption,
        ),
        (Method::Put, encode(&pb::PutRequest::default()), Error::EmptyKey),
        (
            Method::Put,
            encode(&pb::PutRequest { value, ignore_value: true, ..put.clone() }),
            Error::ValueProvided,
        ),
        (
            Method::Put,
            encode(&pb::PutRequest { lease: UNKNOWN_LEASE, ignore_lease: true, ..put.clone() }),
            Error::LeaseProvided,
        ),
        (
            Method::Put,
            encode(&pb::PutRequest { ignore_value: true, ..put.clone() }),
            Error::KeyNotFound,
        ),
        (
            Method::Put,
            encode(&pb::PutRequest { lease: UNKNOWN_LEASE, ..put.clone() }),
            Error::LeaseNotFound,
        ),
        (Method::DeleteRange, encode(&pb::DeleteRangeRequest::default()), Error::EmptyKey),
        (Method::Txn, encode(&puts(2)), Error::DuplicateKey),
        (Method::Txn, encode(&puts(TOO_MANY_OPS)), Error::TooManyOps),
        (Method::Txn, encode(&inside(Request::RequestPut(Default::default()))), Error::EmptyKey),
        (Method::Txn, encode(&inside(Request::RequestTxn(puts(2)))), Error::DuplicateKey),
        (
            Method::Txn,
            encode(&pb::TxnRequest { compare: vec![Default::default()], ..Default::default() }),
            Error::EmptyKey,
        ),
        (
            Method::Compact,
            encode(&pb::CompactionRequest { revision: i64::MAX, physical: false }),
            Error::FutureRevision,
        ),
        (
            Method::LeaseGrant,
            encode(&pb::LeaseGrantRequest { id: UNKNOWN_LEASE, ttl: i64::MAX }),
            Error::LeaseTtlTooLarge,
        ),
        (
            Method::LeaseRevoke,
            encode(&pb::LeaseRevokeRequest { id: UNKNOWN_LEASE }),
            Error::LeaseNotFound,
        ),
        (Method::MemberAdd, encode(&add(url("n1:2380"))), Error::MemberBadUrls),
        (Method::MemberAdd, encode(&add(vec![])), Error::MemberBadUrls),
        (
            Method::MemberRemove,
            encode(&pb::MemberRemoveRequest { id: UNKNOWN_MEMBER }),
            Error::MemberNotFound,
        ),
        (
            Method::MemberPromote,
            encode(&pb::MemberPromoteRequest { id: UNKNOWN_MEMBER }),
            Error::MemberNotFound,
        ),
        (
            Method::MemberUpdate,
            encode(&pb::MemberUpdateRequest { id: UNKNOWN_MEMBER, peer_ur_ls: url("http://x:1") }),
            Error::MemberNotFound,
        ),
        (
            Method::MoveLeader,
            encode(&pb::MoveLeaderRequest { target_id: UNKNOWN_MEMBER }),
            Error::BadLeaderTransferee,
        ),
        (
            Method::Alarm,
            encode(&pb::AlarmRequest { action: 9, ..Default::default() }),
            Error::UnknownMethod,
        ),
    ];
    let downgrade = |version: &str| {
        let action = pb::downgrade_request::DowngradeAction::Validate.into();
        encode(&pb::DowngradeRequest { action, version: version.to_owned() })
    };
    all.push((Method::Downgrade, downgrade("three"), Error::WrongDowngradeVersionFormat));
    all.push((Method::Downgrade, downgrade("2.1"), Error::InvalidDowngradeTargetVersion));
    all.extend([
        (auth(AuthCall::UserAdd), Bytes::new(), Error::UserEmpty),
        (
            auth(AuthCall::UserDelete),
            encode(&pb::AuthUserDeleteRequest { name: name() }),
            Error::UserNotFound,
        ),
        (
            auth(AuthCall::UserGet),
            encode(&pb::AuthUserGetRequest { name: name() }),
            Error::UserNotFound,
        ),
        (
            auth(AuthCall::UserGrantRole),
            encode(&pb::AuthUserGrantRoleRequest { user: name(), role: name() }),
            Error::UserNotFound,
        ),
        (
            auth(AuthCall::UserRevokeRole),
            encode(&pb::AuthUserRevokeRoleRequest { name: name(), role: name() }),
            Error::UserNotFound,
        ),
        (auth(AuthCall::RoleAdd), Bytes::new(), Error::RoleEmpty),
        (
            auth(AuthCall::RoleDelete),
            encode(&pb::AuthRoleDeleteRequest { role: name() }),
            Error::RoleNotFound,
        ),
        (
            auth(AuthCall::RoleGet),
            encode(&pb::AuthRoleGetRequest { role: name() }),
            Error::RoleNotFound,
        ),
        (
            auth(AuthCall::RoleGrantPermission),
            encode(&pb::AuthRoleGrantPermissionRequest { name: name(), perm: None }),
            Error::PermissionNotGiven,
        ),
        (
            auth(AuthCall::RoleRevokePermission),
            encode(&pb::AuthRoleRevokePermissionRequest {
                role: name(),
                key,
                ..Default::default()
            }),
            Error::RoleNotFound,
        ),
    ]);
    let long = Bytes::from(vec![b'x'; OVERSIZED_VALUE_BYTES]);
    let put = pb::PutRequest { value: long, ..put };
    all.push((Method::Put, encode(&put), Error::RequestTooLarge));
    // This request comes last because it is only invalid in a cluster without users. Runs with
    // users skip it.
    all.push((auth(AuthCall::Enable), Bytes::new(), Error::RootUserNotExist));
    all
}

fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}
