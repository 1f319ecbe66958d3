//! The TCP gateway and the gRPC proxy.

pub mod forwarding;
pub mod proxy_auth;
pub mod proxy_failover;
pub mod proxy_isolation;
pub mod proxy_limits;
pub mod proxy_moves;
