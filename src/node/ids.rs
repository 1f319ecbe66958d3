//! Ids of calls and streams. The server assigns them and uses them to route the node's responses.

use serde::{Deserialize, Serialize};

/// Identifies a call until its reply. Assigned by the server, never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CallId(pub u64);

/// Identifies a watch stream. Assigned by the server, never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StreamId(pub u64);

/// Id of a lease, as in etcd's API. [`crate::Lessor`] takes and returns the plain number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LeaseId(pub(crate) i64);
