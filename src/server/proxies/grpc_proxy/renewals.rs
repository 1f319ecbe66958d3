//! Lease renewals for all clients. Clients with the same token share one stream to the cluster. If
//! a renewal for a lease is in flight, others for that lease wait for its response. The member
//! authorizes each renewal with that token.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::Code;
use norn_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use prost::Message;

use super::authorization::token_headers;
use crate::connections::grpc_client::{GrpcClient, UpstreamCall};
use crate::connections::reply::Status;
use crate::machine::runtime::sync::{mpsc, oneshot};
use crate::machine::runtime::{select, task, time};

const PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// Time without a renewal after which a stream is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of attempts, each on a different member. By then the client would have retried
/// anyway.
const ATTEMPTS_MAX: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(50);

type RenewalResult = Result<LeaseKeepAliveResponse, Status>;

/// An upstream keep-alive stream for one auth token.
struct KeepAliveStream {
    requests: mpsc::UnboundedSender<i64>,
    waiting: RefCell<BTreeMap<i64, Vec<oneshot::Sender<RenewalResult>>>>,
}

pub struct LeaseRenewals {
    upstream: Rc<GrpcClient>,
    /// Streams by token.
    streams: RefCell<BTreeMap<Bytes, Rc<KeepAliveStream>>>,
}

impl LeaseRenewals {
    pub fn new(upstream: Rc<GrpcClient>) -> LeaseRenewals {
        LeaseRenewals { upstream, streams: RefCell::default() }
    }

    pub async fn renew(self: &Rc<Self>, token: &Bytes, id: i64) -> RenewalResult {
        let mut tries = 0;
        loop {
            let receiver = self.enqueue(token, id);
            let unavailable =
                || Err(Status::new(Code::Unavailable, "there is no connection available"));
            let response = receiver.await.unwrap_or_else(|_| unavailable());
            tries += 1;
            match &response {
                Err(status) if status.code == Code::Unavailable as u8 && tries < ATTEMPTS_MAX => {
                    time::sleep(RETRY_DELAY).await;
                }
                _ => return response,
            }
        }
    }

    fn enqueue(self: &Rc<Self>, token: &Bytes, id: i64) -> oneshot::Receiver<RenewalResult> {
        let stream = self.stream_for(token);
        let (response, receiver) = oneshot::channel();
        let mut waiting = stream.waiting.borrow_mut();
        let others = waiting.entry(id).or_default();
        others.push(response);
        if others.len() == 1 {
            // If the stream has just ended, the waiting callers get its error.
            let _ = stream.requests.send(id);
        }
        receiver
    }

    fn stream_for(self: &Rc<Self>, token: &Bytes) -> Rc<KeepAliveStream> {
        let mut streams = self.streams.borrow_mut();
        let stream = streams.entry(token.clone()).or_insert_with(|| {
            let (requests, lease_ids) = mpsc::unbounded_channel();
            let stream = Rc::new(KeepAliveStream { requests, waiting: RefCell::default() });
            let (renewals, served, token) = (Rc::clone(self), Rc::clone(&stream), token.clone());
            task::spawn_local(async move {
                let status = renewals.run_stream(&token, &served, lease_ids).await;
                renewals.streams.borrow_mut().remove(&token);
                for response in
                    std::mem::take(&mut *served.waiting.borrow_mut()).into_values().flatten()
                {
                    // A send error means that the caller is gone.
                    let _ = response.send(Err(status.clone()));
                }
            });
            stream
        });
        Rc::clone(stream)
    }

    async fn run_stream(
        &self,
        token: &Bytes,
        stream: &KeepAliveStream,
        mut lease_ids: mpsc::UnboundedReceiver<i64>,
    ) -> Status {
        let mut upstream_stream =
            match self.upstream.open(&UpstreamCall::for_client(PATH, &token_headers(token))) {
                Ok(upstream_stream) => upstream_stream,
                Err(status) => return status,
            };
        let ended = || Status::new(Code::Unavailable, "the member ended the stream");
        loop {
            let received = select! {
                id = lease_ids.recv() => {
                    let Some(id) = id else { return ended() };
                    let request = LeaseKeepAliveRequest { id }.encode_to_vec();
                    upstream_stream.send(&request, false);
                    Ok(None)
                }
                response = upstream_stream.next() => match response {
                    Ok(None) => return ended(),
                    response => response,
                },
                () = time::sleep(IDLE_TIMEOUT) => match stream.waiting.borrow().is_empty() {
                    true => return ended(),
                    false => Ok(None),
                },
            };
            let response =
                match received.map(|response| response.map(LeaseKeepAliveResponse::decode)) {
                    Ok(None) => continue,
                    Ok(Some(Ok(response))) => response,
                    Ok(Some(Err(error))) => return Status::new(Code::Internal, error.to_string()),
                    Err(status) => return status,
                };
            let waiting = stream.waiting.borrow_mut().remove(&response.id).unwrap_or_default();
            for other in waiting {
                let _ = other.send(Ok(response));
            }
        }
    }
}
