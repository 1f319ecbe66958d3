//! Building blocks of client and peer connections: TLS, HTTP/2 streams and gRPC messages.

pub(crate) mod body_drain;
pub mod client_runtime;
mod compressed_body;
pub mod compression;
pub(crate) mod dialer;
pub(crate) mod grpc_client;
pub(crate) mod grpc_deadline;
pub(crate) mod grpc_frames;
pub(crate) mod grpc_head;
pub(crate) mod grpc_timeout;
pub(crate) mod half_close;
pub(crate) mod http2_driver;
pub(crate) mod http2_link;
pub(crate) mod http2_stream;
pub mod links;
pub(crate) mod mailbox;
pub mod messages;
pub mod metadata;
pub(crate) mod nonces;
pub(crate) mod reply;
pub(crate) mod response_count;
pub mod threads;
pub mod tls;
pub mod traffic;
