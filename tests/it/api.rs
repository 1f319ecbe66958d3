//! The services of etcd, as clients see them.

pub mod auth;
pub mod authorization_matrix;
pub mod calls;
pub mod gateway;
pub mod grpc_requests;
pub mod headers;
pub mod http;
pub mod invalid_input;
pub mod kv;
pub mod lease;
pub mod lease_fairness;
pub mod limits;
pub mod malformed_messages;
pub mod recipes;
pub mod watch;
pub mod websocket;
