//! The errors of etcd that callers handle specially.
//!
//! The gRPC code alone does not identify an error: etcd's API defines each by its exact message.
//! This is the only place that compares those messages.

use crate::status::Status;

/// A well-known error of the etcd API. See [`Error::etcd_error`](crate::Error::etcd_error).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum EtcdError {
    /// The member has no leader, and did not process the request.
    NoLeader,
    /// The member is a learner, which does not serve this RPC.
    NotSupportedForLearner,
    /// The cluster has as many learners as `--max-learners` allows.
    TooManyLearners,
    /// The requested revision has been compacted.
    Compacted,
    /// The lease has expired, was revoked, or never existed.
    LeaseNotFound,
    /// The quota is exceeded, and the NOSPACE alarm is active. etcd may have applied a write that
    /// fails with this error. Norn has not.
    NoSpace,
    /// The user's roles do not permit the request.
    PermissionDenied,
    /// The auth token has expired or is unknown.
    InvalidAuthToken,
    /// Users or roles have changed since the auth token was issued.
    AuthOldRevision,
    /// Authentication is enabled, and the request has no user.
    UserEmpty,
    /// Authentication is not enabled.
    AuthNotEnabled,
    /// Authentication cannot be enabled until the user `root` has the role `root`.
    RootRoleNotGranted,
    /// A role with this name exists.
    RoleAlreadyExists,
    /// The member is overloaded.
    TooManyRequests,
    /// The member lags behind its cluster, because its disk is full or slow.
    NotApplied,
    /// The user does not exist, or has another password.
    AuthFailed,
}

impl Status {
    /// Identifies a well-known error. `None` for any other status.
    pub fn etcd_error(&self) -> Option<EtcdError> {
        // etcd 3.4 and 3.5 do not translate these errors in their maintenance RPCs.
        match self.message.as_str() {
            "auth: invalid auth token" => return Some(EtcdError::InvalidAuthToken),
            "auth: revision in header is old" => return Some(EtcdError::AuthOldRevision),
            "auth: user name is empty" => return Some(EtcdError::UserEmpty),
            "auth: permission denied" => return Some(EtcdError::PermissionDenied),
            _ => {}
        }

        Some(match self.message.strip_prefix("etcdserver: ")? {
            "no leader" => EtcdError::NoLeader,
            "rpc not supported for learner" => EtcdError::NotSupportedForLearner,
            "too many learner members in cluster" => EtcdError::TooManyLearners,
            "mvcc: required revision has been compacted" => EtcdError::Compacted,
            "requested lease not found" => EtcdError::LeaseNotFound,
            "mvcc: database space exceeded" => EtcdError::NoSpace,
            "permission denied" => EtcdError::PermissionDenied,
            "authentication failed, invalid user ID or password" => EtcdError::AuthFailed,
            "invalid auth token" => EtcdError::InvalidAuthToken,
            "revision of auth store is old" => EtcdError::AuthOldRevision,
            "user name is empty" => EtcdError::UserEmpty,
            "authentication is not enabled" => EtcdError::AuthNotEnabled,
            "root user does not have root role" => EtcdError::RootRoleNotGranted,
            "role name already exists" => EtcdError::RoleAlreadyExists,
            "too many requests" => EtcdError::TooManyRequests,
            "request timed out, waiting for the applied index took too long" => {
                EtcdError::NotApplied
            }
            _ => return None,
        })
    }
}
