//! The server side of gRPC over HTTP/2, as a sans-I/O state machine.
//!
//! ```text
//!   bytes from the client ──> Connection::receive ──────> requests, stream events
//!   responses ──────────────> Connection::send_headers ──> bytes to the client (Connection::output)
//! ```
//!
//! [`call`] decodes the content of a request, independently of connections.
//!
//! The caller supplies the time. The crate uses no sockets, threads or tasks, and does not
//! interpret messages. "RFC" in comments means RFC 9113, unless another is named.

#![warn(missing_docs)]

pub mod call;
pub mod connection;
pub mod frame;
mod head;
mod hpack;
pub mod keepalive;
mod output;
mod reason;
pub mod settings;
mod stream;
mod window;

pub use connection::{Backpressure, Connection, Inbound, Limits, MemoryUsage, StreamEvent};
pub use head::RequestHead;
pub use reason::Reason;

/// Time since an epoch that the caller chooses.
pub type Time = std::time::Duration;
