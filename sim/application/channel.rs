//! The connection of an application's gRPC clients to a member. It reconnects after a failure.

use std::cell::RefCell;
use std::error::Error;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{Request, Response, Uri};
use tower_service::Service;

use super::connection::{self, ResponseBody};
use crate::cluster_tier::channel;

/// Timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A channel for the generated clients, as in `KvClient::new(channel)`. Its clones share one
/// connection.
#[derive(Clone)]
pub struct Channel {
    member: usize,
    connection: Rc<RefCell<Option<h2::client::SendRequest<bytes::Bytes>>>>,
}

/// The member with this index does not accept connections.
#[derive(Debug)]
pub struct Unreachable(usize);

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {} cannot be reached", self.0)
    }
}

impl Error for Unreachable {}

impl Channel {
    pub(super) fn new(member: usize) -> Channel {
        Channel { member, connection: Rc::default() }
    }
}

type BoxError = Box<dyn Error + Send + Sync>;

impl Service<Request<tonic::body::Body>> for Channel {
    type Response = Response<ResponseBody>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<ResponseBody>, BoxError>>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<tonic::body::Body>) -> Self::Future {
        // The request of a generated client has only a path, without scheme and host.
        let mut parts = Uri::from_static("http://norn").into_parts();
        parts.path_and_query = request.uri().path_and_query().cloned();
        if let Ok(uri) = Uri::from_parts(parts) {
            *request.uri_mut() = uri;
        }

        let Channel { member, connection } = self.clone();
        Box::pin(async move {
            let existing = connection.borrow().clone();
            let channel = match existing {
                Some(channel) => channel,
                None => {
                    let opened = channel::connect_http2(member, CONNECT_TIMEOUT).await;
                    let channel = opened.map_err(|_| Unreachable(member))?;
                    connection.borrow_mut().insert(channel).clone()
                }
            };

            connection::send(channel, request).await.map_err(|error| {
                // The next call opens a new connection.
                *connection.borrow_mut() = None;
                error.into()
            })
        })
    }
}
