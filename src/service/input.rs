//! What tasks send to a member's event loop, and how it responds.

use norn_replica::member::{Peer, PeerMessage, Reply, Request, Response};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use crate::budget::Charge;

pub(crate) enum Input {
    Request(Request, Responder),
    /// The permit counts the bytes of a large message until it is handled.
    Message(Box<(Peer, PeerMessage)>, Option<OwnedSemaphorePermit>),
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
    /// `None` for a request that is refused unread.
    pub(crate) charge: Option<Charge>,
}

impl Responder {
    /// Whether an answer may be built now. A local caller takes it at once.
    pub(crate) fn has_room(&self) -> bool {
        match self {
            Responder::Local(_) => true,
            Responder::Remote { ticket, .. } => ticket.charge.as_ref().is_none_or(Charge::has_room),
        }
    }

    pub(crate) fn respond(self, response: Response) {
        let (responses, mut ticket) = match self {
            Responder::Local(sender) => return drop(sender.send(response)),
            Responder::Remote { responses, ticket } => (responses, ticket),
        };

        if let (Ok(Reply::Value(value)), Some(charge)) = (&response.result, &mut ticket.charge) {
            charge.add_response(value.len());
        }
        let _ = responses.send((ticket, response));
    }
}
