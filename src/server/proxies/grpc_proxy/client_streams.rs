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

use super::calls::token;
use super::namespace::Namespace;
use super::progress::{ROUNDS_MAX, Round};
use super::renewals::Renewals;
use super::shared_watches::{RESPONSES_MAX, Receiver, Receivers, SharedWatches, Subject};
use crate::connections::grpc_client::{Call, GrpcClient};
use crate::connections::grpc_frames::Frames;
use crate::connections::http2_stream::Inbound;
use crate::connections::reply::{Body, Part, Status, framed};
use crate::machine::runtime::sync::mpsc;
use crate::machine::runtime::{select, task};

/// Maximum number of watches on one stream. More than any client needs, and a few hundred megabytes
/// of memory.
const WATCHES_MAX: usize = 1_000_000;

/// The request messages of a client's call.
pub struct Questions {
    pub frames: Frames,
    pub body: Inbound,
}

impl Questions {
    pub async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        poll_fn(|cx| self.frames.poll_message(&mut self.body, cx)).await
    }
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    crate::api::grpc::streams::decode(message)
}

/// Forwards a server-streaming call, applying `transform` to each response.
pub async fn passed_on(
    upstream: &Rc<GrpcClient>,
    call: &Call,
    message: &[u8],
    change: impl Fn(Bytes) -> Bytes + 'static,
) -> Result<Body, Status> {
    let mut exchange = upstream.open(call)?;
    exchange.say(message, true);
    let parts = stream::unfold(Some((exchange, change)), |state| async {
        let (mut exchange, change) = state?;
        Some(match exchange.next().await {
            Ok(Some(message)) => {
                (Part::Message(framed(&change(message))), Some((exchange, change)))
            }
            Ok(None) => (Part::End(Status::OK), None),
            Err(status) => (Part::End(status), None),
        })
    });
    Ok(Body::pulled(parts))
}

pub fn keep_alive(renewals: Rc<Renewals>, headers: &HeaderMap, questions: Questions) -> Body {
    let token = token(headers);
    let parts = stream::unfold(Some((questions, renewals, token)), |state| async {
        let (mut questions, renewals, token) = state?;
        let answer = match questions.next().await {
            None => return Some((Part::End(Status::OK), None)),
            Some(Err(status)) => Err(status),
            Some(Ok(message)) => match decode::<pb::LeaseKeepAliveRequest>(message) {
                Ok(request) => renewals.renew(&token, request.id).await,
                Err(status) => Err(status),
            },
        };
        Some(match answer {
            Ok(answer) => {
                let part = Part::Message(framed(&answer.encode_to_vec()));
                (part, Some((questions, renewals, token)))
            }
            Err(status) => (Part::End(status), None),
        })
    });
    Body::pulled(parts)
}

pub fn watch(
    watches: Rc<SharedWatches>,
    namespace: Namespace,
    headers: &HeaderMap,
    questions: Questions,
) -> Body {
    let (out, parts) = mpsc::channel(RESPONSES_MAX);
    let needs_leader = headers.get("hasleader").is_some_and(|value| value == "true");
    let client = WatchClient {
        watches,
        namespace,
        token: token(headers),
        needs_leader,
        out,
        own: Receivers::new(),
        round: None,
        next_id: 0,
    };
    task::spawn_local(client.serve(questions));
    Body::Stream(parts)
}

/// One watch stream of a client, with all its watches.
struct WatchClient {
    watches: Rc<SharedWatches>,
    namespace: Namespace,
    token: Bytes,
    needs_leader: bool,
    out: mpsc::Sender<Part>,
    own: Receivers,
    /// The current round of the progress request in flight.
    round: Option<Rc<Round>>,
    next_id: i64,
}

impl WatchClient {
    async fn serve(mut self, mut questions: Questions) {
        let out = self.out.clone();
        select! {
            () = self.answer_all(&mut questions) => {}
            () = out.closed() => {}
        }
        for (subject, receiver) in self.own.into_values() {
            self.watches.leave(&subject, &receiver);
        }
    }

    /// Returns only after an invalid request: a client that has stopped sending still receives.
    async fn answer_all(&mut self, questions: &mut Questions) {
        let mut is_sending = true;
        loop {
            let round_end = async {
                let Some(round) = &self.round else { return pending().await };
                round.end().await;
                round.number
            };
            let question = select! {
                number = round_end => {
                    self.end_round(number);
                    continue;
                }
                question = questions.next(), if is_sending => question,
            };
            is_sending = question.is_some();
            if let Some(question) = question
                && let Err(status) = self.take(question.and_then(decode)).await
            {
                let _ = self.out.send(Part::End(status)).await;
                return;
            }
        }
    }

    fn end_round(&mut self, number: u32) {
        self.round = None;
        match self.watches.progress(&self.own) {
            // If the client's queue is full, drop the response. The client can ask again.
            Some(answer) => drop(self.out.try_send(answer)),
            None if number < ROUNDS_MAX => {
                self.round = Some(self.watches.ask(&self.own, number + 1));
            }
            None => {}
        }
    }

    async fn take(&mut self, request: Result<WatchRequest, Status>) -> Result<(), Status> {
        match request?.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request).await,
            Some(RequestUnion::CancelRequest(request)) => {
                if let Some((subject, receiver)) = self.own.remove(&request.watch_id) {
                    self.watches.leave(&subject, &receiver);
                    receiver.end();
                    self.cancel(request.watch_id, false, String::new()).await;
                }
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.round = Some(self.watches.ask(&self.own, 1));
            }
            None => {}
        }
        Ok(())
    }

    async fn cancel(&self, watch_id: i64, created: bool, cancel_reason: String) {
        let header = Some(pb::ResponseHeader::default());
        let response = WatchResponse {
            header,
            watch_id,
            created,
            canceled: true,
            cancel_reason,
            ..WatchResponse::default()
        };
        let _ = self.out.send(Part::Message(framed(&response.encode_to_vec()))).await;
    }

    async fn create(&mut self, mut request: pb::WatchCreateRequest) {
        let id = match request.watch_id {
            0 => {
                while self.own.contains_key(&self.next_id) {
                    self.next_id += 1;
                }
                self.next_id += 1;
                self.next_id - 1
            }
            id => id,
        };
        if self.own.contains_key(&id) {
            let text = "mvcc: duplicate watch ID provided on the WatchStream";
            return self.cancel(-1, true, text.to_owned()).await;
        }
        if self.own.len() == WATCHES_MAX {
            let text = Error::TooManyRequests.to_string();
            return self.cancel(-1, true, text).await;
        }
        if request.key.is_empty() {
            // This is the smallest key.
            request.key = Bytes::from_static(&[0]);
        }
        let receiver = Rc::new(Receiver::new(id, &request, self.out.clone()));
        self.namespace.add_range(&mut request.key, &mut request.range_end);
        let subject = Subject {
            key: request.key,
            end: request.range_end,
            token: self.token.clone(),
            needs_leader: self.needs_leader,
        };
        self.watches.join(&subject, &receiver, request.start_revision).await;
        self.own.insert(id, (subject, receiver));
    }
}

/// The error that etcd's proxy returns for an unimplemented method.
pub fn not_there(method: &str) -> Status {
    Status::new(Code::Unimplemented, format!("method {method} not implemented"))
}
