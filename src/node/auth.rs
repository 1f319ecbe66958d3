//! Authentication: users, roles, and their permissions.
//!
//! Everything but the tokens is replicated: only applied entries change it, identically on every
//! member, and it is stored in three small tables. The header of an entry carries the requesting
//! user and the auth revision at that time. Permissions are checked when the entry is applied.

mod apply;
mod interval_tree;
mod permission_order;
mod permissions;
mod request;
mod store;
mod tokens;

use std::sync::Arc;

use bytes::Bytes;
use norn_mvcc::KeyRange;
use serde::{Deserialize, Serialize};

pub(crate) use apply::log_line;
#[doc(hidden)]
pub use permission_order::insert as insert_permission;
pub use request::{AuthCall, AuthRequest};
pub(crate) use store::{AuthStore, FIRST_REVISION};
pub(crate) use tokens::log_index;

/// Name of the superuser and of its role.
pub(crate) const ROOT: &str = "root";

/// The users who may no longer read what they could.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Affected<'a> {
    All,
    User(&'a str),
    /// The holders of a role whose permission for these keys has changed.
    HoldersOf(&'a str, KeyRange),
}

impl Affected<'_> {
    /// Whether the change can concern a reader of this range.
    pub(crate) fn concerns(&self, range: &KeyRange) -> bool {
        match self {
            Affected::All | Affected::User(_) => true,
            Affected::HoldersOf(_, keys) => keys.overlaps(range),
        }
    }
}

/// Identity that comes with a call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credentials {
    #[default]
    None,
    /// A simple token, as returned by `Authenticate`.
    Token(Arc<str>),
    /// The user and auth revision of a JWT whose signature was verified.
    Jwt { user: Arc<str>, revision: u64 },
    /// Common name of the client's certificate, which was verified.
    Name(Arc<str>),
    /// The server itself, or another member that has already authenticated its client.
    Server,
}

/// The user of a request, as recorded in the header of its log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) name: String,
    /// The auth revision at which this caller was authenticated. 0 if it was not.
    pub(crate) revision: u64,
}

/// What a client has proved. It outlives the client's token, and ends when the user is deleted or
/// gets another password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Login {
    pub(crate) name: String,
    /// The hash of the user's password at that time. `None` if the proof was a certificate.
    password: Option<Bytes>,
}

impl Login {
    /// The login of credentials that hold whenever their user exists.
    pub(crate) fn without_password(credentials: &Credentials) -> Option<Login> {
        let name = match credentials {
            Credentials::Name(name) => name.to_string(),
            Credentials::Server => ROOT.to_owned(),
            Credentials::None | Credentials::Token(_) | Credentials::Jwt { .. } => return None,
        };
        Some(Login { name, password: None })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}
