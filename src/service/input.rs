//! What tasks send to a member's event loop, and how it responds.

use std::sync::Arc;

use norn_replica::member::{Peer, PeerMessage, Request, Response};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

pub(crate) enum Input {
    Request(Request, Responder),
    /// The permit counts the message's bytes until it is handled.
    Message(Arc<Peer>, PeerMessage, OwnedSemaphorePermit),
    /// A member of another group, at this address, has taken this member for one of its own.
    OtherGroup(String),
}

pub(crate) enum Responder {
    Local(oneshot::Sender<Response>),
    Remote { responses: mpsc::UnboundedSender<RemoteResponse>, ticket: Ticket },
}

pub(crate) type RemoteResponse = (Ticket, Response);

/// A remote request. It counts against the limits until its response is written.
pub(crate) struct Ticket {
    pub(crate) number: u64,
    pub(crate) _slot: OwnedSemaphorePermit,
    pub(crate) bytes: OwnedSemaphorePermit,
}
