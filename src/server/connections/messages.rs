//! Messages between the I/O thread that owns a connection and the node thread that serves its
//! requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use norn_grpc::{Connection, Reason, RequestHead};
use norn_node::Error;

use crate::connections::tls::MaybeTlsStream;
use crate::platform::runtime::time::Instant;

/// Identifies a connection among all that a thread has owned.
pub(crate) type ConnectionId = u64;

/// The id in messages that concern no single connection.
pub(crate) const NO_CONNECTION: ConnectionId = 0;

/// Names of header fields with their values.
pub(crate) type Fields = Vec<(Bytes, Bytes)>;

/// The result of a read barrier: `Ok` allows reading the state, and an error goes to the clients.
/// With `None`, the node thread serves them.
pub type BarrierResult = Option<Result<(), Error>>;

/// A command to the thread that owns the connection.
pub(crate) enum ConnectionCommand {
    /// Take ownership of this connection.
    Host(Box<MigratingConnection>),
    /// The only message of a response, and the status OK.
    Message {
        stream: u32,
        message: Bytes,
    },
    Respond {
        stream: u32,
        status: u16,
        fields: Fields,
        is_over: bool,
    },
    Send {
        stream: u32,
        data: Bytes,
    },
    Finish {
        stream: u32,
        trailers: Fields,
    },
    Reset {
        stream: u32,
        reason: Reason,
    },
    GiveUp {
        stream: u32,
    },
    /// The server has consumed this much of a request body, or has reserved the memory for it.
    Took {
        stream: u32,
        bytes: usize,
    },
    /// Shut down gracefully.
    Leave,
    /// Migrate the connection back to the node thread.
    Return,
    /// The reply to [`ConnectionEvent::MayRead`].
    Reads {
        round: u64,
        allowed: BarrierResult,
    },
}

impl ConnectionCommand {
    /// The stream that this command ends, if any.
    pub(crate) fn ended_stream(&self) -> Option<u32> {
        match self {
            ConnectionCommand::Message { stream, .. }
            | ConnectionCommand::Respond { stream, is_over: true, .. }
            | ConnectionCommand::Finish { stream, .. }
            | ConnectionCommand::Reset { stream, .. }
            | ConnectionCommand::GiveUp { stream } => Some(*stream),
            _ => None,
        }
    }
}

/// An event from the connection for the thread that serves its requests.
pub(crate) enum ConnectionEvent {
    Request {
        stream: u32,
        head: Arc<RequestHead>,
        data: Bytes,
        /// Whether `data` ends the request body.
        is_read: bool,
    },
    /// More of a request body. `is_read` marks its end.
    Data {
        stream: u32,
        data: Bytes,
        is_read: bool,
    },
    /// The stream has send capacity again.
    Writable {
        stream: u32,
    },
    /// The client has cancelled its request.
    Cancelled {
        stream: u32,
    },
    Closed,
    /// Requests a read barrier for the reads of this round.
    ReadBarrier {
        round: u64,
    },
    /// Calls that the I/O thread served itself.
    Answered(Vec<ServedRead>),
    /// The connection has migrated back. This is its last event.
    Returned(Box<MigratingConnection>),
}

/// A connection that is migrating to another thread.
pub(crate) struct MigratingConnection {
    pub connection: Connection,
    pub wire: MaybeTlsStream,
    /// The epoch of the connection's clock.
    pub began: Instant,
}

/// A call that was served on its connection's thread.
pub struct ServedRead {
    pub(crate) head: Arc<RequestHead>,
    /// The request message.
    pub(crate) question: Bytes,
    pub(crate) asked_at: Instant,
    /// The call's share of the time that its batch took to read. `None` if nothing was read.
    pub(crate) read_in: Option<Duration>,
    /// The response length in bytes, or the error that the client got.
    pub(crate) answer: Result<usize, Error>,
}
