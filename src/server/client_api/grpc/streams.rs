//! Streaming calls: watches, lease keep-alives, range streams and snapshots.

use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{iter, poll_fn};
use futures_util::{Stream, StreamExt as _};
use norn_knobs::Knob;
use norn_node::{Code, Credentials, Error, Method, NodeInput, RangeStream, StreamId, StreamStep};
use norn_proto::etcdserverpb as pb;
use norn_storage::{DiskRead, FileName};
use prost::{Message, encoding};
use sha2::{Digest, Sha256};

use super::generator::generate;
pub use super::leader_calls::{downgrade, promote, time_to_live};
use super::leader_calls::{header, renew};
use super::request_stream::RequestStream;
use crate::admission::budget::Use;
use crate::client_api::auth::Caller;
use crate::connections::reply::{
    Body, BodyPart, FRAME_HEAD_BYTES, Status, frame_head, frame_lengths, framed,
};
use crate::connections::threads::response_reader::{ResponseReader, Step};
use crate::event_loop::{Core, UnaryResponse};
use crate::platform::runtime::disk::Reader;
use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{self, task, time};
use crate::telemetry::metrics::StreamFailure;

/// Number of parts buffered for the connection before the producer pauses.
const PARTS_MAX: Knob<usize> = Knob::new(4, 1..=2);
/// Chunks of a range that are read on this thread before another thread reads the rest. Most ranges
/// are smaller, and waking another thread costs as much as reading a hundred keys.
const INLINE_CHUNKS: Knob<usize> = Knob::new(10, 1..=3);
/// Size of the slices in which a connection takes a large watch response: one HTTP/2 frame.
const SLICE_BYTES: Knob<usize> = Knob::new(16 << 10, 30..=1_000);
/// Bytes per message of a snapshot, as etcd sends them.
const BLOB_BYTES: Knob<usize> = Knob::new(32 << 10, 1_000..=8_000);
/// Number of consecutive checks without a leader after which a stream that requires one ends.
/// Checks are one election timeout apart.
const LEADERLESS_CHECKS_MAX: u32 = 3;
/// Number of watch requests passed to the node between checks for backpressure. Each has at most
/// one response, so this and `RESPONSES_IN_FLIGHT_MAX` bound what a client that never reads can
/// leave buffered.
const WATCH_REQUESTS_MAX: Knob<usize> = Knob::new(64, 1..=3);
/// Number of concurrent renewals per stream. A follower forwards each to the leader in a separate
/// request.
const RENEWALS_MAX: Knob<usize> = Knob::new(32, 1..=3);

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

/// Decodes a stream message. The error message is grpc-go's for streams, which differs from that
/// for unary calls.
///
/// # Errors
/// The bytes are not a valid message.
pub fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| {
        let text = format!("grpc: failed to unmarshal the received message: {error}");
        Status::new(Code::Internal, text)
    })
}

/// Checks that a message can be decoded, and returns its bytes. Callers that decode it later cannot
/// fail.
///
/// # Errors
/// The bytes are not a valid message.
pub fn validate_message<M: Message + Default>(message: Bytes) -> Result<Bytes, Status> {
    decode::<M>(message.clone()).map(|_| message)
}

/// Resolves when the cluster has had no leader for too long.
async fn wait_until_leaderless(core: Rc<Core>) {
    let mut checks = 0;
    let every = Duration::from_millis(core.with_node(|node| node.config().election_ms()));
    while checks < LEADERLESS_CHECKS_MAX {
        time::sleep(every).await;
        checks = if core.with_node(|node| node.has_leader()) { 0 } else { checks + 1 };
    }
}

/// Serves a LeaseKeepAlive stream. Responses are produced when the connection polls for them, so a
/// renewal needs no task or queue.
pub fn keep_alive(requests_in: RequestStream, needs_leader: bool) -> Body {
    let core = Rc::clone(&requests_in.caller.core);
    let leaderless = needs_leader.then(|| Box::pin(wait_until_leaderless(Rc::clone(&core))));
    let mut stream =
        KeepAliveStream { core, requests: requests_in, leaderless, is_renewing: false };
    Body::from_stream(generate(async move |yielder| {
        loop {
            let (replies, end) = stream.next().await;
            for reply in replies {
                yielder.send(BodyPart::Message(framed(&reply))).await;
            }
            if let Some(status) = end {
                return status;
            }
        }
    }))
}

/// The renewals of one stream, which are served in order.
struct KeepAliveStream<L> {
    core: Rc<Core>,
    requests: RequestStream,
    /// Resolves when the cluster has had no leader for too long. `None` if the client does not
    /// require a leader.
    leaderless: Option<Pin<Box<L>>>,
    is_renewing: bool,
}

impl<L: Future<Output = ()>> KeepAliveStream<L> {
    /// Returns the next responses, and the status if the stream ends after them. Renewals that
    /// arrive together share a turn. A client with many leases sends them all at once, and gives up
    /// on those without a response within seconds.
    async fn next(&mut self) -> (Vec<Bytes>, Option<Status>) {
        let KeepAliveStream { core, requests: requests_in, leaderless, is_renewing: is_answering } =
            self;
        let responses = async {
            let (mut renewals, mut end) = (Vec::new(), None);
            let mut next = Some(requests_in.next().await);
            while let Some(received) = next {
                match received.map(|received| {
                    received.and_then(validate_message::<pb::LeaseKeepAliveRequest>)
                }) {
                    Some(Ok(message)) => renewals.push((requests_in.caller.clone(), message)),
                    Some(Err(status)) => {
                        core.grpc_metrics.borrow_mut().stream_failed(StreamFailure::LeaseReceive);
                        end = Some(status);
                        break;
                    }
                    None => {
                        end = Some(Status::OK);
                        break;
                    }
                }
                next =
                    if renewals.len() < RENEWALS_MAX.get() { requests_in.try_next() } else { None };
            }
            *is_answering = !renewals.is_empty();
            let span = requests_in.span.as_ref();
            let renewed = renewals.into_iter().map(async |(caller, message)| {
                let _span = span.map(|span| span.operation(&message));
                renew(&caller, message).await
            });
            let mut replies = Vec::new();
            for reply in join_all(renewed).await {
                match reply {
                    Ok(reply) => replies.push(reply),
                    Err(status) => {
                        end = Some(status);
                        break;
                    }
                }
            }
            (replies, end)
        };
        let responses = match leaderless {
            None => responses.await,
            Some(leaderless) => runtime::select! {
                responses = responses => responses,
                () = leaderless => (Vec::new(), Some(Error::NoLeader.into())),
            },
        };
        self.is_renewing = false;
        responses
    }
}

impl<L> Drop for KeepAliveStream<L> {
    fn drop(&mut self) {
        if self.is_renewing {
            // The client has gone.
            self.core.grpc_metrics.borrow_mut().stream_failed(StreamFailure::LeaseSend);
        }
    }
}

pub async fn range(caller: &Caller, message: Bytes) -> Result<Body, Status> {
    range_from(None, caller, message).await
}

/// Serves a RangeStream for the client at `remote`.
pub(super) async fn range_from(
    remote: Option<SocketAddr>,
    caller: &Caller,
    message: Bytes,
) -> Result<Body, Status> {
    let encoded = message.clone();
    let request: pb::RangeRequest = decode(message)?;
    let mut stream = RangeStream::new(&request)?.with_length_prefix(frame_head);
    if request.limit < 0 {
        return range_as_one_chunk(remote, caller, encoded).await;
    }
    if !stream.is_serializable {
        caller.call(Method::Barrier, Bytes::new()).await?;
    }
    caller.call(Method::MayRead, encoded).await?;
    let (core, account) = (Rc::clone(&caller.core), Arc::clone(&caller.client_at(remote).account));
    let mut reader = ResponseReader::new(caller.shared_node(), account);
    // An error before the first chunk fails the whole call, so no stream is opened until then.
    let first = core.check_read_result(next_chunk(&mut reader, &mut stream).await)?;
    let (sender, mut parts) = mpsc::channel(PARTS_MAX.get());
    task::spawn_local(async move {
        // `send_chunks` also reports an error to the client.
        let _ = core.check_read_result(
            match send_chunks(reader, stream, sender, INLINE_CHUNKS.get()).await {
                Ok(Some((reader, stream, sender))) => {
                    runtime::run_on_helper(send_chunks(reader, stream, sender, usize::MAX)).await
                }
                done => done,
            },
        );
    });
    let rest = poll_fn(move |cx| parts.poll_recv(cx));
    Ok(Body::from_stream(iter(first.map(BodyPart::Message)).chain(rest)))
}

/// With a negative limit, etcd sends the response of a Range as the only chunk.
async fn range_as_one_chunk(
    remote: Option<SocketAddr>,
    caller: &Caller,
    request: Bytes,
) -> Result<Body, Status> {
    let chunk_prefix = |len: usize| {
        let mut field = Vec::new();
        encoding::encode_key(1, encoding::WireType::LengthDelimited, &mut field);
        encoding::encode_varint(len as u64, &mut field);
        [&frame_head(field.len() + len)[..], &field].concat()
    };
    match caller.call_streamed(remote, caller.by.clone(), Method::Range, request).await? {
        UnaryResponse::Whole(range) => {
            let chunk = [&chunk_prefix(range.len())[..], &range].concat().into();
            let chunk = caller.client_at(remote).account.charge_buffer(Use::Responses, chunk);
            Ok(Body::from_stream(iter([BodyPart::Message(chunk), BodyPart::End(Status::OK)])))
        }
        UnaryResponse::Parts(mut parts) => Ok(Body::from_stream(
            poll_fn(move |cx| parts.poll_part(cx)).map(move |part| match part {
                BodyPart::Message(prefix) => {
                    BodyPart::Message(chunk_prefix(frame_lengths(&prefix).sum()).into())
                }
                part => part,
            }),
        )),
    }
}

/// Sends up to `count` more chunks of a range. Returns its arguments if there may be more.
async fn send_chunks(
    mut reader: ResponseReader,
    mut stream: RangeStream,
    sender: mpsc::Sender<BodyPart>,
    count: usize,
) -> Result<Option<(ResponseReader, RangeStream, mpsc::Sender<BodyPart>)>, Error> {
    for _ in 0..count {
        let next = runtime::select! {
            next = next_chunk(&mut reader, &mut stream) => next,
            () = sender.closed() => return Ok(None),
        };
        let Ok(Some(chunk)) = next else {
            let status = next.as_ref().map_or_else(|error| error.clone().into(), |_| Status::OK);
            let _ = sender.send(BodyPart::End(status)).await;
            return next.map(|_| None);
        };
        let _ = sender.send(BodyPart::Message(chunk)).await;
    }
    Ok(Some((reader, stream, sender)))
}

/// The next message of the stream. `None`: there are no more.
async fn next_chunk(
    reader: &mut ResponseReader,
    stream: &mut RangeStream,
) -> Result<Option<Bytes>, Error> {
    loop {
        let step = reader.step(|node| {
            let step = match stream.next(node) {
                Ok(StreamStep::Later) => Step::Partial,
                Ok(StreamStep::Message(chunk)) => Step::Chunk(chunk),
                end => Step::Other(end.map(|_| None)),
            };
            (step, stream.would_block())
        });
        match step.await {
            Step::Partial => {}
            Step::Chunk(chunk) => return Ok(Some(chunk)),
            Step::Other(end) => return end,
        }
    }
}

pub async fn snapshot(caller: &Caller) -> Result<Body, Status> {
    let began = Instant::now();
    let file = caller.core.export(caller.by.clone()).await?;
    let version = caller.with_node(|node| node.storage_version()).unwrap_or_default();
    let (sender, parts) = mpsc::channel(PARTS_MAX.get());
    let core = Rc::clone(&caller.core);
    task::spawn_local(async move {
        runtime::run_on_helper(send_file(core.reader(), file.name().clone(), version, sender))
            .await;
        core.disk_metrics.export.observe(began.elapsed());
    });
    Ok(Body::Stream(parts))
}

/// Sends a file, its hash, and the end of the call.
async fn send_file(reader: Reader, file: FileName, version: String, parts: mpsc::Sender<BodyPart>) {
    let sent = send_blobs(&reader, &file, &version, &parts).await;
    let _ = parts.send(BodyPart::End(sent.err().unwrap_or(Status::OK))).await;
}

async fn send_blobs(
    reader: &Reader,
    file: &FileName,
    version: &str,
    parts: &mpsc::Sender<BodyPart>,
) -> Result<(), Status> {
    let failed = |error: norn_storage::DiskError| Status::new(Code::Internal, error.to_string());
    let len = reader.len(file).map_err(failed)?.unwrap_or(0);
    let mut hash = Sha256::new();
    let mut sent = 0;
    while sent < len {
        // Lets other tasks run first.
        task::yield_now().await;
        let blob = reader.read_at(file, sent, BLOB_BYTES.get()).map_err(failed)?;
        hash.update(&blob);
        if blob.is_empty() {
            return Err(Status::new(Code::Internal, format!("{file} ends early")));
        }
        sent += blob.len() as u64;
        let remaining_bytes = len - sent;
        let message = pb::SnapshotResponse {
            remaining_bytes,
            blob,
            version: version.to_owned(),
            ..Default::default()
        };
        let mut frame = Vec::with_capacity(FRAME_HEAD_BYTES + message.encoded_len());
        frame.extend_from_slice(&frame_head(message.encoded_len()));
        message.encode(&mut frame).expect("a vector grows");
        if parts.send(BodyPart::Message(frame.into())).await.is_err() {
            return Ok(());
        }
    }
    let blob = Bytes::copy_from_slice(&hash.finalize());
    let message = pb::SnapshotResponse { blob, version: version.to_owned(), ..Default::default() };
    let _ = parts.send(BodyPart::Message(framed(&message.encode_to_vec()))).await;
    Ok(())
}
