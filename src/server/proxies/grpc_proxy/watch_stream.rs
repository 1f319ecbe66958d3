//! One watch stream of a client, with all its watches.
//!
//! Clients match `created` responses to their requests by order. So watches are opened on the
//! cluster concurrently, but requests take effect in the order of their arrival.

use std::collections::{BTreeMap, VecDeque};
use std::future::{pending, ready};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesOrdered;
use http::HeaderMap;
use norn_knobs::Knob;
use norn_node::Error;
use norn_proto::etcdserverpb::watch_request::RequestUnion;
use norn_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use prost::Message;

use super::authorization::auth_token;
use super::client_streams::RequestMessages;
use super::member_stream::NO_WATCH_ID;
use super::member_streams::{Placement, StreamHeaders};
use super::member_watch::{MemberWatch, OpenError, WatchKey};
use super::progress::{ProgressRound, ROUNDS_MAX, common_revision};
use super::response_queue::ResponseQueue;
use super::shared_watches::SharedWatches;
use super::watch_receiver::{ReceiverOutput, WatchReceiver};
use crate::client_api::grpc::HAS_LEADER;
use crate::client_api::grpc::streams::decode;
use crate::connections::reply::{Body, Status};
use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::{select, task, time};

/// Maximum number of watches on one stream. More than any client needs, and a few hundred megabytes
/// of memory.
const WATCHES_MAX: usize = 1_000_000;
/// Maximum number of steps in flight. It hides the round trip to the member, and bounds the events
/// that are fetched in vain when the client's queue fills up again.
const STEPS_MAX: Knob<usize> = Knob::new(64, 2..=4);
/// How long a progress request waits for the one in flight, which may never get a response. All
/// that arrive meanwhile are served together, because each costs a request for every watch.
const PROGRESS_DELAY: Duration = Duration::from_millis(500);

pub(crate) fn serve(
    watches: Rc<SharedWatches>,
    headers: &HeaderMap,
    requests: RequestMessages,
) -> Body {
    let (paused_sender, paused) = mpsc::unbounded_channel();
    ResponseQueue::serve(|responses| {
        let stream = WatchStream {
            watches,
            headers: StreamHeaders {
                token: auth_token(headers),
                needs_leader: headers.get(HAS_LEADER).is_some_and(|value| value == "true"),
            },
            out: ReceiverOutput { responses, paused: paused_sender },
            receivers: BTreeMap::new(),
            steps: FuturesOrdered::new(),
            round: None,
            next_request: None,
            next_id: 0,
        };
        stream.run(requests, paused)
    })
}

/// A request, or the resumption of a paused watch, with the member's part done.
enum Step {
    Create(WatchKey, Box<WatchCreateRequest>, Result<MemberWatch, OpenError>),
    Resume(Rc<WatchReceiver>, Result<MemberWatch, OpenError>),
    Cancel(i64),
    Progress,
}

struct WatchStream {
    watches: Rc<SharedWatches>,
    headers: StreamHeaders,
    out: ReceiverOutput,
    receivers: BTreeMap<i64, Rc<WatchReceiver>>,
    steps: FuturesOrdered<LocalBoxFuture<'static, Step>>,
    /// The current round of the progress request in flight.
    round: Option<Rc<ProgressRound>>,
    /// Set while another progress request waits. It expires when that one must start.
    next_request: Option<Pin<Box<time::Sleep>>>,
    next_id: i64,
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        for receiver in self.receivers.values() {
            self.watches.detach(receiver);
        }
    }
}

impl WatchStream {
    /// Returns only with an error: a client that has stopped sending still receives.
    async fn run(
        mut self,
        mut requests: RequestMessages,
        mut paused: mpsc::UnboundedReceiver<i64>,
    ) -> Result<(), Status> {
        let mut is_sending = true;
        let mut to_resume = VecDeque::new();
        loop {
            let is_drained = self.out.responses.is_drained();
            // Half of the steps are left for requests.
            while is_drained
                && self.steps.len() < STEPS_MAX.get() / 2
                && let Some(id) = to_resume.pop_front()
            {
                self.start_resume(id);
            }

            let may_start = is_drained && self.steps.len() < STEPS_MAX.get();
            let round_end = async {
                let Some(round) = &self.round else { return pending().await };
                round.wait().await;
                round.number
            };
            let next_request_due = async {
                let Some(delay) = &mut self.next_request else { return pending().await };
                delay.await;
            };

            select! {
                number = round_end => self.end_round(number),
                () = next_request_due => self.start_round(1),
                Some(step) = self.steps.next() => {
                    self.finish(step)?;
                    // A burst of requests must not delay other clients.
                    task::yield_now().await;
                }
                () = self.out.responses.drained(), if !is_drained => {}
                request = requests.next(), if may_start && is_sending => match request {
                    Some(request) => self.start_request(decode(request?)?),
                    None => is_sending = false,
                },
                Some(id) = paused.recv() => to_resume.push_back(id),
            }
        }
    }

    fn start_request(&mut self, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.start_create(request),
            Some(RequestUnion::CancelRequest(request)) => {
                self.steps.push_back(Box::pin(ready(Step::Cancel(request.watch_id))));
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.steps.push_back(Box::pin(ready(Step::Progress)));
            }
            None => {}
        }
    }

    fn start_create(&mut self, request: WatchCreateRequest) {
        // An empty key stands for the smallest one. The copies do not pin the receive buffer.
        let key = if request.key.is_empty() { &[0] } else { &request.key[..] };
        let mut watch_key = WatchKey {
            key: Bytes::copy_from_slice(key),
            end: Bytes::copy_from_slice(&request.range_end),
            headers: self.headers.clone(),
        };
        self.watches.namespace.prefix_range(&mut watch_key.key, &mut watch_key.end);

        let streams = Rc::clone(&self.watches.streams);
        self.steps.push_back(Box::pin(async move {
            let start = request.start_revision;
            let opened = MemberWatch::open(&streams, &watch_key, start, Placement::Shared).await;
            Step::Create(watch_key, Box::new(request), opened)
        }));
    }

    fn start_resume(&mut self, id: i64) {
        // The client may have cancelled the watch since, and reused its ID.
        let paused = self.receivers.get(&id).filter(|receiver| receiver.take_paused());
        let Some(receiver) = paused.cloned() else { return };

        let streams = Rc::clone(&self.watches.streams);
        self.steps.push_back(Box::pin(async move {
            let start = receiver.next_revision();
            let opened =
                MemberWatch::reopen(&streams, &receiver.watch_key, start, Placement::Shared).await;
            Step::Resume(receiver, opened)
        }));
    }

    fn finish(&mut self, step: Step) -> Result<(), Status> {
        match step {
            Step::Create(watch_key, request, Ok(watch)) => self.create(watch_key, *request, watch),
            Step::Create(.., Err(OpenError::Refused(response))) => self.send(&response),
            Step::Create(.., Err(OpenError::Failed(status))) => return Err(status),
            Step::Resume(receiver, _) if receiver.is_ended() => {}
            Step::Resume(receiver, opened) => {
                self.watches.attach(receiver, opened.map_err(OpenError::into_interruption)?);
            }
            Step::Cancel(id) => {
                if let Some(receiver) = self.receivers.remove(&id) {
                    receiver.cancel(&WatchResponse { canceled: true, ..WatchResponse::default() });
                    self.watches.detach(&receiver);
                }
            }
            Step::Progress if self.round.is_none() => self.start_round(1),
            Step::Progress => {
                self.next_request.get_or_insert_with(|| Box::pin(time::sleep(PROGRESS_DELAY)));
            }
        }
        Ok(())
    }

    fn create(&mut self, watch_key: WatchKey, request: WatchCreateRequest, watch: MemberWatch) {
        let refusal = match request.watch_id {
            _ if self.receivers.len() == WATCHES_MAX => Some(Error::TooManyRequests.to_string()),
            id if id != 0 && self.receivers.contains_key(&id) => {
                Some("mvcc: duplicate watch ID provided on the WatchStream".to_owned())
            }
            _ => None,
        };
        if let Some(cancel_reason) = refusal {
            return self.send(&WatchResponse {
                header: Some(watch.header),
                watch_id: NO_WATCH_ID,
                created: true,
                canceled: true,
                cancel_reason,
                ..WatchResponse::default()
            });
        }

        let id = if request.watch_id == 0 { self.assign_id() } else { request.watch_id };
        let serial = self.watches.next_serial();
        let out = self.out.clone();
        let receiver = WatchReceiver::create(serial, id, watch_key, request, &watch, out);
        let receiver = Rc::new(receiver);
        self.receivers.insert(id, Rc::clone(&receiver));
        self.watches.attach(receiver, watch);
    }

    fn assign_id(&mut self) -> i64 {
        while self.receivers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    fn send(&self, response: &WatchResponse) {
        self.out.responses.push(&response.encode_to_vec());
    }

    fn open_receivers(&self) -> impl Iterator<Item = &Rc<WatchReceiver>> {
        self.receivers.values().filter(|receiver| !receiver.is_ended())
    }

    /// Starts a round of a progress request. It ends when all watches have their events up to now.
    /// That also serves a request that waits.
    fn start_round(&mut self, number: u32) {
        self.next_request = None;
        let round = Rc::new(ProgressRound::new(number, self.open_receivers().count()));
        for receiver in self.open_receivers() {
            receiver.join_round(&round);
            self.watches.request_progress(receiver);
        }
        self.round = Some(round);
    }

    /// Responds to the progress request if one revision suits all watches. Like a member, it does
    /// not respond on a stream without watches.
    fn end_round(&mut self, number: u32) {
        self.round = None;
        let bounds = self.open_receivers().map(|receiver| receiver.resume_bounds());
        match common_revision(bounds) {
            Some(revision) => {
                let mut response = WatchResponse { watch_id: NO_WATCH_ID, ..Default::default() };
                for receiver in self.open_receivers() {
                    response.header = Some(receiver.advance_header(revision));
                }
                self.send(&response);
            }
            None if number < ROUNDS_MAX => self.start_round(number + 1),
            None => {}
        }

        if self.next_request.is_some() {
            self.start_round(1);
        }
    }
}
