//! Kinds of listeners.

/// The requests that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListenerKind {
    GrpcAndHttp,
    GrpcOnly,
    HttpOnly,
    /// Health and metrics only, without authentication.
    Metrics,
    Peers,
}

/// The address of a TCP client. Each request on its connection has it in its extensions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteAddress(pub(crate) std::net::SocketAddr);

impl RemoteAddress {
    pub(crate) fn of(extensions: &http::Extensions) -> Option<std::net::SocketAddr> {
        extensions.get::<RemoteAddress>().map(|remote| remote.0)
    }
}
