//! A client's RPC, while the server serves it with one or more calls to the node.

use std::ops::Deref;
use std::rc::Rc;

use bytes::Bytes;
use norn_node::{Credentials, Error, Method};

use super::Caller;
use crate::event_loop::{CallContext, Core};
use crate::telemetry::audit::Origin;

#[derive(Clone)]
pub(crate) struct Rpc {
    pub(crate) core: Rc<Core>,
    pub(crate) context: CallContext,
}

impl Deref for Rpc {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.core
    }
}

impl From<&Caller> for Rpc {
    /// An RPC that belongs to no connection.
    fn from(caller: &Caller) -> Rpc {
        Rpc::new(caller.clone(), Origin::default())
    }
}

impl Rpc {
    pub(crate) fn new(caller: Caller, origin: Origin) -> Rpc {
        Rpc { core: caller.core, context: CallContext::new(caller.credentials, origin) }
    }

    /// Calls the node with the client's credentials.
    pub(crate) async fn call(&self, method: Method, body: Bytes) -> Result<Bytes, Error> {
        self.core.call_in(self.context.clone(), method, body, |_| {}).await
    }

    /// Calls the node without a permission check. The call still counts as the client's.
    pub(crate) async fn call_as_server(&self, method: Method, body: Bytes) -> Result<Bytes, Error> {
        let origin = self.context.origin.clone();
        let context = CallContext::new(Credentials::Server, origin);
        self.core.call_in(context, method, body, |_| {}).await
    }
}
