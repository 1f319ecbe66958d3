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
use norn_server::tls::Wire;
use prost::Message;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use super::credentials::{PASSWORD, ROOT};
use super::state::under_way;
use crate::workload::attempts::Failed;

pub const CLIENT_PORT: u16 = 2379;
/// `h2`'s limit on unread small frames. By default it closes the connection after about 200, and a
/// member limited to one response in flight sends each event in its own frame.
const SMALL_FRAMES_COST_MAX: usize = 64 << 20;

/// Why a call failed.
#[derive(Clone, Debug)]
pub enum Broken {
    /// The server returned an error status with this message.
    Status(String),
    /// The server reset the stream without a status.
    Canceled,
    /// The server guarantees that it did not process the request.
    Untouched,
    /// The connection broke, or the call timed out.
    Silence,
}

impl From<&h2::Error> for Broken {
    /// As in grpc-go: a stream that is refused, or that a `GOAWAY` excludes, was not processed.
    fn from(error: &h2::Error) -> Broken {
        let (is_theirs, reason) = (error.is_remote(), error.reason());
        match reason {
            Some(Reason::REFUSED_STREAM) if is_theirs => Broken::Untouched,
            Some(Reason::CANCEL) if is_theirs && error.is_reset() => Broken::Canceled,
            Some(Reason::NO_ERROR) if is_theirs && error.is_go_away() => Broken::Untouched,
            _ => Broken::Silence,
        }
    }
}

impl From<h2::Error> for Broken {
    fn from(error: h2::Error) -> Broken {
        Broken::from(&error)
    }
}

impl From<Status> for Broken {
    /// A status with a source error was produced on the client side.
    fn from(status: Status) -> Broken {
        let mut cause = status.source();
        if cause.is_none() {
            return Broken::Status(status.message().to_owned());
        }
        while let Some(error) = cause {
            if let Some(error) = error.downcast_ref::<h2::Error>() {
                return error.into();
            }
            cause = error.source();
        }
        Broken::Silence
    }
}

impl Broken {
    /// The node's error, if the status carries one. Otherwise a timeout.
    pub fn error(&self) -> Error {
        let Broken::Status(text) = self else { return Error::Timeout };
        let known = Error::FIXED.iter().find(|error| error.to_string() == *text);
        known.cloned().unwrap_or(Error::Timeout)
    }

    /// Whether the server timed the request out, so that its outcome is unknown.
    pub fn is_timeout(&self) -> bool {
        matches!(self, Broken::Status(text) if text.contains("request timed out"))
    }

    /// Whether the request was rejected because of its token, and so had no effect.
    fn wants_token(&self) -> bool {
        let refusals = [Error::InvalidAuthToken, Error::UserEmpty, Error::AuthOldRevision];
        matches!(self, Broken::Status(_)) && refusals.contains(&self.error())
    }

    /// Classifies the error for the client's retry rules.
    pub fn failed(&self) -> Failed {
        match self {
            Broken::Status(_) => Failed::Said(self.error()),
            // The only error with this code.
            Broken::Canceled => Failed::Said(Error::WatchCanceled),
            Broken::Untouched | Broken::Silence => Failed::Broken,
        }
    }
}

/// A connection to one member.
#[derive(Clone)]
pub struct Channel {
    sender: SendRequest<Bytes>,
    /// The caller's auth token, if the members require one.
    token: Rc<RefCell<Option<HeaderValue>>>,
    shows_tokens: bool,
}

impl Channel {
    /// # Errors
    /// The member is unreachable.
    pub async fn open(host: usize, within: Duration) -> Result<Channel, Broken> {
        let opened = async {
            let address = address(host).to_string();
            let target = format!("{address}:{CLIENT_PORT}");
            let stream = Stream::connect(&target).await.map_err(|_| Broken::Silence)?;
            let state = under_way();
            let wire = match state.as_ref().and_then(|state| state.dialling.as_ref()) {
                None => Wire::plain(stream),
                Some(dialling) => {
                    dialling.shake(&address, stream).await.map_err(|_| Broken::Silence)?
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
            let shows_tokens = state.is_some_and(|state| state.shows_tokens());
            let channel = Channel { sender, token: Rc::default(), shows_tokens };
            if channel.shows_tokens {
                channel.renew_token().await?;
            }
            Ok(channel)
        };
        timeout(within, opened).await.map_err(|_| Broken::Silence)?
    }

    async fn renew_token(&self) -> Result<(), Broken> {
        self.token.replace(None);
        let request = pb::AuthenticateRequest { name: ROOT.into(), password: PASSWORD.into() };
        let mut client = AuthClient::with_origin(self.clone(), origin());
        match client.authenticate(request).await.map_err(Broken::from) {
            Ok(answer) => {
                let token = HeaderValue::from_str(&answer.into_inner().token);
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
        within: Duration,
        tells_server: bool,
    ) -> Result<Bytes, Broken> {
        let answered = async {
            let answer = self.call_once(method, body.clone(), within, tells_server).await;
            match answer {
                Err(broken) if self.shows_tokens && broken.wants_token() => {
                    self.renew_token().await?;
                    self.call_once(method, body, within, tells_server).await
                }
                answer => answer,
            }
        };
        timeout(within, answered).await.map_err(|_| Broken::Silence)?
    }

    async fn call_once(
        &self,
        method: Method,
        body: Bytes,
        within: Duration,
        tells_server: bool,
    ) -> Result<Bytes, Broken> {
        macro_rules! ask {
            ($client:ident, $call:ident) => {{
                let message = Message::decode(body).expect("a valid request");
                let mut request = tonic::Request::new(message);
                if tells_server {
                    request.set_timeout(within);
                }
                let client = $client::with_origin(self.clone(), origin());
                let mut client = client.max_decoding_message_size(usize::MAX);
                let answer = client.$call(request).await?;
                Ok(answer.into_inner().encode_to_vec().into())
            }};
        }
        {
            match method {
                Method::Range => ask!(KvClient, range),
                Method::Put => ask!(KvClient, put),
                Method::DeleteRange => ask!(KvClient, delete_range),
                Method::Txn => ask!(KvClient, txn),
                Method::Compact => ask!(KvClient, compact),
                Method::LeaseGrant => ask!(LeaseClient, lease_grant),
                Method::LeaseRevoke => ask!(LeaseClient, lease_revoke),
                Method::LeaseKeepAlive => self.keep_alive(body).await,
                Method::Alarm => ask!(MaintenanceClient, alarm),
                Method::Defragment => ask!(MaintenanceClient, defragment),
                Method::Downgrade => ask!(MaintenanceClient, downgrade),
                Method::HashKv => ask!(MaintenanceClient, hash_kv),
                Method::MemberList => ask!(ClusterClient, member_list),
                Method::MemberAdd => ask!(ClusterClient, member_add),
                Method::MemberUpdate => ask!(ClusterClient, member_update),
                Method::MemberRemove => ask!(ClusterClient, member_remove),
                Method::MemberPromote => ask!(ClusterClient, member_promote),
                other => panic!("no client asks for {other:?}"),
            }
        }
    }

    /// Makes a keep-alive call with a single request.
    async fn keep_alive(&self, body: Bytes) -> Result<Bytes, Broken> {
        let message = pb::LeaseKeepAliveRequest::decode(body).expect("a valid request");
        let mut client = LeaseClient::with_origin(self.clone(), origin());
        let mut answers = client.lease_keep_alive(tokio_stream::once(message)).await?.into_inner();
        match (answers.message().await?, answers.message().await?) {
            (Some(answer), None) => Ok(answer.encode_to_vec().into()),
            _ => Err(Broken::Silence),
        }
    }

    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::with_origin(self.clone(), origin()).max_decoding_message_size(usize::MAX)
    }

    /// Creates a watch stream, which opens on the first receive.
    pub fn watch(&self) -> Watch {
        let (questions, receiver) = unbounded_channel();
        let client = WatchClient::with_origin(self.clone(), origin());
        let mut client = client.max_decoding_message_size(usize::MAX);
        let opening = async move {
            client
                .watch(UnboundedReceiverStream::new(receiver))
                .await
                .map(tonic::Response::into_inner)
        };
        Watch { questions, answers: Answers::Opening(Box::pin(opening)) }
    }
}

pub fn origin() -> Uri {
    Uri::from_static("http://norn")
}

impl tower_service::Service<Request<tonic::body::Body>> for Channel {
    type Response = Response<Answer>;
    type Error = h2::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Answer>, h2::Error>>>>;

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
            spawn_local(say(body, out));
            Ok(response.await?.map(|body| Answer { body, is_over: false }))
        })
    }
}

/// Sends the whole request body. A broken connection is reported by the response half.
async fn say(mut body: tonic::body::Body, mut out: SendStream<Bytes>) -> Result<(), h2::Error> {
    while let Some(Ok(frame)) = body.frame().await {
        if let Ok(data) = frame.into_data() {
            out.send_data(data, false)?;
        }
    }
    out.send_data(Bytes::new(), true)
}

/// The body of a gRPC response.
pub struct Answer {
    body: RecvStream,
    is_over: bool,
}

impl Body for Answer {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        if let Some(data) = ready!(self.body.poll_data(cx)) {
            let data = data?;
            self.body.flow_control().release_capacity(data.len())?;
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        let trailers = ready!(self.body.poll_trailers(cx))?;
        self.is_over = true;
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }
}

/// A bidirectional watch stream.
pub struct Watch {
    questions: UnboundedSender<pb::WatchRequest>,
    answers: Answers,
}

type Opened = Result<Streaming<pb::WatchResponse>, Status>;

enum Answers {
    Opening(Pin<Box<dyn Future<Output = Opened>>>),
    Open(Box<Streaming<pb::WatchResponse>>),
}

impl Watch {
    /// # Errors
    /// The stream is closed.
    pub fn say(&self, message: &Bytes) -> Result<(), Broken> {
        let message = pb::WatchRequest::decode(message.clone()).expect("a valid watch request");
        self.questions.send(message).map_err(|_| Broken::Silence)
    }

    /// Receives the next response, or `None` if the server ended the stream with status OK.
    ///
    /// # Errors
    /// The server ended it with another status, or the connection broke.
    pub async fn hear(&mut self) -> Result<Option<pb::WatchResponse>, Broken> {
        if let Answers::Opening(opening) = &mut self.answers {
            self.answers = Answers::Open(Box::new(opening.await?));
        }
        match &mut self.answers {
            Answers::Open(answers) => Ok(answers.message().await?),
            Answers::Opening(_) => unreachable!("opened above"),
        }
    }
}
