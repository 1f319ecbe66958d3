//! Responses that a turn has left unread: see [`ChunkedRange`]. Each waits until its connection has
//! memory. A short one is then read on this thread. Helper threads read a long one in chunks, no
//! faster than the client consumes them. Connections take turns in both.

pub(crate) mod response_reader;
pub(super) mod streamed_calls;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use norn_node::{CallId, ChunkedRange, Code, Error, Method, NodeInput, RangeStep};

use self::response_reader::{PrefetchBackoff, ResponseReader, Step};
use self::streamed_calls::StreamedCalls;
use super::pending_calls::Waiter;
use super::{Core, UnaryResponder};
use crate::admission::account::{Account, Counted, READ_BYTES};
use crate::admission::budget::Use;
use crate::admission::fair_queue::Client;
use crate::admission::stall::CHECK_INTERVAL;
use crate::connections::http2_stream;
use crate::connections::reply::{Body, BodyPart, Status, frame_head, grpc_response};
use crate::platform::runtime::sync::{Semaphore, mpsc};
use crate::platform::runtime::{self, run_on_helper, task, time};
use crate::telemetry::metrics::RequestInfo;
use crate::telemetry::slow_log::ResponseStats;

/// The reader limits the chunks that are queued for the connection, so their channel need not.
const QUEUED_CHUNKS_MAX: usize = 1 << 24;
/// Estimated memory of a response that waits, and of the tasks and the channel of a long one.
const WAITING_BYTES: usize = 2 << 10;
const RUNNING_BYTES: usize = 5 << 10;

pub(super) struct ChunkedReads {
    running: Cell<usize>,
    /// Lets one short response be read between two passes over the connections.
    at_once: Semaphore,
    streamed: StreamedCalls,
}

impl Default for ChunkedReads {
    fn default() -> ChunkedReads {
        ChunkedReads {
            running: Cell::new(0),
            at_once: Semaphore::new(1),
            streamed: StreamedCalls::default(),
        }
    }
}

impl ChunkedReads {
    pub(super) fn are_running(&self) -> bool {
        self.running.get() > 0
    }
}

/// A response that a turn has left unread.
pub(super) struct UnreadResponse {
    pub(super) call_id: CallId,
    pub(super) waiter: Waiter,
    pub(super) client: Rc<Client>,
    pub(super) info: RequestInfo,
    pub(super) range: ChunkedRange,
}

/// Counts a response as running until dropped.
struct RunningGuard(Rc<Core>);

impl Drop for RunningGuard {
    fn drop(&mut self) {
        let running = &self.0.chunked_reads.running;
        running.set(running.get() - 1);
    }
}

/// Reads a response and sends it to its waiter.
pub(super) fn spawn(core: &Rc<Core>, unread: UnreadResponse) {
    let running = &core.chunked_reads.running;
    running.set(running.get() + 1);
    let running = RunningGuard(Rc::clone(core));
    task::spawn_local(async move {
        let core = &running.0;
        let account = Arc::clone(&unread.client.account);
        runtime::select! {
            () = watch_for_compaction(core, &account, unread.range.oldest_revision()) => {}
            () = read(core, unread) => {}
        }
    });
}

/// Tells the account when a compaction waits for a response. It never returns.
async fn watch_for_compaction(core: &Core, account: &Account, revision: i64) {
    while core.with_node(|node| node.store().compacted()) <= revision {
        time::sleep(CHECK_INTERVAL).await;
    }
    let _blocked = Counted::new(&account.blocked_compactions);
    std::future::pending::<()>().await;
}

async fn read(core: &Rc<Core>, mut unread: UnreadResponse) {
    let UnreadResponse { waiter, client, range, .. } = &mut unread;
    let mut overhead = client.account.charge(Use::Streams, WAITING_BYTES);
    let mut _sort_memory = None;
    let admit = async {
        let response = read_if_short(core, client, range).await.transpose();
        if response.is_none()
            && let bytes @ 1.. = core.with_node(|node| range.sort_bytes(node))
        {
            _sort_memory = Some(Arc::clone(&client.account).reserve(Use::Sorts, bytes).await);
        }
        response
    };
    let admitted = runtime::select! {
        admitted = admit => Some(admitted),
        () = waiter.cancelled() => None,
    };
    match admitted {
        Some(Some(result)) => {
            finish(core, unread.waiter, &unread.info, core.check_read_result(result));
        }
        Some(None) => {
            overhead.resize(RUNNING_BYTES);
            Box::pin(read_long(core, unread)).await;
        }
        None => {
            if let Waiter::Client(UnaryResponder { call, .. }) = unread.waiter {
                core.grpc_metrics.borrow_mut().record_handled(call, Code::Canceled as u8);
            }
            core.slow_log.log_request(&unread.info, None);
        }
    }
}

/// Reads the whole response once the connection has memory, unless it is long.
async fn read_if_short(
    core: &Core,
    client: &Client,
    range: &mut ChunkedRange,
) -> Result<Option<Bytes>, Error> {
    let mut backoff = PrefetchBackoff::default();
    loop {
        let turn = client.account.turn(Use::Responses).await;
        let reserved = turn.reserve(READ_BYTES.get()).await;
        let permits = (turn, reserved, core.chunked_reads.at_once.acquire().await);
        // While others wait for the permit, the connections and the node run in between.
        task::yield_now().await;
        let response = core.with_node(|node| range.try_read_all(node, READ_BYTES.get()))?;
        if !range.would_block() {
            client.charge_bytes(response.as_ref().map_or(0, Bytes::len));
            return Ok(response);
        }
        drop(permits);
        backoff.wait(&core.event_loop.node).await;
    }
}

fn finish(core: &Core, waiter: Waiter, info: &RequestInfo, response: Result<Bytes, Error>) {
    let stats = response.as_ref().ok().map(|bytes| ResponseStats::of(info.method(), bytes));
    core.slow_log.log_request(info, stats);
    core.count_response(info, stats);
    match waiter {
        Waiter::Client(responder) => {
            responder.finish(&core.grpc_metrics, response.map_err(Status::from));
        }
        // A send error means that the caller is gone.
        Waiter::Task(waiter) => drop(waiter.send(response)),
    }
}

async fn read_long(
    core: &Rc<Core>,
    UnreadResponse { call_id, waiter, client, info, range }: UnreadResponse,
) {
    let reader =
        ResponseReader::new(Arc::clone(&core.event_loop.node), Arc::clone(&client.account));
    let account = Arc::clone(&client.account);
    let method = info.method();
    let UnaryResponder { respond, call } = match waiter {
        Waiter::Client(responder) => responder,
        Waiter::Task(mut waiter) => {
            if let Some(parts) = core.chunked_reads.streamed.begin(call_id, QUEUED_CHUNKS_MAX) {
                // The caller takes the parts when its call completes, and records their metrics.
                drop(waiter.send(Ok(Bytes::new())));
                let (stats, end) =
                    run_on_helper(stream_response(reader, (account, method), range, parts)).await;
                let end = end.map(|end| core.check_read_result(end));
                return core
                    .slow_log
                    .log_request(&info, stats.filter(|_| matches!(end, Some(Ok(())))));
            }
            let response = runtime::select! {
                response = run_on_helper(collect_response(reader, account, range)) => response,
                () = waiter.closed() => return core.slow_log.log_request(&info, None),
            };
            return finish(core, Waiter::Task(waiter), &info, core.check_read_result(response));
        }
    };
    let (sender, parts) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let body = core.count_chunked_response(&info, Body::Stream(parts));
    task::spawn_local(http2_stream::send(respond, grpc_response(body)));
    let (stats, end) =
        run_on_helper(stream_response(reader, (account, method), range, sender)).await;
    core.slow_log.log_request(&info, stats.filter(|_| matches!(end, Some(Ok(())))));
    if let Some(stats) = stats {
        core.grpc_metrics.borrow_mut().record_sent(call.route, stats.bytes);
    }
    let code = match end.map(|end| core.check_read_result(end)) {
        Some(Ok(())) => 0,
        Some(Err(error)) => error.code() as u8,
        None => Code::Canceled as u8,
    };
    core.grpc_metrics.borrow_mut().record_handled(call, code);
}

impl Core {
    /// Passes through the result of a read between turns. A storage error is reported to the node,
    /// which stops the member.
    pub(crate) fn check_read_result<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Storage(reason)) = &result {
            self.enqueue(NodeInput::Fail { reason: reason.clone() });
        }
        result
    }
}

async fn next_step(
    reader: &mut ResponseReader,
    range: &mut ChunkedRange,
) -> Result<RangeStep, Error> {
    let step = reader.step(|node| {
        let step = match range.next(node) {
            Ok(RangeStep::Bytes(bytes)) => Step::Chunk(bytes),
            other => Step::Other(other),
        };
        (step, range.would_block())
    });
    match step.await {
        Step::Chunk(bytes) => Ok(RangeStep::Bytes(bytes)),
        Step::Partial => Ok(RangeStep::Later),
        Step::Other(other) => other,
    }
}

/// Sends the response as one gRPC message, followed by the status. Returns the message's
/// statistics, if sending began, and the call's result, which is `None` if the client is gone.
async fn stream_response(
    mut reader: ResponseReader,
    (account, method): (Arc<Account>, Method),
    mut range: ChunkedRange,
    parts: mpsc::Sender<BodyPart>,
) -> (Option<ResponseStats>, Option<Result<(), Error>>) {
    let mut stats = None;
    let end = loop {
        let step = runtime::select! {
            step = next_step(&mut reader, &mut range) => step,
            () = parts.closed() => break None,
        };
        let Ok(slot) = parts.try_reserve() else { break None };
        match step {
            Ok(RangeStep::Later) => {}
            Ok(RangeStep::Length(length)) => {
                let outline = ResponseStats::of(method, &range.outline());
                stats = Some(ResponseStats { bytes: length as usize, ..outline });
                slot.send(BodyPart::Raw(Bytes::copy_from_slice(&frame_head(length as usize))));
            }
            Ok(RangeStep::Bytes(bytes)) => {
                // The chunks of a range end between fields, so each can be searched for its count.
                if let (Some(stats), Method::Range) = (&mut stats, method) {
                    stats.count += ResponseStats::of(method, &bytes).count;
                }
                slot.send(BodyPart::Raw(bytes));
            }
            Ok(RangeStep::Over) => break Some(Ok(())),
            Err(error) => {
                // gRPC clients ignore a status that arrives within a message.
                if stats.is_some() {
                    account.evict("closed a connection because a response could not be completed");
                }
                break Some(Err(error));
            }
        }
    };
    while !range.free_incrementally() {
        task::yield_now().await;
    }
    if let Some(end) = &end {
        let status = end.as_ref().map_or_else(|error| error.clone().into(), |()| Status::OK);
        let _ = parts.send(BodyPart::End(status)).await;
    }
    (stats, end)
}

/// Reads the whole response into memory, which is reserved first.
async fn collect_response(
    mut reader: ResponseReader,
    account: Arc<Account>,
    mut range: ChunkedRange,
) -> Result<Bytes, Error> {
    let mut all = Vec::new();
    let mut reserved = None;
    loop {
        match next_step(&mut reader, &mut range).await? {
            RangeStep::Later => {}
            RangeStep::Length(length) => {
                reserved =
                    Some(Arc::clone(&account).reserve(Use::Responses, length as usize).await);
                all.reserve_exact(length as usize);
            }
            RangeStep::Bytes(bytes) => all.extend_from_slice(&bytes),
            RangeStep::Over => {
                return Ok(reserved.expect("the length comes first").attach(all.into()));
            }
        }
    }
}
