//! The users and roles of a cluster, which change without a revision of its keys.

use bytes::Bytes;
use prost::Message;

/// Identifies the users and roles within one history, and orders them: enabling authentication is
/// the only change that keeps the revision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct AuthVersion {
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    #[prost(bool, tag = "2")]
    pub is_enabled: bool,
}

/// All users and roles, with the hashes of the passwords.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AuthState {
    #[prost(message, required, tag = "1")]
    pub version: AuthVersion,
    /// The rows of the buckets `auth`, `authRoles` and `authUsers`.
    #[prost(message, repeated, tag = "2")]
    pub rows: Vec<AuthRow>,
}

/// A row of etcd's database.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AuthRow {
    #[prost(bytes = "bytes", tag = "1")]
    pub bucket: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub value: Bytes,
}
