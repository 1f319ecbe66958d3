//! The client-facing side of streaming calls.

use std::future::{pending, poll_fn};
use std::rc::Rc;

use bytes::Bytes;
use futures_util::stream;
use http::HeaderMap;
use norn_node::{Code, Error};
use norn_proto::etcdserverpb::watch_request::RequestUnion;
use norn_proto::etcdserverpb::{self as pb, WatchRequest, WatchResponse};
use prost::Message;

use super::calls::auth_token;
use super::namespace::Namespace;
use super::progress::{ProgressRound, ROUNDS_MAX};
use super::renewals::LeaseRenewals;
use super::shared_watches::{
    RESPONSES_MAX, SharedWatches, WatchKey, WatchReceiver, WatchReceivers,
};
use crate::connections::grpc_client::{GrpcClient, UpstreamCall};
use crate::connections::grpc_frames::MessageReader;
use crate::connections::http2_stream::RequestBody;
use crate::connections::reply::{Body, BodyPart, Status, framed};
use crate::machine::runtime::sync::mpsc;
use crate::machine::runtime::{select, task};

/// Maximum number of watches on one stream. More than any client needs, and a few hundred megabytes
/// of memory.
const WATCHES_MAX: usize = 1_000_000;

/// The request messages of a client's call.
pub struct RequestMessages {
    pub frames: MessageReader,
    pub body: RequestBody,
}

impl RequestMessages {
    pub async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        poll_fn(|cx| self.frames.poll_message(&mut self.body, cx)).await
    }
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    crate::api::grpc::streams::decode(message)
}

/// Forwards a server-streaming call, applying `transform` to each response.
pub async fn forward_stream(
    upstream: &Rc<GrpcClient>,
    call: &UpstreamCall,
    message: &[u8],
    transform: impl Fn(Bytes) -> Bytes + 'static,
) -> Result<Body, Status> {
    let mut upstream_stream = upstream.open(call)?;
    upstream_stream.send(message, true);
    let parts = stream::unfold(Some((upstream_stream, transform)), |state| async {
        let (mut upstream_stream, transform) = state?;
        Some(match upstream_stream.next().await {
            Ok(Some(message)) => {
                (BodyPart::Message(framed(&transform(message))), Some((upstream_stream, transform)))
            }
            Ok(None) => (BodyPart::End(Status::OK), None),
            Err(status) => (BodyPart::End(status), None),
        })
    });
    Ok(Body::from_stream(parts))
}

pub fn keep_alive(
    renewals: Rc<LeaseRenewals>,
    headers: &HeaderMap,
    requests: RequestMessages,
) -> Body {
    let token = auth_token(headers);
    let parts = stream::unfold(Some((requests, renewals, token)), |state| async {
        let (mut requests, renewals, token) = state?;
        let response = match requests.next().await {
            None => return Some((BodyPart::End(Status::OK), None)),
            Some(Err(status)) => Err(status),
            Some(Ok(message)) => match decode::<pb::LeaseKeepAliveRequest>(message) {
                Ok(request) => renewals.renew(&token, request.id).await,
                Err(status) => Err(status),
            },
        };
        Some(match response {
            Ok(response) => {
                let part = BodyPart::Message(framed(&response.encode_to_vec()));
                (part, Some((requests, renewals, token)))
            }
            Err(status) => (BodyPart::End(status), None),
        })
    });
    Body::from_stream(parts)
}

pub fn watch(
    watches: Rc<SharedWatches>,
    namespace: Namespace,
    headers: &HeaderMap,
    requests: RequestMessages,
) -> Body {
    let (out, parts) = mpsc::channel(RESPONSES_MAX);
    let needs_leader = headers.get("hasleader").is_some_and(|value| value == "true");
    let client = ClientWatchStream {
        watches,
        namespace,
        token: auth_token(headers),
        needs_leader,
        out,
        receivers: WatchReceivers::new(),
        round: None,
        next_id: 0,
    };
    task::spawn_local(client.serve(requests));
    Body::Stream(parts)
}

/// One watch stream of a client, with all its watches.
struct ClientWatchStream {
    watches: Rc<SharedWatches>,
    namespace: Namespace,
    token: Bytes,
    needs_leader: bool,
    out: mpsc::Sender<BodyPart>,
    receivers: WatchReceivers,
    /// The current round of the progress request in flight.
    round: Option<Rc<ProgressRound>>,
    next_id: i64,
}

impl ClientWatchStream {
    async fn serve(mut self, mut requests: RequestMessages) {
        let out = self.out.clone();
        select! {
            () = self.handle_requests(&mut requests) => {}
            () = out.closed() => {}
        }
        for (watch_key, receiver) in self.receivers.into_values() {
            self.watches.leave(&watch_key, &receiver);
        }
    }

    /// Returns only after an invalid request: a client that has stopped sending still receives.
    async fn handle_requests(&mut self, requests: &mut RequestMessages) {
        let mut is_sending = true;
        loop {
            let round_end = async {
                let Some(round) = &self.round else { return pending().await };
                round.wait().await;
                round.number
            };
            let request = select! {
                number = round_end => {
                    self.end_round(number);
                    continue;
                }
                request = requests.next(), if is_sending => request,
            };
            is_sending = request.is_some();
            if let Some(request) = request
                && let Err(status) = self.handle_request(request.and_then(decode)).await
            {
                let _ = self.out.send(BodyPart::End(status)).await;
                return;
            }
        }
    }

    fn end_round(&mut self, number: u32) {
        self.round = None;
        match self.watches.progress_response(&self.receivers) {
            // If the client's queue is full, drop the response. The client can retry.
            Some(response) => drop(self.out.try_send(response)),
            None if number < ROUNDS_MAX => {
                self.round = Some(self.watches.start_progress_round(&self.receivers, number + 1));
            }
            None => {}
        }
    }

    async fn handle_request(
        &mut self,
        request: Result<WatchRequest, Status>,
    ) -> Result<(), Status> {
        match request?.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request).await,
            Some(RequestUnion::CancelRequest(request)) => {
                if let Some((watch_key, receiver)) = self.receivers.remove(&request.watch_id) {
                    self.watches.leave(&watch_key, &receiver);
                    receiver.end();
                    self.send_canceled(request.watch_id, false, String::new()).await;
                }
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.round = Some(self.watches.start_progress_round(&self.receivers, 1));
            }
            None => {}
        }
        Ok(())
    }

    async fn send_canceled(&self, watch_id: i64, created: bool, cancel_reason: String) {
        let header = Some(pb::ResponseHeader::default());
        let response = WatchResponse {
            header,
            watch_id,
            created,
            canceled: true,
            cancel_reason,
            ..WatchResponse::default()
        };
        let _ = self.out.send(BodyPart::Message(framed(&response.encode_to_vec()))).await;
    }

    async fn create(&mut self, mut request: pb::WatchCreateRequest) {
        let id = match request.watch_id {
            0 => {
                while self.receivers.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                self.next_id - 1
            }
            id => id,
        };
        if self.receivers.contains_key(&id) {
            let text = "mvcc: duplicate watch ID provided on the WatchStream";
            return self.send_canceled(-1, true, text.to_owned()).await;
        }
        if self.receivers.len() == WATCHES_MAX {
            let text = Error::TooManyRequests.to_string();
            return self.send_canceled(-1, true, text).await;
        }
        if request.key.is_empty() {
            // This is the smallest key.
            request.key = Bytes::from_static(&[0]);
        }
        let receiver = Rc::new(WatchReceiver::new(id, &request, self.out.clone()));
        self.namespace.prefix_range(&mut request.key, &mut request.range_end);
        let watch_key = WatchKey {
            key: request.key,
            end: request.range_end,
            token: self.token.clone(),
            needs_leader: self.needs_leader,
        };
        self.watches.join(&watch_key, &receiver, request.start_revision).await;
        self.receivers.insert(id, (watch_key, receiver));
    }
}

/// The error that etcd's proxy returns for an unimplemented method.
pub fn unimplemented_status(method: &str) -> Status {
    Status::new(Code::Unimplemented, format!("method {method} not implemented"))
}
