//! The statuses that a member or a proxy may respond with, and what each means for a client.

use norn_client::EtcdError::{self, *};

/// What a client may conclude from a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// No member has looked at the request.
    NotSent,
    Rejected,
    /// The request may have been applied.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ErrorStatus {
    pub code: u8,
    pub text: &'static str,
    pub effect: Effect,
    pub known_as: Option<EtcdError>,
}

pub(super) const UNAVAILABLE: u8 = 14;

const fn rejected(code: u8, text: &'static str, known_as: Option<EtcdError>) -> ErrorStatus {
    ErrorStatus { code, text, effect: Effect::Rejected, known_as }
}

pub(super) const fn unknown(code: u8, text: &'static str) -> ErrorStatus {
    ErrorStatus { code, text, effect: Effect::Unknown, known_as: None }
}

pub(super) const NO_LEADER: ErrorStatus = rejected(14, "etcdserver: no leader", Some(NoLeader));
pub(super) const EXPIRED_TOKEN: ErrorStatus =
    rejected(16, "etcdserver: invalid auth token", Some(InvalidAuthToken));
pub(super) const DENIED: ErrorStatus =
    rejected(7, "etcdserver: permission denied", Some(PermissionDenied));

/// Those after which some calls are retried.
pub(super) const RETRYABLE: [ErrorStatus; 12] = [
    NO_LEADER,
    rejected(14, "etcdserver: rpc not supported for learner", Some(NotSupportedForLearner)),
    rejected(9, "etcdserver: rpc not supported for learner", Some(NotSupportedForLearner)),
    unknown(14, "etcdserver: request timed out"),
    unknown(4, "context deadline exceeded"),
    unknown(1, "context canceled"),
    EXPIRED_TOKEN,
    rejected(3, "etcdserver: user name is empty", Some(UserEmpty)),
    rejected(3, "etcdserver: revision of auth store is old", Some(AuthOldRevision)),
    rejected(2, "auth: invalid auth token", Some(InvalidAuthToken)),
    rejected(2, "auth: user name is empty", Some(UserEmpty)),
    rejected(2, "auth: revision in header is old", Some(AuthOldRevision)),
];

pub(super) const FINAL: [ErrorStatus; 14] = [
    unknown(2, "100% ünknown\n"),
    unknown(10, "aborted"),
    unknown(13, "internal"),
    unknown(15, "etcdserver: corrupt cluster"),
    unknown(8, "grpc: trying to send message larger than max (9 vs. 8)"),
    ErrorStatus {
        known_as: Some(NoSpace),
        ..unknown(8, "etcdserver: mvcc: database space exceeded")
    },
    rejected(8, "etcdserver: too many requests", Some(TooManyRequests)),
    rejected(3, "a key named trying to send message larger than max", None),
    rejected(5, "etcdserver: requested lease not found", Some(LeaseNotFound)),
    rejected(11, "etcdserver: mvcc: required revision has been compacted", Some(Compacted)),
    rejected(9, "etcdserver: role name already exists", Some(RoleAlreadyExists)),
    rejected(12, "unknown method", None),
    DENIED,
    rejected(2, "auth: permission denied", Some(PermissionDenied)),
];

/// HTTP statuses of a proxy, and the gRPC statuses that they map to.
pub(super) const HTTP: [(u16, ErrorStatus); 7] = [
    (400, unknown(13, "")),
    (401, rejected(16, "", None)),
    (403, rejected(7, "", None)),
    (404, rejected(12, "", None)),
    (418, unknown(2, "")),
    (429, unknown(14, "")),
    (503, unknown(14, "")),
];

impl ErrorStatus {
    pub fn is_token_rejection(&self) -> bool {
        matches!(self.known_as, Some(InvalidAuthToken | UserEmpty | AuthOldRevision))
    }
}
