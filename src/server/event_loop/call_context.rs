//! Says on whose behalf a call is made.

use norn_node::Credentials;

use crate::telemetry::audit::Origin;

#[derive(Clone)]
pub(crate) struct CallContext {
    /// They decide what the call may do.
    pub(crate) credentials: Credentials,
    /// It decides which connection's queue and memory the call uses, and what the logs report.
    pub(crate) origin: Origin,
}

impl From<Credentials> for CallContext {
    /// A call that belongs to no connection.
    fn from(credentials: Credentials) -> CallContext {
        CallContext { credentials, origin: Origin::default() }
    }
}
