//! The TCP gateway and the gRPC proxy.

pub(crate) mod forwarding;
pub(crate) mod proxy_auth;
pub(crate) mod proxy_failover;
pub(crate) mod proxy_isolation;
pub(crate) mod proxy_limits;
pub(crate) mod proxy_moves;
mod proxy_slow_link;
