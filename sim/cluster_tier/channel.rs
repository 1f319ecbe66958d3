//! A client's connection to one member or proxy. It carries encoded messages over gRPC, the JSON
//! gateway or a WebSocket, and fails the run if the server violates the protocol.

mod error;
mod gateway;
mod grpc;
mod rpc;
mod style;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_harness::failure::Failure;
use norn_harness::rng::Rng;
use norn_node::{AuthCall, Error, Method};
use norn_proto::etcdserverpb as pb;
use norn_server::connections::tls::MaybeTlsStream;
use norn_server::platform::runtime::net::{Stream, address};
use norn_server::platform::runtime::time::timeout;
use prost::Message;
use tokio::sync::mpsc;

pub(crate) use self::error::CallError;
pub(crate) use self::rpc::Rpc;
pub(crate) use self::style::Style;
use self::style::{CallStyle, Entry};
use super::credentials::{PASSWORD, ROOT};
use super::state::{State, try_state};
use crate::checkers::model::validation::{Consistency, consistency};
use crate::workload::rpc::Request;

pub(crate) const CLIENT_PORT: u16 = 2379;
/// Length of the SHA-256 at the end of a snapshot.
const SNAPSHOT_CHECKSUM_BYTES: usize = 32;

#[derive(Clone)]
enum Transport {
    Http2(h2::client::SendRequest<Bytes>),
    Http1(gateway::Connection),
}

#[derive(Clone)]
pub(crate) struct Channel {
    host: usize,
    transport: Transport,
    connected_us: u64,
    style: Style,
    rng: Rc<RefCell<Rng>>,
    token: Rc<RefCell<Option<String>>>,
    /// Whether it authenticates as root when it needs a token.
    fetches_tokens: bool,
}

/// What a transport needs to run one call.
struct TransportCall {
    rpc: Rpc,
    token: Option<String>,
    deadline: Option<Duration>,
    style: CallStyle,
    requests: mpsc::UnboundedReceiver<Bytes>,
    /// It holds one response, so a client that does not read applies backpressure.
    responses: mpsc::Sender<Result<Bytes, CallError>>,
}

impl TransportCall {
    async fn deliver(
        responses: &mpsc::Sender<Result<Bytes, CallError>>,
        message: Bytes,
    ) -> Result<(), CallError> {
        responses.send(Ok(message)).await.map_err(|_| CallError::Silence)
    }
}

pub(crate) async fn connect(host: usize) -> Result<MaybeTlsStream, CallError> {
    let address = address(host).to_string();
    let stream = Stream::connect(&format!("{address}:{CLIENT_PORT}")).await;
    let stream = stream.map_err(|_| CallError::Silence)?;
    match try_state().as_ref().and_then(|state| state.dialling.as_ref()) {
        None => Ok(MaybeTlsStream::plain(stream)),
        Some(dialling) => dialling.connect(&address, stream).await.map_err(|_| CallError::Silence),
    }
}

/// A plain HTTP/2 connection, for clients that make their own requests.
pub(crate) async fn connect_http2(
    host: usize,
    within: Duration,
) -> Result<h2::client::SendRequest<Bytes>, CallError> {
    let connected = async { grpc::handshake(connect(host).await?, &Style::PLAIN).await };
    timeout(within, connected).await.map_err(|_| CallError::Silence)?
}

impl Channel {
    /// Connects as root, with gRPC's default settings.
    ///
    /// # Errors
    /// The member is unreachable.
    pub(crate) async fn open(host: usize, within: Duration) -> Result<Channel, CallError> {
        Channel::open_in_style(host, within, Style::PLAIN).await
    }

    pub(crate) async fn open_in_style(
        host: usize,
        within: Duration,
        style: Style,
    ) -> Result<Channel, CallError> {
        let opened = async {
            let mut channel = Channel::connect(host, style).await?;
            channel.fetches_tokens = try_state().is_some_and(|state| state.uses_tokens());
            if channel.fetches_tokens {
                channel.renew_token().await?;
            }
            Ok(channel)
        };
        timeout(within, opened).await.map_err(|_| CallError::Silence)?
    }

    /// Connects without credentials, and without a timeout.
    pub(crate) async fn connect(host: usize, style: Style) -> Result<Channel, CallError> {
        let connected_us = State::now_us();
        let wire = connect(host).await?;
        let transport = match style.entry {
            Entry::Grpc => Transport::Http2(grpc::handshake(wire, &style).await?),
            Entry::Json | Entry::WebSocket => Transport::Http1(gateway::handshake(wire).await?),
        };

        let rng = Rc::new(RefCell::new(Rng::new(style.seed)));
        Ok(Channel {
            host,
            transport,
            connected_us,
            style,
            rng,
            token: Rc::default(),
            fetches_tokens: false,
        })
    }

    pub(crate) fn is_grpc(&self) -> bool {
        self.style.is_grpc()
    }

    /// The same connection, with another caller's token or none.
    pub(crate) fn with_token(&self, token: Option<&str>) -> Channel {
        let token = Rc::new(RefCell::new(token.map(str::to_owned)));
        Channel { token, fetches_tokens: false, ..self.clone() }
    }

    pub(super) async fn renew_token(&self) -> Result<(), CallError> {
        self.token.replace(None);
        let request = pb::AuthenticateRequest { name: ROOT.into(), password: PASSWORD.into() };
        let rpc = Rpc::of(Method::Auth(AuthCall::Authenticate));

        match self.unary(rpc, request.encode_to_vec().into(), None).await {
            Ok(response) => {
                self.token.replace(Some(decode::<pb::AuthenticateResponse>(response).token));
                Ok(())
            }
            // Authentication is not enabled yet.
            Err(broken) if broken.error() == Error::NotEnabledAuth => Ok(()),
            Err(broken) => Err(broken),
        }
    }

    /// Makes a unary call with encoded messages.
    ///
    /// # Errors
    /// There is no successful response.
    pub(crate) async fn call(
        &self,
        method: Method,
        body: Bytes,
        within: Duration,
        sends_deadline: bool,
    ) -> Result<Bytes, CallError> {
        let pending = self.call_rpc(Rpc::of(method), body, sends_deadline.then_some(within));
        timeout(within, pending).await.map_err(|_| CallError::Silence)?
    }

    /// Makes a unary call with typed messages, and without a timeout.
    pub(crate) async fn request<R: Message + Default>(
        &self,
        rpc: Rpc,
        request: &impl Message,
    ) -> Result<R, CallError> {
        self.call_rpc(rpc, request.encode_to_vec().into(), None).await.map(decode)
    }

    pub(crate) async fn call_rpc(
        &self,
        rpc: Rpc,
        body: Bytes,
        deadline: Option<Duration>,
    ) -> Result<Bytes, CallError> {
        self.retry_with_new_token(|| self.unary(rpc, body.clone(), deadline)).await
    }

    /// Makes a call. If the token is rejected, this fetches a new one and retries once.
    pub(super) async fn retry_with_new_token<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Result<T, CallError> {
        match call().await {
            Err(broken) if self.fetches_tokens && broken.needs_new_token() => {
                self.renew_token().await?;
                call().await
            }
            response => response,
        }
    }

    async fn unary(
        &self,
        rpc: Rpc,
        body: Bytes,
        deadline: Option<Duration>,
    ) -> Result<Bytes, CallError> {
        let request = rpc.modelled_as.and_then(|method| Request::decode(method, &body));
        self.checked(request, deadline, self.unchecked_unary(rpc, body, deadline)).await
    }

    /// Runs a call, and compares its result with the model.
    pub(super) async fn checked(
        &self,
        request: Option<Request>,
        deadline: Option<Duration>,
        call: impl Future<Output = Result<Bytes, CallError>>,
    ) -> Result<Bytes, CallError> {
        let (Some(state), Some(request)) = (try_state(), request) else { return call.await };
        let mut exchange =
            state.begin_exchange(Some(self.host), request, self.token.borrow().clone(), deadline);
        exchange.connected_us = Some(self.connected_us);

        let before = state.member_turns(self.host);
        let result = call.await;

        // I/O threads serve reads too, which the node's monitors do not see.
        if let (Request::Range(_) | Request::RangeStream(_) | Request::Txn(_), Ok(_)) =
            (&exchange.request, &result)
            && consistency(&exchange.request) == Consistency::Linearizable
            && let Some((incarnation, sent, _)) = before
            && let Some((now, _, confirmed)) = state.member_turns(self.host)
            && now == incarnation
            && confirmed <= sent
        {
            state.fail(Failure::new(
                "A read is released only after a quorum has responded to a later heartbeat.",
                format!(
                    "n{}: {:?} was sent after turn {sent}; confirmed: {confirmed}",
                    self.host + 1,
                    exchange.request
                ),
            ));
        }

        state.end_exchange(&exchange, &result.clone().map_err(CallError::into_failure));
        result
    }

    async fn unchecked_unary(
        &self,
        rpc: Rpc,
        body: Bytes,
        deadline: Option<Duration>,
    ) -> Result<Bytes, CallError> {
        let mut responses = self.stream(rpc, body, deadline);
        match (responses.recv().await?, responses.recv().await?) {
            (Some(response), None) => Ok(response),
            // A member that shuts down ends its streams.
            (None, _) if rpc == Rpc::of(Method::LeaseKeepAlive) => Err(CallError::Silence),
            other => Err(error::violation(
                "A unary call has one response.",
                format!("{rpc:?}: {other:?}"),
            )),
        }
    }

    /// Starts a call with one request.
    pub(crate) fn stream(&self, rpc: Rpc, body: Bytes, deadline: Option<Duration>) -> Responses {
        let (requests, responses) = self.start(rpc, deadline);
        requests.send(body).expect("the call has not run yet");
        responses
    }

    /// Reads a RangeStream to its end, and merges the chunks.
    pub(super) async fn range_in_chunks(
        &self,
        range: &pb::RangeRequest,
    ) -> Result<pb::RangeResponse, CallError> {
        let read = async {
            let mut chunks = self.stream(Rpc::RANGE_STREAM, range.encode_to_vec().into(), None);
            let mut whole = pb::RangeResponse::default();
            while let Some(chunk) = chunks.recv().await? {
                crate::workload::wire::append_chunk(&mut whole, chunk);
            }
            Ok(whole.encode_to_vec().into())
        };
        self.checked(Some(Request::RangeStream(range.clone())), None, read).await.map(decode)
    }

    /// Runs a call in a task of its own. Returns both directions of its stream.
    fn start(
        &self,
        rpc: Rpc,
        deadline: Option<Duration>,
    ) -> (mpsc::UnboundedSender<Bytes>, Responses) {
        let (sender, requests) = mpsc::unbounded_channel();
        let (responses, receiver) = mpsc::channel(1);
        let style = self.style.draw_call(&mut self.rng.borrow_mut());
        let token = self.token.borrow().clone();
        let exchange =
            TransportCall { rpc, token, deadline, style, requests, responses: responses.clone() };

        let transport = self.transport.clone();
        let is_websocket = self.style.entry == Entry::WebSocket && rpc == Rpc::WATCH;
        spawn_local(async move {
            let run = async {
                match transport {
                    Transport::Http2(connection) => grpc::run(connection, exchange).await,
                    Transport::Http1(connection) if is_websocket => {
                        gateway::run_websocket(connection, exchange).await
                    }
                    Transport::Http1(connection) => gateway::run(connection, exchange).await,
                }
            };
            tokio::select! {
                biased;
                // Dropping the transport's future cancels the call.
                () = responses.closed() => {}
                ended = run => if let Err(broken) = ended {
                    let _ = responses.send(Err(broken)).await;
                },
            }
        });
        (sender, Responses(receiver))
    }

    /// Creates a watch stream.
    pub(crate) fn watch(&self) -> WatchStream {
        let (requests, responses) = self.start(Rpc::WATCH, None);
        WatchStream { requests, responses }
    }

    /// Downloads a whole snapshot.
    pub(crate) async fn snapshot(&self) -> Result<Vec<u8>, CallError> {
        let mut saved = Vec::new();
        let database = async {
            saved = self.download().await?;
            let blob = Bytes::copy_from_slice(&saved[..saved.len() - SNAPSHOT_CHECKSUM_BYTES]);
            Ok(pb::SnapshotResponse { blob, ..Default::default() }.encode_to_vec().into())
        };
        self.checked(Some(Request::Snapshot(Default::default())), None, database).await?;
        Ok(saved)
    }

    async fn download(&self) -> Result<Vec<u8>, CallError> {
        let mut parts = self.stream(Rpc::of(Method::Export), Bytes::new(), None);
        let mut saved = Vec::new();
        let mut announced = None;
        while let Some(part) = parts.recv().await? {
            let part: pb::SnapshotResponse = decode(part);
            saved.extend_from_slice(&part.blob);
            // The checksum follows the last remaining byte.
            let total = saved.len() + part.remaining_bytes as usize + SNAPSHOT_CHECKSUM_BYTES;
            if *announced.get_or_insert(total) != total && part.remaining_bytes > 0 {
                break;
            }
        }

        if announced != Some(saved.len()) {
            let detail = format!("{} of {announced:?} bytes", saved.len());
            return Err(error::violation("A saved snapshot is complete.", detail));
        }
        Ok(saved)
    }
}

/// Decodes a response. One that is malformed fails the run.
pub(crate) fn decode<M: Message + Default>(body: Bytes) -> M {
    M::decode(body).expect("a response has the type of its method")
}

/// The responses of a call. Dropping them cancels it.
pub(crate) struct Responses(mpsc::Receiver<Result<Bytes, CallError>>);

impl Responses {
    /// Receives the next response, or `None` if the server ended the call with status OK.
    ///
    /// # Errors
    /// The server ended it with another status, or the connection broke.
    pub(crate) async fn recv(&mut self) -> Result<Option<Bytes>, CallError> {
        self.0.recv().await.transpose()
    }
}

/// A bidirectional watch stream.
pub(crate) struct WatchStream {
    requests: mpsc::UnboundedSender<Bytes>,
    responses: Responses,
}

impl WatchStream {
    /// A stream that has ended reports why in [`WatchStream::recv`].
    pub(crate) fn send(&self, message: &Bytes) {
        let _ = self.requests.send(message.clone());
    }

    /// See [`Responses::recv`].
    pub(crate) async fn recv(&mut self) -> Result<Option<pb::WatchResponse>, CallError> {
        Ok(self.responses.recv().await?.map(decode))
    }
}
