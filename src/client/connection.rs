//! One HTTP/2 connection to a member, and the gRPC calls on it.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{Ping, RecvStream, SendStream};
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, Request, StatusCode, Uri, Version};
use tokio::select;

use crate::error::AttemptError;
use crate::frames::FrameDecoder;
use crate::keepalive::{KeepaliveConfig, KeepaliveState, MonitoredStream};
use crate::runtime::{AsyncStream, Runtime};
use crate::status::{Code, Status};

/// The connection's flow-control window: the largest that HTTP/2 allows. `h2` releases it only as
/// streams are read, so it must exceed the windows of all streams that may stay unread.
const CONNECTION_WINDOW: u32 = i32::MAX as u32;
/// `h2` closes a connection when its unread small frames exceed this budget. That would let unread
/// streams end the others, and their windows bound these frames already.
const SMALL_FRAMES_COST_MAX: usize = usize::MAX;
/// `h2`'s limit on locally reset streams. Its default would close a connection with many watches.
const RESET_STREAMS_MAX: usize = 1_000_000;

/// What a connection is used for. HTTP/2 gives all its streams the same window, which is the data
/// that an unread stream holds in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionRole {
    /// Unary calls and the first few streams.
    Primary,
    /// The streams for which the primary connection has no capacity.
    Overflow,
}

impl ConnectionRole {
    fn stream_window(self) -> u32 {
        match self {
            // Large, so that ranges and snapshots do not wait for window updates.
            ConnectionRole::Primary => 4 << 20,
            ConnectionRole::Overflow => 256 << 10,
        }
    }

    /// Maximum number of long-lived streams on one connection.
    fn streams_max(self) -> usize {
        match self {
            // Unread, they hold 64 MiB.
            ConnectionRole::Primary => 16,
            // Unread, they take half of the connection's window.
            ConnectionRole::Overflow => 4096,
        }
    }
}

/// The `:scheme` and `:authority` of a connection's requests.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    pub scheme: Scheme,
    pub authority: Authority,
}

pub(crate) struct Connection {
    sender: SendRequest<Bytes>,
    origin: Origin,
    role: ConnectionRole,
    pub keepalive: Arc<KeepaliveState>,
    /// Index of the endpoint in the client's list.
    pub endpoint: usize,
    /// Held while an auth token is fetched. Each connection has its own, so that a member that does
    /// not respond cannot block the calls that have failed over.
    pub token_fetch_lock: tokio::sync::Mutex<()>,
}

/// Whether a call is unary or a long-lived stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// One request and one response.
    Unary,
    /// A stream that may be idle for hours.
    Stream,
}

impl Connection {
    /// Performs the HTTP/2 handshake and waits for a PING ack. An accepted TCP connection proves
    /// nothing: the kernel accepts connections for a paused process, too.
    ///
    /// # Errors
    /// The peer closes the connection or does not speak HTTP/2.
    pub(crate) async fn handshake(
        runtime: &Arc<dyn Runtime>,
        stream: Box<dyn AsyncStream>,
        origin: Origin,
        config: KeepaliveConfig,
        endpoint: usize,
        role: ConnectionRole,
    ) -> io::Result<Connection> {
        let keepalive = Arc::new(KeepaliveState::default());
        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(role.stream_window())
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_local_error_reset_streams(Some(RESET_STREAMS_MAX))
            .data_frame_budget(SMALL_FRAMES_COST_MAX)
            .enable_push(false);
        let counted = MonitoredStream::new(stream, Arc::clone(&keepalive));
        let (sender, mut connection) =
            builder.handshake::<_, Bytes>(counted).await.map_err(io::Error::other)?;

        let mut pings = connection.ping_pong();
        if let Some(pings) = &mut pings {
            let mut first_ping = pin!(pings.ping(Ping::opaque()));
            select! {
                biased;
                response = &mut first_ping => response.map(|_| ()).map_err(io::Error::other)?,
                ended = &mut connection => {
                    let message = "the server closed the connection";
                    let closed = || io::Error::new(io::ErrorKind::ConnectionReset, message);
                    return Err(ended.err().map_or_else(closed, io::Error::other));
                }
            }
        }

        let task_runtime = Arc::clone(runtime);
        let watched = Arc::clone(&keepalive);
        runtime.spawn(Box::pin(async move {
            // Calls on the connection see the error themselves. The task ends once no handle or
            // call is left.
            select! {
                _ = connection => {}
                () = watched.run(&*task_runtime, pings, config) => {}
            }
        }));

        let token_fetch_lock = tokio::sync::Mutex::new(());
        Ok(Connection { sender, origin, role, keepalive, endpoint, token_fetch_lock })
    }

    /// Whether another call of this kind fits within the server's limit on concurrent streams, and
    /// within ours.
    pub(crate) fn has_capacity(&self, kind: CallKind) -> bool {
        self.fits(kind, self.keepalive.streams.load(Relaxed))
    }

    fn fits(&self, kind: CallKind, streams: usize) -> bool {
        let open = self.keepalive.calls.load(Relaxed) + streams;
        // A server may announce a limit of zero for a while. Another connection would not help.
        open < self.sender.current_max_send_streams().max(1)
            && (kind == CallKind::Unary || streams < self.role.streams_max())
    }

    /// Counts a call as open. Returns `None` for a stream if other calls have taken the capacity
    /// since this connection was chosen.
    pub(crate) fn reserve(&self, kind: CallKind) -> Option<OpenCallGuard> {
        if kind == CallKind::Unary {
            return Some(self.reserve_unary());
        }

        let one_more = |streams| self.fits(kind, streams).then_some(streams + 1);
        self.keepalive.streams.try_update(Relaxed, Relaxed, one_more).ok()?;
        Some(OpenCallGuard { keepalive: Arc::clone(&self.keepalive), kind })
    }

    /// Counts a unary call as open.
    pub(crate) fn reserve_unary(&self) -> OpenCallGuard {
        self.keepalive.calls.fetch_add(1, Relaxed);
        OpenCallGuard { keepalive: Arc::clone(&self.keepalive), kind: CallKind::Unary }
    }

    pub(crate) async fn call(
        &self,
        path: PathAndQuery,
        headers: HeaderMap,
        guard: OpenCallGuard,
        response_bytes_max: usize,
    ) -> Result<RpcStream, AttemptError> {
        let unsent = |error: h2::Error| AttemptError::not_sent(error.to_string());
        let mut sender = self.sender.clone().ready().await.map_err(unsent)?;

        let mut uri = http::uri::Parts::default();
        uri.scheme = Some(self.origin.scheme.clone());
        uri.authority = Some(self.origin.authority.clone());
        uri.path_and_query = Some(path);
        let mut request = Request::new(());
        *request.method_mut() = http::Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = Uri::from_parts(uri).expect("it has all three parts");
        *request.headers_mut() = headers;

        let (response, requests) = sender.send_request(request, false).map_err(unsent)?;
        let frames = FrameDecoder::new(response_bytes_max);
        Ok(RpcStream { send: requests, recv: RecvState::Headers(response), frames, _open: guard })
    }
}

/// Counts a call as open until dropped.
pub(crate) struct OpenCallGuard {
    keepalive: Arc<KeepaliveState>,
    kind: CallKind,
}

impl OpenCallGuard {
    fn count(&self) -> &AtomicUsize {
        match self.kind {
            CallKind::Unary => &self.keepalive.calls,
            CallKind::Stream => &self.keepalive.streams,
        }
    }
}

impl Drop for OpenCallGuard {
    fn drop(&mut self) {
        self.count().fetch_sub(1, Relaxed);
    }
}

enum RecvState {
    Headers(ResponseFuture),
    Body(RecvStream),
    /// All messages were read. The status follows.
    Trailers(RecvStream),
    Closed,
}

/// The HTTP/2 stream of one RPC. Dropping it cancels the RPC.
pub(crate) struct RpcStream {
    send: SendStream<Bytes>,
    recv: RecvState,
    frames: FrameDecoder,
    _open: OpenCallGuard,
}

impl RpcStream {
    /// Sends a length-prefixed message.
    pub(crate) fn send(&mut self, framed: Bytes, is_last: bool) -> Result<(), AttemptError> {
        self.send.send_data(framed, is_last).map_err(AttemptError::from)
    }

    /// Returns the next response, or `None` if the call ended with status OK.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, AttemptError> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    pub(crate) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, AttemptError>> {
        loop {
            match &mut self.recv {
                RecvState::Headers(response) => {
                    let (head, body) = match ready!(std::pin::Pin::new(response).poll(cx)) {
                        Ok(response) => response.into_parts(),
                        Err(error) => return self.fail_transport(error),
                    };
                    if let Some(status) = Status::from_headers(&head.headers) {
                        return self.finish(status);
                    }
                    if head.status != StatusCode::OK {
                        return self.finish(Status::from_http(head.status));
                    }
                    self.recv = RecvState::Body(body);
                }
                RecvState::Body(body) => {
                    match self.frames.next() {
                        Ok(Some(message)) => return Poll::Ready(Ok(Some(message))),
                        Ok(None) => {}
                        Err(status) => return self.fail_decode(status),
                    }
                    match ready!(body.poll_data(cx)) {
                        Some(Ok(data)) => {
                            // This fails only if more capacity is released than was received.
                            let _ = body.flow_control().release_capacity(data.len());
                            self.frames.push(data);
                        }
                        Some(Err(error)) => return self.fail_transport(error),
                        None => {
                            let RecvState::Body(body) =
                                std::mem::replace(&mut self.recv, RecvState::Closed)
                            else {
                                unreachable!("the state was matched above")
                            };
                            self.recv = RecvState::Trailers(body);
                        }
                    }
                }
                RecvState::Trailers(body) => {
                    let trailers = match ready!(body.poll_trailers(cx)) {
                        Ok(trailers) => trailers,
                        Err(error) => return self.fail_transport(error),
                    };
                    let silent = || {
                        let text = "server closed the stream without sending trailers";
                        Status::new(Code::Internal, text)
                    };
                    let status = trailers.as_ref().and_then(Status::from_headers);
                    return self.finish(status.unwrap_or_else(silent));
                }
                RecvState::Closed => return Poll::Ready(Ok(None)),
            }
        }
    }

    fn finish(&mut self, status: Status) -> Poll<Result<Option<Bytes>, AttemptError>> {
        self.recv = RecvState::Closed;
        Poll::Ready(match status.code {
            Code::Ok => Ok(None),
            _ => Err(AttemptError::responded(status)),
        })
    }

    fn fail_transport(&mut self, error: h2::Error) -> Poll<Result<Option<Bytes>, AttemptError>> {
        self.recv = RecvState::Closed;
        Poll::Ready(Err(error.into()))
    }

    /// Fails a call whose response cannot be decoded. The server did respond, so the request has
    /// taken effect.
    fn fail_decode(&mut self, status: Status) -> Poll<Result<Option<Bytes>, AttemptError>> {
        self.recv = RecvState::Closed;
        Poll::Ready(Err(AttemptError { status, outcome: crate::error::AttemptOutcome::Lost }))
    }
}
