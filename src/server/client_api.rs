//! The client API: serves gRPC, HTTP/1.1 and WebSockets.

pub mod auth;
mod eager_client;
pub mod grpc;
pub mod http;
pub mod http2;
