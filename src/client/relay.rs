//! Calls that a proxy forwards unchanged: the encoded messages and the original caller's headers.

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use http::HeaderMap;
use http::uri::PathAndQuery;

use crate::call::{Opened, Question, Tries};
use crate::client::Client;
use crate::connection::Length;
use crate::error::Error;
use crate::method::Repeat;
use crate::world::Boxed;

/// A call as received by a proxy.
#[derive(Clone, Debug)]
pub struct RelayedCall {
    /// The gRPC method's path.
    pub path: PathAndQuery,
    /// Headers in addition to the client's own, such as an auth token.
    pub headers: HeaderMap,
    /// Whether the call is safe to retry.
    pub repeat: Repeat,
}

impl RelayedCall {
    fn question(&self, message: &[u8], length: Length, is_whole: bool) -> Question {
        let RelayedCall { path, headers, repeat } = self.clone();
        let framed = framed(message);
        Question { path, headers, repeat, needs_leader: false, length, is_whole, framed }
    }
}

fn framed(message: &[u8]) -> Bytes {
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
        self.answer(&call.question(message, Length::Call, true), self.limit).await
    }

    /// Forwards a streaming call. The stream opens when the first request is sent.
    pub fn relay_stream(&self, call: RelayedCall) -> RelayedStream {
        let state = State::Waiting;
        RelayedStream { client: self.clone(), call, said: VecDeque::new(), state }
    }
}

/// A forwarded stream. Dropping it cancels the RPC.
pub struct RelayedStream {
    client: Client,
    call: RelayedCall,
    /// Unsent requests, each with its end-of-stream flag.
    said: VecDeque<(Bytes, bool)>,
    state: State,
}

enum State {
    Waiting,
    Opening(Boxed<Result<Opened, Error>>),
    Open(Box<Opened>),
    Over,
}

impl RelayedStream {
    /// Queues an encoded request, which is sent when [`RelayedStream::next`] is polled. `is_last`
    /// ends the request stream.
    pub fn say(&mut self, message: &[u8], is_last: bool) {
        self.said.push_back((Bytes::copy_from_slice(message), is_last));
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
                State::Waiting => {
                    let Some((message, is_last)) = self.said.pop_front() else {
                        return Poll::Pending;
                    };
                    let question = self.call.question(&message, Length::Stream, is_last);
                    let client = self.client.clone();
                    self.state = State::Opening(Box::pin(async move {
                        let mut tries = Tries::new(question.repeat);
                        client.open(&question, client.limit, &mut tries).await
                    }));
                }
                State::Opening(opening) => match ready!(opening.as_mut().poll(cx)) {
                    Ok(opened) => {
                        let first = opened.first.clone();
                        self.state = State::Open(Box::new(opened));
                        return Poll::Ready(Ok(Some(first)));
                    }
                    Err(error) => {
                        self.state = State::Over;
                        return Poll::Ready(Err(error));
                    }
                },
                State::Open(opened) => {
                    while let Some((message, is_last)) = self.said.pop_front() {
                        if let Err(failure) = opened.exchange.say(framed(&message), is_last) {
                            self.state = State::Over;
                            return Poll::Ready(Err(failure.into()));
                        }
                    }
                    let answer = ready!(opened.exchange.poll_next(cx));
                    if !matches!(answer, Ok(Some(_))) {
                        self.state = State::Over;
                    }
                    return Poll::Ready(answer.map_err(Error::from));
                }
                State::Over => return Poll::Ready(Ok(None)),
            }
        }
    }
}
