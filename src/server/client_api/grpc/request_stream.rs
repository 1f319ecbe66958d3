//! The request messages of a call, from gRPC or from the gateway.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use norn_node::Code;

use super::Reply;
use super::framing::{MessageReader, check_len, message_bytes_max};
use crate::admission::fair_queue::Client;
use crate::client_api::auth::{Caller, ExpiringToken, Rpc};
use crate::connections::grpc_frames::UNEXPECTED_EOF;
use crate::connections::http2_stream::RequestBody;
use crate::connections::reply::{Body, Status};
use crate::platform::runtime::sync::mpsc;
use crate::routes::METHODS;
use crate::telemetry::audit::Origin;
use crate::telemetry::spans::CallSpan;

/// A client's call, whose messages are read one by one.
pub(crate) struct RequestStream {
    pub caller: Caller,
    pub(super) route: usize,
    pub(super) source: MessageSource,
    /// The caller's JWT, if it may expire before the last message arrives.
    pub(super) expiring: Option<ExpiringToken>,
    /// The caller's token as it was sent, if the call may be forwarded to the leader with it.
    pub(super) forwarded_token: Option<Box<str>>,
    pub(super) remote: Option<SocketAddr>,
    /// See [`Origin::certificate`].
    pub(super) certificate: Option<Arc<str>>,
    /// `None` if the call is not traced, or if the node's turns trace it.
    pub(super) span: Option<CallSpan>,
    /// Whether a body part may hold several responses, and a response may take several parts.
    pub(super) accepts_parts: bool,
    /// See [`InProcessCaller::needs_previews`](super::InProcessCaller::needs_previews).
    pub(super) needs_previews: bool,
}

pub(super) enum MessageSource {
    Client { frames: MessageReader, body: RequestBody },
    Channel(mpsc::Receiver<Bytes>),
}

impl RequestStream {
    /// The connection on which the call arrived.
    pub(super) fn client(&self) -> Rc<Client> {
        let own_client = match &self.source {
            MessageSource::Client { body, .. } => body.client().cloned(),
            MessageSource::Channel(_) => None,
        };

        own_client.unwrap_or_else(|| self.caller.clients.at(self.remote))
    }

    /// Lets the client send this much more than the stream's window, once.
    pub(super) fn release_ahead(&self, bytes: usize) {
        if let MessageSource::Client { body, .. } = &self.source {
            body.release_ahead(bytes);
        }
    }

    /// Reads the only message of a unary request.
    pub(super) fn poll_unary(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        // etcd has another code for a truncated unary request than for a truncated stream.
        let is_truncated = |status: &Status| status.message == UNEXPECTED_EOF;
        let next =
            ready!(self.poll_next(cx)).filter(|next| !next.as_ref().is_err_and(is_truncated));

        Poll::Ready(next.unwrap_or_else(|| Err(Status::new(Code::Unknown, UNEXPECTED_EOF))))
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let next = match &mut self.source {
            MessageSource::Client { frames, body } => ready!(frames.poll_message(body, cx)),
            MessageSource::Channel(messages) => ready!(messages.poll_recv(cx)).map(|message| {
                check_len(message.len(), message_bytes_max(&self.caller))?;
                Ok(message)
            }),
        };

        if let Some(expired) = self.expiring.as_ref().and_then(ExpiringToken::expired_credentials) {
            self.caller.credentials = expired;
        }

        if let Some(Ok(message)) = &next {
            self.caller.core.grpc_metrics.borrow_mut().record_received(self.route, message.len());
            self.caller.observers.load.count_request(
                self.route,
                &self.origin(),
                &self.caller.credentials,
                message,
            );
        }
        Poll::Ready(next)
    }

    /// The client, for the calls that its RPC makes.
    pub(super) fn origin(&self) -> Origin {
        let certificate = self.certificate.clone();
        Origin { address: self.remote, certificate, rpc: Some(METHODS[self.route].name) }
    }

    pub(super) fn into_rpc(self) -> Rpc {
        let origin = self.origin();
        Rpc::new(self.caller, origin)
    }

    /// Makes a reply from the response stream that `open` returns, and attributes it to the client.
    pub(super) fn attribute_stream(self, open: impl FnOnce(RequestStream) -> Body) -> Reply {
        let Caller { core, credentials } = self.caller.clone();
        let origin = self.origin();
        let route = METHODS[self.route].route;

        let body = open(self);
        Reply::Stream(core.observers.load.count_stream(
            origin,
            &credentials,
            route,
            Bytes::new(),
            body,
        ))
    }

    /// Attributes a reply to the client, if it is a stream. A turn attributes other replies.
    pub(super) fn attribute_reply(&self, request: Bytes, reply: Reply) -> Reply {
        let Reply::Stream(body) = reply else { return reply };
        let Caller { core, credentials } = &self.caller;
        let route = METHODS[self.route].route;
        Reply::Stream(core.observers.load.count_stream(
            self.origin(),
            credentials,
            route,
            request,
            body,
        ))
    }

    /// Whether the caller's token has expired since the call began.
    pub(crate) fn has_expired(&self) -> bool {
        self.expiring.as_ref().is_some_and(|token| token.expired_credentials().is_some())
    }

    /// Like [`RequestStream::next`], without waiting. The outer `None` means that nothing has
    /// arrived.
    pub(crate) fn try_next(&mut self) -> Option<Option<Result<Bytes, Status>>> {
        match self.poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(next) => Some(next),
            Poll::Pending => None,
        }
    }

    /// Waits for the next message. `None`: the client sends no more.
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        poll_fn(|cx| self.poll_next(cx)).await
    }
}
