//! Serves a Watch stream.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use norn_knobs::Knob;
use norn_node::{Credentials, Error, Method, NodeInput, StreamId};
use norn_proto::etcdserverpb as pb;
use prost::Message;

use super::leaderless::wait_until_leaderless;
use super::message::validate_message;
use crate::client_api::grpc::leader_calls::header;
use crate::client_api::grpc::request_stream::RequestStream;
use crate::connections::reply::{Body, BodyPart, frame_lengths};
use crate::event_loop::Core;
use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::{self, task};
use crate::telemetry::metrics::StreamFailure;

/// Size of the slices in which a connection takes a large watch response: one HTTP/2 frame.
const SLICE_BYTES: Knob<usize> = Knob::new(16 << 10, 30..=1_000);
/// Number of watch requests passed to the node between checks for backpressure. Each has at most
/// one response, so this and `RESPONSES_IN_FLIGHT_MAX` bound what a client that never reads can
/// leave buffered.
const WATCH_REQUESTS_MAX: Knob<usize> = Knob::new(64, 1..=3);

pub fn watch(requests_in: RequestStream, needs_leader: bool) -> Body {
    let core = Rc::clone(&requests_in.caller.core);
    let accepts_batches = requests_in.accepts_parts;
    let (stream, parts) =
        core.open_watch_with(requests_in.client(), requests_in.caller.by.clone(), accepts_batches);
    if needs_leader {
        core.require_leader(stream);
    }
    let reader = Rc::clone(&core);
    task::spawn_local(async move {
        let requests = read_watch_requests(&reader, requests_in, stream);
        if needs_leader {
            runtime::select! {
                () = requests => {}
                () = wait_until_leaderless(Rc::clone(&reader)) => {
                    reader.end_watch(stream, Error::NoLeader.into());
                }
            }
        } else {
            requests.await;
        }
    });
    Body::from_stream(WatchResponses {
        core,
        stream,
        parts,
        may_slice: accepts_batches,
        rest: Bytes::new(),
        unreported: 0,
    })
}

/// The responses of one watch stream. Consuming one frees capacity for another. Dropping this
/// closes the stream.
struct WatchResponses {
    core: Rc<Core>,
    stream: StreamId,
    /// The channel is unbounded but stays short: at `RESPONSES_IN_FLIGHT_MAX` the node stops
    /// sending events, and no more requests are read.
    parts: mpsc::UnboundedReceiver<BodyPart>,
    may_slice: bool,
    /// What the connection has not taken of a large part. A part counts as consumed only when the
    /// next is asked for, or the node would not know what a stalled stream holds.
    rest: Bytes,
    unreported: usize,
}

impl Stream for WatchResponses {
    type Item = BodyPart;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<BodyPart>> {
        if !self.rest.is_empty() {
            let len = self.rest.len().min(SLICE_BYTES.get());
            return Poll::Ready(Some(BodyPart::Raw(self.rest.split_to(len))));
        }
        if let count @ 1.. = std::mem::take(&mut self.unreported) {
            self.core.watch_responses_consumed(self.stream, count);
        }
        let mut part = ready!(self.parts.poll_recv(cx));
        let (count, bytes) = match &mut part {
            Some(BodyPart::Message(frames)) => (frame_lengths(frames).count(), frames),
            Some(BodyPart::Raw(bytes)) => (1, bytes),
            _ => return Poll::Ready(part),
        };
        if self.may_slice {
            if bytes.len() > SLICE_BYTES.get() {
                self.rest = bytes.split_off(SLICE_BYTES.get());
            }
            self.unreported = count;
        } else {
            self.core.watch_responses_consumed(self.stream, count);
        }
        Poll::Ready(part)
    }
}

impl Drop for WatchResponses {
    fn drop(&mut self) {
        self.core.close_watch(self.stream);
    }
}

/// Reads the requests of a watch stream until the client half-closes. It pauses while too many
/// responses are buffered, and HTTP/2 flow control then stops the client. A half-closed stream
/// still gets its events without this task.
async fn read_watch_requests(core: &Rc<Core>, mut requests_in: RequestStream, stream: StreamId) {
    let (client, mut submitted) = (requests_in.client(), 0);
    while let Some(next) = requests_in.next().await {
        let body = match next.and_then(validate_message::<pb::WatchRequest>) {
            Ok(body) => body,
            Err(status) => {
                core.grpc_metrics.borrow_mut().stream_failed(StreamFailure::WatchReceive);
                return core.end_watch(stream, status);
            }
        };
        let _span = requests_in.span.as_ref().map(|span| span.operation(&body));
        if creates_watch(&body) && !client.account.admits_watcher() {
            core.wait_for_watch_capacity(stream).await;
            core.send_watch_response(stream, &watch_rejection(core, &Error::TooManyRequests));
            continue;
        }
        if let Credentials::Token(_) = requests_in.caller.by {
            // The node learns of a token later than the member that issued it, so this call waits
            // until it has caught up. If the token is invalid, the node rejects the watch request.
            let known = requests_in.caller.call(Method::Identify, Bytes::new()).await;
            if let Err(error) = known
                && requests_in.has_expired()
                && creates_watch(&body)
            {
                // Clients match responses to requests by order, so earlier responses go first.
                core.wait_for_watch_capacity(stream).await;
                core.send_watch_response(stream, &watch_rejection(core, &error));
                continue;
            }
        }
        core.enqueue(NodeInput::WatchRequest { stream, body });
        submitted += 1;
        if submitted == WATCH_REQUESTS_MAX.get() {
            core.wait_for_watch_capacity(stream).await;
            submitted = 0;
        }
    }
}

/// The response to a client that may not create this watch.
fn watch_rejection(core: &Core, error: &Error) -> Bytes {
    let response = pb::WatchResponse {
        header: Some(header(core)),
        watch_id: -1,
        created: true,
        canceled: true,
        // Go's gRPC prints errors in this form.
        cancel_reason: format!("rpc error: code = {:?} desc = {error}", error.code()),
        ..Default::default()
    };
    response.encode_to_vec().into()
}

fn creates_watch(request: &Bytes) -> bool {
    let request = pb::WatchRequest::decode(request.clone()).unwrap_or_default().request_union;
    matches!(request, Some(pb::watch_request::RequestUnion::CreateRequest(_)))
}
