//! The statuses that a member or a proxy may respond with, and what each means for a client.

use std::sync::LazyLock;

use norn_client::EtcdError::{self, *};
use norn_node::{Code, Error};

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

/// Every error of the server, with what a client may conclude from it.
pub(super) static OF_SERVER: LazyLock<Vec<ErrorStatus>> = LazyLock::new(|| {
    let status = |error: &Error| {
        let known_as = match error {
            Error::NoLeader => Some(NoLeader),
            Error::NotSupportedForLearner => Some(NotSupportedForLearner),
            Error::TooManyLearners => Some(TooManyLearners),
            Error::Compacted => Some(Compacted),
            Error::LeaseNotFound => Some(LeaseNotFound),
            Error::NoSpace => Some(NoSpace),
            Error::PermissionDenied => Some(PermissionDenied),
            Error::AuthFailed => Some(EtcdError::AuthFailed),
            Error::InvalidAuthToken => Some(InvalidAuthToken),
            Error::AuthOldRevision => Some(AuthOldRevision),
            Error::UserEmpty => Some(UserEmpty),
            Error::NotEnabledAuth => Some(AuthNotEnabled),
            Error::RootRoleNotExist => Some(RootRoleNotGranted),
            Error::RoleAlreadyExist => Some(RoleAlreadyExists),
            Error::TooManyRequests => Some(TooManyRequests),
            Error::TimeoutWaitAppliedIndex => Some(NotApplied),
            _ => None,
        };
        use Code::{Canceled, DataLoss, DeadlineExceeded, Unavailable, Unknown};
        let effect = match (error, error.code()) {
            (Error::NoLeader | Error::TimeoutWaitAppliedIndex, _) => Effect::Rejected,
            (Error::NoSpace, _)
            | (_, Canceled | Unknown | DeadlineExceeded | Unavailable | DataLoss) => {
                Effect::Unknown
            }
            _ => Effect::Rejected,
        };
        ErrorStatus { code: error.code() as u8, text: error.to_string().leak(), effect, known_as }
    };
    Error::FIXED.iter().map(status).collect()
});

/// Those of the server after which some calls are retried.
pub(super) fn retryable() -> Vec<ErrorStatus> {
    let is_retryable = |status: &ErrorStatus| {
        matches!(status.code, 1 | 4 | UNAVAILABLE)
            || status.is_token_rejection()
            || status.known_as == Some(NotSupportedForLearner)
    };
    OF_SERVER.iter().copied().filter(is_retryable).collect()
}

/// Statuses of gRPC itself, and of older versions of etcd.
pub(super) const OF_OTHERS: [ErrorStatus; 13] = [
    rejected(14, "etcdserver: rpc not supported for learner", Some(NotSupportedForLearner)),
    unknown(1, "context canceled"),
    rejected(2, "auth: invalid auth token", Some(InvalidAuthToken)),
    rejected(2, "auth: user name is empty", Some(UserEmpty)),
    rejected(2, "auth: revision in header is old", Some(AuthOldRevision)),
    rejected(2, "auth: permission denied", Some(PermissionDenied)),
    unknown(2, "100% ünknown\n"),
    unknown(10, "aborted"),
    unknown(13, "internal"),
    unknown(8, "grpc: trying to send message larger than max (9 vs. 8)"),
    rejected(8, "etcdserver: too many requests", Some(TooManyRequests)),
    rejected(3, "a key named trying to send message larger than max", None),
    rejected(12, "unknown method", None),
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
    pub(super) fn is_token_rejection(&self) -> bool {
        matches!(self.known_as, Some(InvalidAuthToken | UserEmpty | AuthOldRevision))
    }
}
