//! Calls that a proxy forwards unchanged: the encoded messages and the original caller's headers.

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use http::HeaderMap;
use http::uri::PathAndQuery;

use crate::call::{EncodedRequest, OpenedStream, RetryState};
use crate::client::Client;
use crate::connection::CallKind;
use crate::endpoint_filter::EndpointFilter;
use crate::error::Error;
use crate::method::Idempotency;
use crate::runtime::BoxFuture;

/// A call as received by a proxy.
#[derive(Clone, Debug)]
pub struct RelayedCall {
    /// The gRPC method's path.
    pub path: PathAndQuery,
    /// Headers in addition to the client's own, such as an auth token.
    pub headers: HeaderMap,
    /// Whether the call is safe to retry.
    pub idempotency: Idempotency,
}

impl RelayedCall {
    fn encode_request(&self, message: &[u8], kind: CallKind, end_stream: bool) -> EncodedRequest {
        let RelayedCall { path, headers, idempotency } = self.clone();
        let framed = add_length_prefix(message);
        EncodedRequest { path, headers, idempotency, needs_leader: false, kind, end_stream, framed }
    }
}

fn add_length_prefix(message: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(5 + message.len());
    frame.put_u8(0);
    frame.put_u32(message.len() as u32);
    frame.extend_from_slice(message);
    frame.freeze()
}

impl Client {
    /// Forwards a unary call.
    ///
    /// # Errors
    /// The server rejects the request, or the timeout expires.
    pub async fn relay(&self, call: &RelayedCall, message: &[u8]) -> Result<Bytes, Error> {
        let request = call.encode_request(message, CallKind::Unary, true);
        Ok(self.open_relayed(&request).await?.first)
    }

    /// Sends a request and waits for the first response. A caller that requires a leader gets an
    /// error if no member has one.
    async fn open_relayed(&self, request: &EncodedRequest) -> Result<OpenedStream, Error> {
        let mut retry = RetryState::new(request.idempotency);
        retry.fail_without_leader =
            request.headers.get("hasleader").is_some_and(|value| value == "true");
        retry.filter = self.relay_filter.clone();
        self.open(request, self.timeout, &mut retry).await
    }

    /// Returns a clone that relays calls only to the endpoints that `filter` allows. A call whose
    /// endpoint is excluded before the first response is retried on another if that is safe, and
    /// otherwise fails with `Unavailable`.
    #[must_use]
    pub fn with_relay_filter(&self, filter: EndpointFilter) -> Client {
        Client { relay_filter: Some(filter), ..self.clone() }
    }

    /// Forwards a streaming call. The stream opens when the first request is sent.
    pub fn relay_stream(&self, call: RelayedCall) -> RelayedStream {
        let state = StreamState::Waiting;
        RelayedStream { client: self.clone(), call, pending: VecDeque::new(), state }
    }
}

/// A forwarded stream. Dropping it cancels the RPC.
pub struct RelayedStream {
    client: Client,
    call: RelayedCall,
    /// Unsent requests, each with its end-of-stream flag.
    pending: VecDeque<(Bytes, bool)>,
    state: StreamState,
}

enum StreamState {
    Waiting,
    Opening(BoxFuture<Result<OpenedStream, Error>>),
    Open(Box<OpenedStream>),
    Closed,
}

impl RelayedStream {
    /// Queues an encoded request, which is sent when [`RelayedStream::next`] is polled. `is_last`
    /// ends the request stream.
    pub fn send(&mut self, message: &[u8], is_last: bool) {
        self.pending.push_back((Bytes::copy_from_slice(message), is_last));
    }

    /// The endpoint that serves the stream. `None` before the first response and after the end.
    pub fn endpoint(&self) -> Option<&str> {
        let StreamState::Open(opened) = &self.state else { return None };
        Some(&self.client.endpoints()[opened.connection.endpoint])
    }

    /// Returns the next response, or `None` if the call ended with status OK. Cancel safe.
    ///
    /// # Errors
    /// The call ended with this error.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        std::future::poll_fn(|cx| self.poll_next(cx)).await
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Error>> {
        loop {
            match &mut self.state {
                StreamState::Waiting => {
                    let Some((message, is_last)) = self.pending.pop_front() else {
                        return Poll::Pending;
                    };
                    let request = self.call.encode_request(&message, CallKind::Stream, is_last);
                    let client = self.client.clone();
                    let opening = async move { client.open_relayed(&request).await };
                    self.state = StreamState::Opening(Box::pin(opening));
                }
                StreamState::Opening(opening) => match ready!(opening.as_mut().poll(cx)) {
                    Ok(opened) => {
                        let first = opened.first.clone();
                        self.state = StreamState::Open(Box::new(opened));
                        return Poll::Ready(Ok(Some(first)));
                    }
                    Err(error) => {
                        self.state = StreamState::Closed;
                        return Poll::Ready(Err(error));
                    }
                },
                StreamState::Open(opened) => {
                    while let Some((message, is_last)) = self.pending.pop_front() {
                        if let Err(failure) =
                            opened.exchange.send(add_length_prefix(&message), is_last)
                        {
                            self.state = StreamState::Closed;
                            return Poll::Ready(Err(failure.into()));
                        }
                    }

                    let response = ready!(opened.exchange.poll_next(cx));
                    if !matches!(response, Ok(Some(_))) {
                        self.state = StreamState::Closed;
                    }
                    return Poll::Ready(response.map_err(Error::from));
                }
                StreamState::Closed => return Poll::Ready(Ok(None)),
            }
        }
    }
}
