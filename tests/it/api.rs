//! The services of etcd, as clients see them.

pub(crate) mod auth;
pub(crate) mod authorization_matrix;
pub(crate) mod calls;
pub(crate) mod gateway;
pub(crate) mod grpc_requests;
pub(crate) mod headers;
pub(crate) mod http;
pub(crate) mod invalid_input;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod limits;
pub(crate) mod malformed_messages;
pub(crate) mod recipes;
pub(crate) mod watch;
pub(crate) mod websocket;
