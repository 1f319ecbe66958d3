//! The client that `connect` had before it was built on `norn-client`.

use std::io;
use std::marker::PhantomData;
use std::pin::Pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::{Stream, StreamExt, stream};
use http::HeaderMap;
use http::uri::PathAndQuery;
use norn_client::{Code, RelayedCall, RelayedStream, Status, method};
use norn_proto::etcdserverpb as pb;
use prost::Message;
use tokio::sync::oneshot;

use crate::connect::{CallFailure, Client};
use crate::tls::{Socket, Tls};

#[deprecated(note = "a `norn_client::method::Method` knows whether it is idempotent")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Repeat {
    Yes,
    No,
}

#[deprecated(note = "use the `Display` implementation of `Status`")]
pub fn rpc_error(status: &Status) -> String {
    status.to_string()
}

fn relayed(path: &'static str, repeat: Repeat) -> RelayedCall {
    let repeat = match repeat {
        Repeat::Yes => method::Idempotency::Harmless,
        Repeat::No => method::Idempotency::Never,
    };
    RelayedCall { path: PathAndQuery::from_static(path), headers: HeaderMap::new(), repeat }
}

fn decode<R: Message + Default>(response: &[u8]) -> Result<R, CallFailure> {
    R::decode(response).map_err(|error| CallFailure(Status::new(Code::Internal, error.to_string())))
}

impl Client {
    #[deprecated(note = "use `config().endpoints`")]
    pub fn endpoints(&self) -> &[String] {
        &self.config().endpoints
    }

    #[deprecated(note = "use `norn_client::Client::call`, with or without a timeout")]
    pub async fn call_until<Q, R>(
        &self,
        path: &'static str,
        request: &Q,
        repeat: Repeat,
        deadline: Option<Instant>,
    ) -> Result<R, CallFailure>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let client = match deadline {
            Some(deadline) => self.with_timeout(deadline.saturating_duration_since(Instant::now())),
            None => self.without_timeout(),
        };
        decode(&client.relay(&relayed(path, repeat), &request.encode_to_vec()).await?)
    }

    #[deprecated(note = "use `norn_client::Client::stream`")]
    pub async fn server_stream<Q, R>(
        &self,
        path: &'static str,
        request: Q,
    ) -> Result<Streaming<R>, CallFailure>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        let mut stream = self.relay_stream(relayed(path, Repeat::No));
        stream.send(&request.encode_to_vec(), true);
        Ok(Streaming { stream, requests: Box::pin(stream::pending()), response: PhantomData })
    }

    #[deprecated(note = "use `norn_client::Client::relay_stream`")]
    pub async fn duplex<Q, R, S>(
        &self,
        path: &'static str,
        requests: S,
        needs_leader: bool,
    ) -> Result<Streaming<R>, CallFailure>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
        S: Stream<Item = Q> + Send + 'static,
    {
        let mut call = relayed(path, Repeat::No);
        if needs_leader {
            call.headers.insert("hasleader", http::HeaderValue::from_static("true"));
        }
        let requests = requests.map(|request| request.encode_to_vec()).chain(stream::pending());
        let stream = self.relay_stream(call);
        Ok(Streaming { stream, requests: Box::pin(requests), response: PhantomData })
    }
}

/// Takes the place of `tonic::Streaming`. Requests are sent while `message` is awaited, and the
/// request stream is never half-closed.
#[deprecated(note = "use `norn_client::RelayedStream`")]
pub struct Streaming<R> {
    stream: RelayedStream,
    requests: Pin<Box<dyn Stream<Item = Vec<u8>> + Send>>,
    response: PhantomData<R>,
}

impl<R: Message + Default> Streaming<R> {
    /// The next response, or `None` at the end of the stream.
    pub async fn message(&mut self) -> Result<Option<R>, Status> {
        loop {
            tokio::select! {
                Some(request) = self.requests.next() => self.stream.send(&request, false),
                response = self.stream.next() => {
                    let response = response.map_err(CallFailure::from);
                    let decoded = response.and_then(|bytes| bytes.as_deref().map(decode).transpose());
                    return decoded.map_err(|failure| failure.0);
                }
            }
        }
    }
}

#[deprecated(note = "use `norn_client::Client::renew`")]
pub async fn renew(client: &Client, id: i64) -> Result<pb::LeaseKeepAliveResponse, CallFailure> {
    let request = stream::iter([pb::LeaseKeepAliveRequest { id }]);
    let mut responses = client.duplex("/etcdserverpb.Lease/LeaseKeepAlive", request, true).await?;
    let ended = || Status::new(Code::Unavailable, "lease keep-alive stream ended");
    responses.message().await.and_then(|response| response.ok_or_else(ended)).map_err(CallFailure)
}

#[deprecated(note = "use `norn_client::Session`")]
pub struct Session {
    pub lease: i64,
    /// Resolves when the lease is lost.
    pub lost: oneshot::Receiver<()>,
    session: norn_client::Session,
}

impl Session {
    pub async fn new(client: Rc<Client>, ttl: i64) -> Result<Self, CallFailure> {
        let session = client.session(Duration::from_secs(ttl.try_into().unwrap_or(0))).await?;
        let (mut notify, lost) = oneshot::channel();
        let watched = session.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = watched.lost() => notify.send(()).unwrap_or(()),
                () = notify.closed() => {}
            }
        });
        Ok(Session { lease: session.lease(), lost, session })
    }

    /// Revokes the lease. If that fails, the lease expires.
    pub async fn close(self) {
        let _ = self.session.close().await;
    }
}

#[deprecated(note = "use `tls::connect`")]
pub async fn over(
    socket: impl Socket + 'static,
    address: &str,
    tls: Option<&Tls>,
) -> io::Result<Box<dyn Socket>> {
    crate::tls::secure(socket, address, tls).await
}
