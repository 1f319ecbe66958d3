//! The client API: serves gRPC, HTTP/1.1 and WebSockets.

pub(crate) mod auth;
mod eager_client;
pub(crate) mod grpc;
pub mod http;
pub(crate) mod http2;
