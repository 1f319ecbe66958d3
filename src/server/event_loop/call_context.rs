//! What a call carries beside its request.

use norn_node::{Credentials, Time};

use crate::telemetry::audit::Origin;
use crate::telemetry::spans::SampledRequest;

#[derive(Clone)]
pub(crate) struct CallContext {
    /// The credentials decide what the call may do.
    pub(crate) credentials: Credentials,
    /// The origin decides which connection's queue and memory the call uses, and what the logs
    /// report.
    pub(crate) origin: Origin,
    /// The time at which the node fails the call, unless it is complete. A task that waits for a
    /// call needs none, because dropping the call's future cancels it.
    pub(crate) deadline: Option<Time>,
    /// The span of a call that is traced. It is boxed because few calls are traced, and every
    /// waiting call holds a context.
    pub(crate) span: Option<Box<SampledRequest>>,
}

impl CallContext {
    /// A call without a deadline and without a span.
    pub(crate) fn new(credentials: Credentials, origin: Origin) -> CallContext {
        CallContext { credentials, origin, deadline: None, span: None }
    }
}

impl From<Credentials> for CallContext {
    /// A call that belongs to no connection.
    fn from(credentials: Credentials) -> CallContext {
        CallContext::new(credentials, Origin::default())
    }
}
