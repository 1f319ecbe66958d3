//! Short reads served on their connection's I/O thread. The node thread only runs the read barrier
//! for them and records their metrics.
//!
//! ```text
//!   I/O thread                             node thread
//!     client requests ───── barrier? ───────> ReadIndex
//!     reads, responses <─── passed ─────────
//!                      ──── served ─────────> metrics, log
//! ```
//!
//! Everything else goes to the node thread, including reads that are long, miss the page cache,
//! need a permission check, or are malformed.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use norn_grpc::RequestHead;
use norn_knobs::Knob;
use norn_node::{Error, Node, ShortRange};

use super::shared_node::SharedNode;
use super::slow_reads::SlowRead;
use crate::admission::account::Account;
use crate::connections::grpc_head;
use crate::connections::grpc_timeout::{self, DEADLINE_GRACE};
use crate::connections::mailbox::BatchSender;
use crate::connections::messages::{
    BarrierResult, ConnectionEvent, ConnectionId, NO_CONNECTION, ServedRead,
};
use crate::connections::reply::FRAME_HEAD_BYTES;
use crate::connections::response_count::range_count;
use crate::platform::runtime::sync::Notify;
use crate::platform::runtime::task;
use crate::platform::runtime::time::{self, Instant};

const PATH: &[u8] = b"/etcdserverpb.KV/Range";
/// Maximum size of a request that is served here. Keys are much shorter.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// Maximum number of pending reads per thread. Further ones go to the node thread, which applies
/// admission control.
const WAITING_MAX: usize = 50_000;
/// Longest time that a batch may delay the node's next turn, and the number of single-key reads
/// that fit into it. A short range can take longer. Clients served together tend to return
/// together, and then share a barrier again.
const LOCK_HOLD_MAX: Duration = Duration::from_micros(30);
const READS_MAX: Knob<usize> = Knob::new(32, 1..=3);
/// Bytes of values in one response, and those after which a batch ends. The node thread admits
/// larger responses.
const RESPONSE_BYTES_MAX: Knob<usize> = Knob::new(1 << 20, 100..=2_000);
const BATCH_BYTES_MAX: Knob<usize> = Knob::new(128 << 10, 100..=2_000);
/// Interval between scans for expired reads. It is also the longest delay before the node thread
/// learns of served reads.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);

/// The result of a read on this thread. `None` if the node thread must serve the read.
type LocalResponse = Option<Result<Bytes, Error>>;

/// A fully received call.
pub(crate) struct ReceivedCall {
    pub from: Rc<dyn ReadResponder>,
    pub stream: u32,
    pub head: Arc<RequestHead>,
    pub data: Bytes,
}

/// The connection of a call. Exactly one method is called for each call that was accepted.
pub(crate) trait ReadResponder {
    fn id(&self) -> ConnectionId;

    fn account(&self) -> Option<&Arc<Account>>;

    fn remote_address(&self) -> Option<std::net::SocketAddr>;

    /// The CommonName of the client's certificate.
    fn certificate(&self) -> Option<Arc<str>>;

    fn respond(&self, stream: u32, message: Result<Bytes, Error>);

    /// Forwards the call to the node thread.
    fn forward(&self, stream: u32, head: Arc<RequestHead>, data: Bytes);
}

/// Serves the reads of one I/O thread.
pub(crate) struct LocalReads {
    node: Arc<SharedNode>,
    sender: Rc<BatchSender<(ConnectionId, ConnectionEvent)>>,
    /// Reads that wait for their barrier, by round, oldest first.
    rounds: RefCell<VecDeque<BarrierRound>>,
    last_round: Cell<u64>,
    /// Reads that may be served.
    ready: RefCell<ReadyReads>,
    has_ready: Notify,
    /// Number of reads in `rounds` and `ready`.
    waiting: Cell<usize>,
    /// Wakes the [`sweep`](Self::sweep) task.
    needs_sweep: Notify,
}

struct BarrierRound {
    number: u64,
    /// The value of [`BatchSender::delivery_count`] when the barrier request was queued.
    delivery_count: u64,
    reads: Vec<QueuedRead>,
}

struct QueuedRead {
    call: ReceivedCall,
    range: ShortRange,
    request: Bytes,
    received_at: Instant,
    /// When the client has certainly timed out.
    deadline: Option<Instant>,
}

/// Reads that may be served. Connections take turns, so a flood on one does not delay the others.
#[derive(Default)]
struct ReadyReads {
    by_connection: BTreeMap<ConnectionId, VecDeque<QueuedRead>>,
    /// The connection whose turn it is, or the next one after it.
    next: ConnectionId,
    /// Number of single keys that this connection has read in its turn.
    served: usize,
}

impl ReadyReads {
    fn is_empty(&self) -> bool {
        self.by_connection.is_empty()
    }

    fn push_back(&mut self, read: QueuedRead) {
        self.by_connection.entry(read.call.from.id()).or_default().push_back(read);
    }

    /// Takes the next read. A connection's turn is one range, or a batch of single keys, whose
    /// responses share a write.
    fn pop_front(&mut self) -> Option<QueuedRead> {
        if self.by_connection.range(self.next..).next().is_none() {
            self.next = 0;
        }
        let (&id, reads) = self.by_connection.range_mut(self.next..).next()?;
        let read = reads.pop_front().expect("empty queues are removed");

        self.served += if read.range.is_single_key() { 1 } else { READS_MAX.get() };
        self.next = id;
        if reads.is_empty() || self.served >= READS_MAX.get() {
            self.next = id + 1;
            self.served = 0;
        }
        if reads.is_empty() {
            self.by_connection.remove(&id);
        }
        Some(read)
    }
}

impl LocalReads {
    pub(crate) fn new(
        node: Arc<SharedNode>,
        sender: Rc<BatchSender<(ConnectionId, ConnectionEvent)>>,
    ) -> Rc<LocalReads> {
        let reads = Rc::new(LocalReads {
            node,
            sender,
            rounds: RefCell::default(),
            last_round: Cell::new(0),
            ready: RefCell::default(),
            has_ready: Notify::new(),
            waiting: Cell::new(0),
            needs_sweep: Notify::new(),
        });
        task::spawn_local(Rc::clone(&reads).serve_ready());
        task::spawn_local(Rc::clone(&reads).sweep());
        reads
    }

    /// Accepts a call that this thread can serve, or returns it.
    pub(crate) fn try_accept(&self, call: ReceivedCall) -> Option<ReceivedCall> {
        if self.waiting.get() >= WAITING_MAX {
            return Some(call);
        }
        let Some((range, timeout)) = parse_local_read(&call.head, &call.data) else {
            return Some(call);
        };

        let received_at = Instant::now();
        let deadline = timeout
            .and_then(|timeout| received_at.checked_add(timeout.saturating_add(DEADLINE_GRACE)));
        let request = call.data.slice(FRAME_HEAD_BYTES..);
        let is_linearizable = range.is_linearizable();
        let read = QueuedRead { call, range, request, received_at, deadline };

        self.waiting.set(self.waiting.get() + 1);
        if is_linearizable {
            self.request_barrier(read);
        } else {
            self.ready.borrow_mut().push_back(read);
            self.has_ready.notify_one();
        }
        None
    }

    /// Requests a read barrier. Reads that arrive before the request is delivered share it.
    fn request_barrier(&self, read: QueuedRead) {
        if read.deadline.is_some() {
            self.needs_sweep.notify_one();
        }

        let mut rounds = self.rounds.borrow_mut();
        let delivery_count = self.sender.delivery_count();
        if let Some(last) = rounds.back_mut()
            && last.delivery_count == delivery_count
        {
            last.reads.push(read);
            return;
        }

        let number = self.last_round.get() + 1;
        self.last_round.set(number);
        rounds.push_back(BarrierRound { number, delivery_count, reads: vec![read] });
        self.sender.send((NO_CONNECTION, ConnectionEvent::ReadBarrier { round: number }));
    }

    /// Handles the result of a read barrier: serves the round's reads, fails them, or forwards them
    /// to the node thread.
    pub(crate) fn handle_barrier_result(&self, round: u64, allowed: BarrierResult) {
        let mut rounds = self.rounds.borrow_mut();
        let Some(at) = rounds.iter().position(|waiting| waiting.number == round) else { return };
        let reads = rounds.remove(at).map(|round| round.reads).unwrap_or_default();
        drop(rounds);

        match allowed {
            Some(Ok(())) => {
                let mut ready = self.ready.borrow_mut();
                for read in reads {
                    ready.push_back(read);
                }
                self.has_ready.notify_one();
            }
            Some(Err(error)) => {
                self.complete(None, reads.into_iter().map(|read| (read, Err(error.clone()))));
            }
            None => self.forward(reads),
        }
    }

    /// Serves ready reads in batches, letting the node's turns and other connections run in
    /// between.
    async fn serve_ready(self: Rc<LocalReads>) {
        loop {
            self.has_ready.notified().await;
            while !self.ready.borrow().is_empty() {
                let batch = self.node.read_between_turns(|node| self.read_batch(node));
                let (responses, share) = batch.await;

                let (done, others): (Vec<_>, Vec<_>) =
                    responses.into_iter().partition(|(_, response)| response.is_some());
                let done = done.into_iter().filter_map(|(read, response)| Some((read, response?)));
                self.complete(Some(share), done);
                self.forward(others.into_iter().map(|(read, _)| read));
                task::yield_now().await;
            }
        }
    }

    /// Reads the next ready reads from the node. A read without a response is for the node thread.
    /// Also returns the average time per read.
    fn read_batch(&self, node: &Node) -> (Vec<(QueuedRead, LocalResponse)>, Duration) {
        let began = Instant::now();
        let mut ready = self.ready.borrow_mut();
        let mut responses = Vec::new();
        let mut bytes = 0;

        while responses.len() < READS_MAX.get()
            && bytes < BATCH_BYTES_MAX.get()
            && let Some(read) = ready.pop_front()
        {
            // A connection without memory waits on the node thread.
            let account = read.call.from.account();
            let has_memory = account.is_none_or(|account| account.fits(RESPONSE_BYTES_MAX.get()));
            // The node thread has the refusal of a member whose data is wrong.
            let response = if has_memory && !node.is_contradicted() {
                read.range.try_serve_within(node, RESPONSE_BYTES_MAX.get())
            } else {
                None
            };
            if let Some(Ok(message)) = &response {
                bytes += message.len();
            }

            // Single keys are quick to read, so only a range makes it worth reading the clock.
            let is_quick = read.range.is_single_key();
            responses.push((read, response));
            if !is_quick && began.elapsed() >= LOCK_HOLD_MAX {
                break;
            }
        }

        let share = began.elapsed() / responses.len().max(1) as u32;
        (responses, share)
    }

    /// Forwards these reads to the node thread.
    fn forward(&self, reads: impl IntoIterator<Item = QueuedRead>) {
        for read in reads {
            self.waiting.set(self.waiting.get() - 1);
            let ReceivedCall { from, stream, head, data } = read.call;
            from.forward(stream, head, data);
        }
    }

    /// Sends responses and reports them to the node thread. `read_in` is the time that each took to
    /// read.
    fn complete(
        &self,
        read_in: Option<Duration>,
        responses: impl Iterator<Item = (QueuedRead, Result<Bytes, Error>)>,
    ) {
        let now = Instant::now();
        let mut answered = Vec::with_capacity(responses.size_hint().0);
        for (read, response) in responses {
            let QueuedRead { call, request, received_at, .. } = read;
            self.waiting.set(self.waiting.get() - 1);

            let took = now - received_at;
            if self.node.slow_reads.is_wanted(took) {
                let message = response.as_deref().ok();
                self.node.slow_reads.push(SlowRead {
                    remote: call.from.remote_address(),
                    certificate: call.from.certificate(),
                    request: request.clone(),
                    took,
                    response: message.map(|bytes| (bytes.len(), range_count(bytes))),
                });
            }

            let length = response.as_ref().map(Bytes::len).map_err(Error::clone);
            call.from.respond(call.stream, response);
            answered.push(ServedRead {
                head: call.head,
                question: request,
                asked_at: received_at,
                read_in,
                answer: length,
            });
        }

        if !answered.is_empty() {
            self.sender.send_later((NO_CONNECTION, ConnectionEvent::Answered(answered)));
            self.needs_sweep.notify_one();
        }
    }

    /// Fails reads whose deadline passed while no leader was reachable, and flushes deferred
    /// messages.
    async fn sweep(self: Rc<LocalReads>) {
        loop {
            self.needs_sweep.notified().await;
            time::sleep(SWEEP_INTERVAL).await;

            let now = Instant::now();
            let mut overdue = Vec::new();
            let mut has_more = false;
            for round in &mut *self.rounds.borrow_mut() {
                let is_expired = |read: &mut QueuedRead| read.deadline.is_some_and(|at| at <= now);
                overdue.extend(round.reads.extract_if(.., is_expired));
                has_more |= round.reads.iter().any(|read| read.deadline.is_some());
            }

            if has_more {
                self.needs_sweep.notify_one();
            }

            self.sender.flush();
            let failures = overdue.into_iter().map(|read| (read, Err(Error::DeadlineExceeded)));
            self.complete(None, failures);
        }
    }
}

/// Parses a request that this thread can serve, with its timeout. `None` for any other request, or
/// one that needs the node thread.
fn parse_local_read(head: &RequestHead, data: &Bytes) -> Option<(ShortRange, Option<Duration>)> {
    let mut has_timeout = false;
    for (name, value) in head.iter() {
        let is_plain = match name {
            b":path" => value == PATH,
            b"grpc-encoding" => value == b"identity",
            b"client-api-version" => std::str::from_utf8(value).is_ok(),
            b"grpc-timeout" => {
                has_timeout = true;
                true
            }
            b"hasleader" => false,
            _ => true,
        };
        if !is_plain {
            return None;
        }
    }

    let timeout = if has_timeout { grpc_timeout::read(head).ok()? } else { None };

    // The data must be exactly one uncompressed message.
    let mut body = data.clone();
    let flag = body.try_get_u8().ok()?;
    let len = body.try_get_u32().ok()?;
    let is_whole = flag == 0 && len as usize == body.len() && body.len() <= REQUEST_BYTES_MAX;
    if grpc_head::check(head).is_err()
        || !is_whole
        || timeout.is_some_and(|timeout| timeout.is_zero())
    {
        return None;
    }
    Some((ShortRange::decode(body)?, timeout))
}
