//! Proxies in front of a cluster: `nornd gateway` and `nornd grpc-proxy`.

pub(crate) mod command_flags;
pub(crate) mod discovered_endpoints;
mod error;
pub mod grpc_proxy;
pub mod tcp_gateway;

pub use error::ProxyError;
