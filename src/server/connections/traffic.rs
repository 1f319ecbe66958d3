//! Kinds of listeners.

#[doc(hidden)]
pub use crate::compat::in_connections_traffic::*;

/// The requests that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    GrpcAndHttp,
    GrpcOnly,
    HttpOnly,
    /// Health and metrics only, without authentication.
    Metrics,
    Peers,
}
