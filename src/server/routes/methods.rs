//! What the table of routes says about a gRPC method.

use norn_node::Method;

use super::Needs;

/// How a method is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Unary(Method),
    RangeStream,
    Watch,
    KeepAlive,
    /// Unary, but forwarded to the leader if necessary.
    TimeToLive,
    Promote,
    Downgrade,
    Snapshot,
    HealthCheck,
    HealthList,
    HealthWatch,
    Recipe(Recipe),
    Observe,
    /// Unary, after a check that no member would be cut off.
    AuthEnable,
    /// This and the next two carry passwords, which the node never sees.
    Authenticate,
    UserAdd,
    ChangePassword,
}

#[derive(Clone, Copy)]
pub(crate) struct GrpcMethod {
    pub(crate) service: &'static str,
    pub(crate) name: &'static str,
    /// The value of the metric label `grpc_type`.
    pub(super) kind: &'static str,
    pub(crate) needs: Needs,
    pub(crate) route: Route,
}

impl GrpcMethod {
    pub(crate) fn is_unary(&self) -> bool {
        self.kind == "unary"
    }

    pub(crate) fn path(&self) -> String {
        format!("/{}/{}", self.service, self.name)
    }
}

pub(crate) const fn unary(
    service: &'static str,
    name: &'static str,
    needs: Needs,
    route: Route,
) -> GrpcMethod {
    GrpcMethod { service, name, kind: "unary", needs, route }
}

pub(crate) const fn server_stream(
    service: &'static str,
    name: &'static str,
    needs: Needs,
    route: Route,
) -> GrpcMethod {
    GrpcMethod { service, name, kind: "server_stream", needs, route }
}

pub(crate) const fn bidi_stream(
    service: &'static str,
    name: &'static str,
    needs: Needs,
    route: Route,
) -> GrpcMethod {
    GrpcMethod { service, name, kind: "bidi_stream", needs, route }
}

/// Locks and elections. Each is made of several simpler calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recipe {
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Resign,
}
