//! The generated gRPC clients on simulated connections. tonic's transport needs tokio's runtime, so
//! HTTP/2 is driven by the client's simulated machine instead.

use std::cell::RefCell;
use std::error::Error as _;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use h2::{Reason, RecvStream, SendStream};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Response, Uri};
use http_body::{Body, Frame};
use http_body_util::BodyExt;
use madsim::task::spawn_local;
use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use norn_proto::etcdserverpb::auth_client::AuthClient;
use norn_proto::etcdserverpb::cluster_client::ClusterClient;
use norn_proto::etcdserverpb::kv_client::KvClient;
use norn_proto::etcdserverpb::lease_client::LeaseClient;
use norn_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use norn_proto::etcdserverpb::watch_client::WatchClient;
use norn_server::runtime::net::{Stream, address};
use norn_server::runtime::time::timeout;
use norn_server::tls::MaybeTlsStream;
use prost::Message;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use super::credentials::{PASSWORD, ROOT};
use super::state::try_state;
use crate::workload::retries::AttemptError;

pub const CLIENT_PORT: u16 = 2379;
/// `h2`'s limit on unread small frames. By default it closes the connection after about 200, and a
/// member limited to one response in flight sends each event in its own frame.
const SMALL_FRAMES_COST_MAX: usize = 64 << 20;

/// Why a call failed.
#[derive(Clone, Debug)]
pub enum CallError {
    /// The server returned an error status with this message.
    Status(String),
    /// The server reset the stream without a status.
    Canceled,
    /// The server guarantees that it did not process the request.
    Untouched,
    /// The connection broke, or the call timed out.
    Silence,
}

impl From<&h2::Error> for CallError {
    /// As in grpc-go: a stream that is refused, or that a `GOAWAY` excludes, was not processed.
    fn from(error: &h2::Error) -> CallError {
        let (is_theirs, reason) = (error.is_remote(), error.reason());
        match reason {
            Some(Reason::REFUSED_STREAM) if is_theirs => CallError::Untouched,
            Some(Reason::CANCEL) if is_theirs && error.is_reset() => CallError::Canceled,
            Some(Reason::NO_ERROR) if is_theirs && error.is_go_away() => CallError::Untouched,
            _ => CallError::Silence,
        }
    }
}

impl From<h2::Error> for CallError {
    fn from(error: h2::Error) -> CallError {
        CallError::from(&error)
    }
}

impl From<Status> for CallError {
    /// A status with a source error was produced on the client side.
    fn from(status: Status) -> CallError {
        let mut cause = status.source();
        if cause.is_none() {
            return CallError::Status(status.message().to_owned());
        }
        while let Some(error) = cause {
            if let Some(error) = error.downcast_ref::<h2::Error>() {
                return error.into();
            }
            cause = error.source();
        }
        CallError::Silence
    }
}

impl CallError {
    /// The node's error, if the status carries one. Otherwise a timeout.
    pub fn error(&self) -> Error {
        let CallError::Status(text) = self else { return Error::Timeout };
        let known = Error::FIXED.iter().find(|error| error.to_string() == *text);
        known.cloned().unwrap_or(Error::Timeout)
    }

    /// Whether the server timed the request out, so that its outcome is unknown.
    pub fn is_timeout(&self) -> bool {
        matches!(self, CallError::Status(text) if text.contains("request timed out"))
    }

    /// Whether the request was rejected because of its token, and so had no effect.
    fn needs_new_token(&self) -> bool {
        let refusals = [Error::InvalidAuthToken, Error::UserEmpty, Error::AuthOldRevision];
        matches!(self, CallError::Status(_)) && refusals.contains(&self.error())
    }

    /// Classifies the error for the client's retry rules.
    pub fn to_attempt_error(&self) -> AttemptError {
        match self {
            CallError::Status(_) => AttemptError::Said(self.error()),
            // The only error with this code.
            CallError::Canceled => AttemptError::Said(Error::WatchCanceled),
            CallError::Untouched | CallError::Silence => AttemptError::Broken,
        }
    }
}

/// A connection to one member.
#[derive(Clone)]
pub struct Channel {
    sender: SendRequest<Bytes>,
    /// The caller's auth token, if the members require one.
    token: Rc<RefCell<Option<HeaderValue>>>,
    uses_tokens: bool,
}

impl Channel {
    /// # Errors
    /// The member is unreachable.
    pub async fn open(host: usize, timeout_after: Duration) -> Result<Channel, CallError> {
        let opened = async {
            let address = address(host).to_string();
            let target = format!("{address}:{CLIENT_PORT}");
            let stream = Stream::connect(&target).await.map_err(|_| CallError::Silence)?;
            let state = try_state();
            let wire = match state.as_ref().and_then(|state| state.dialling.as_ref()) {
                None => MaybeTlsStream::plain(stream),
                Some(dialling) => {
                    dialling.connect(&address, stream).await.map_err(|_| CallError::Silence)?
                }
            };
            let (sender, connection) = h2::client::Builder::new()
                .data_frame_budget(SMALL_FRAMES_COST_MAX)
                .handshake(wire)
                .await?;
            spawn_local(async move {
                // Users of the connection see the error themselves.
                let _ = connection.await;
            });
            let shows_tokens = state.is_some_and(|state| state.uses_tokens());
            let channel = Channel { sender, token: Rc::default(), uses_tokens: shows_tokens };
            if channel.uses_tokens {
                channel.renew_token().await?;
            }
            Ok(channel)
        };
        timeout(timeout_after, opened).await.map_err(|_| CallError::Silence)?
    }

    async fn renew_token(&self) -> Result<(), CallError> {
        self.token.replace(None);
        let request = pb::AuthenticateRequest { name: ROOT.into(), password: PASSWORD.into() };
        let mut client = AuthClient::with_origin(self.clone(), origin());
        match client.authenticate(request).await.map_err(CallError::from) {
            Ok(response) => {
                let token = HeaderValue::from_str(&response.into_inner().token);
                self.token.replace(Some(token.expect("a token is plain text")));
                Ok(())
            }
            // Authentication is not enabled yet.
            Err(broken) if broken.error() == Error::NotEnabledAuth => Ok(()),
            Err(broken) => Err(broken),
        }
    }

    /// Makes a unary call with encoded messages. If the token is rejected, it fetches a new one and
    /// retries once.
    ///
    /// # Errors
    /// There is no successful response.
    pub async fn call(
        &self,
        method: Method,
        body: Bytes,
        timeout_after: Duration,
        sends_deadline: bool,
    ) -> Result<Bytes, CallError> {
        let pending = async {
            let response =
                self.call_once(method, body.clone(), timeout_after, sends_deadline).await;
            match response {
                Err(broken) if self.uses_tokens && broken.needs_new_token() => {
                    self.renew_token().await?;
                    self.call_once(method, body, timeout_after, sends_deadline).await
                }
                response => response,
            }
        };
        timeout(timeout_after, pending).await.map_err(|_| CallError::Silence)?
    }

    async fn call_once(
        &self,
        method: Method,
        body: Bytes,
        within: Duration,
        tells_server: bool,
    ) -> Result<Bytes, CallError> {
        macro_rules! unary {
            ($client:ident, $call:ident) => {{
                let message = Message::decode(body).expect("a valid request");
                let mut request = tonic::Request::new(message);
                if tells_server {
                    request.set_timeout(within);
                }
                let client = $client::with_origin(self.clone(), origin());
                let mut client = client.max_decoding_message_size(usize::MAX);
                let response = client.$call(request).await?;
                Ok(response.into_inner().encode_to_vec().into())
            }};
        }
        {
            match method {
                Method::Range => unary!(KvClient, range),
                Method::Put => unary!(KvClient, put),
                Method::DeleteRange => unary!(KvClient, delete_range),
                Method::Txn => unary!(KvClient, txn),
                Method::Compact => unary!(KvClient, compact),
                Method::LeaseGrant => unary!(LeaseClient, lease_grant),
                Method::LeaseRevoke => unary!(LeaseClient, lease_revoke),
                Method::LeaseKeepAlive => self.keep_alive(body).await,
                Method::Alarm => unary!(MaintenanceClient, alarm),
                Method::Defragment => unary!(MaintenanceClient, defragment),
                Method::Downgrade => unary!(MaintenanceClient, downgrade),
                Method::MoveLeader => unary!(MaintenanceClient, move_leader),
                Method::HashKv => unary!(MaintenanceClient, hash_kv),
                Method::MemberList => unary!(ClusterClient, member_list),
                Method::MemberAdd => unary!(ClusterClient, member_add),
                Method::MemberUpdate => unary!(ClusterClient, member_update),
                Method::MemberRemove => unary!(ClusterClient, member_remove),
                Method::MemberPromote => unary!(ClusterClient, member_promote),
                other => panic!("no client sends {other:?}"),
            }
        }
    }

    /// Makes a keep-alive call with a single request.
    async fn keep_alive(&self, body: Bytes) -> Result<Bytes, CallError> {
        let message = pb::LeaseKeepAliveRequest::decode(body).expect("a valid request");
        let mut client = LeaseClient::with_origin(self.clone(), origin());
        let mut responses =
            client.lease_keep_alive(tokio_stream::once(message)).await?.into_inner();
        match (responses.message().await?, responses.message().await?) {
            (Some(response), None) => Ok(response.encode_to_vec().into()),
            _ => Err(CallError::Silence),
        }
    }

    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::with_origin(self.clone(), origin()).max_decoding_message_size(usize::MAX)
    }

    /// Creates a watch stream, which opens on the first receive.
    pub fn watch(&self) -> WatchStream {
        let (requests, receiver) = unbounded_channel();
        let client = WatchClient::with_origin(self.clone(), origin());
        let mut client = client.max_decoding_message_size(usize::MAX);
        let opening = async move {
            client
                .watch(UnboundedReceiverStream::new(receiver))
                .await
                .map(tonic::Response::into_inner)
        };
        WatchStream { requests, responses: ResponseState::Opening(Box::pin(opening)) }
    }
}

pub fn origin() -> Uri {
    Uri::from_static("http://norn")
}

impl tower_service::Service<Request<tonic::body::Body>> for Channel {
    type Response = Response<ResponseBody>;
    type Error = h2::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<ResponseBody>, h2::Error>>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        let (sender, token) = (self.sender.clone(), self.token.borrow().clone());
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            head.headers.extend(token.map(|token| (AUTHORIZATION, token)));
            let mut sender = sender.ready().await?;
            let (response, out) = sender.send_request(Request::from_parts(head, ()), false)?;
            spawn_local(send_body(body, out));
            Ok(response.await?.map(|body| ResponseBody { body, is_done: false }))
        })
    }
}

/// Sends the whole request body. A broken connection is reported by the response half.
async fn send_body(
    mut body: tonic::body::Body,
    mut out: SendStream<Bytes>,
) -> Result<(), h2::Error> {
    while let Some(Ok(frame)) = body.frame().await {
        if let Ok(data) = frame.into_data() {
            out.send_data(data, false)?;
        }
    }
    out.send_data(Bytes::new(), true)
}

/// The body of a gRPC response.
pub struct ResponseBody {
    body: RecvStream,
    is_done: bool,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if self.is_done {
            return Poll::Ready(None);
        }
        if let Some(data) = ready!(self.body.poll_data(cx)) {
            let data = data?;
            self.body.flow_control().release_capacity(data.len())?;
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        let trailers = ready!(self.body.poll_trailers(cx))?;
        self.is_done = true;
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }
}

/// A bidirectional watch stream.
pub struct WatchStream {
    requests: UnboundedSender<pb::WatchRequest>,
    responses: ResponseState,
}

type OpenResult = Result<Streaming<pb::WatchResponse>, Status>;

enum ResponseState {
    Opening(Pin<Box<dyn Future<Output = OpenResult>>>),
    Open(Box<Streaming<pb::WatchResponse>>),
}

impl WatchStream {
    /// # Errors
    /// The stream is closed.
    pub fn send(&self, message: &Bytes) -> Result<(), CallError> {
        let message = pb::WatchRequest::decode(message.clone()).expect("a valid watch request");
        self.requests.send(message).map_err(|_| CallError::Silence)
    }

    /// Receives the next response, or `None` if the server ended the stream with status OK.
    ///
    /// # Errors
    /// The server ended it with another status, or the connection broke.
    pub async fn recv(&mut self) -> Result<Option<pb::WatchResponse>, CallError> {
        if let ResponseState::Opening(opening) = &mut self.responses {
            self.responses = ResponseState::Open(Box::new(opening.await?));
        }
        match &mut self.responses {
            ResponseState::Open(responses) => Ok(responses.message().await?),
            ResponseState::Opening(_) => unreachable!("opened above"),
        }
    }
}
