//! Reads the responses that a turn has left unread: see [`LargeRange`]. Each response waits until
//! its connection has memory. A short response is then read on this thread. Helper threads read a
//! large response in chunks, no faster than the client consumes them. Connections take turns in
//! both cases.

pub(crate) mod response_reader;
pub(super) mod streamed_calls;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use norn_node::{CallId, Code, Error, LargeRange, Method, RangeStep};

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

/// The capacity of a response's channel. It is never reached, because [`ResponseReader`] limits the
/// chunks that are queued for the connection.
const QUEUED_CHUNKS_MAX: usize = 1 << 24;
/// Estimated memory of a response that waits.
const WAITING_BYTES: usize = 2 << 10;
/// Estimated memory of the tasks and the channel of a large response.
const RUNNING_BYTES: usize = 5 << 10;

pub(super) struct LargeReads {
    running: Cell<usize>,
    /// A single permit to read a short response, so that the connections get to run between two
    /// such reads.
    at_once: Semaphore,
    streamed: StreamedCalls,
}

impl Default for LargeReads {
    fn default() -> LargeReads {
        LargeReads {
            running: Cell::new(0),
            at_once: Semaphore::new(1),
            streamed: StreamedCalls::default(),
        }
    }
}

impl LargeReads {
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
    pub(super) range: LargeRange,
}

/// Counts a response as running until dropped.
struct RunningGuard(Rc<Core>);

impl Drop for RunningGuard {
    fn drop(&mut self) {
        let running = &self.0.large_reads.running;
        running.set(running.get() - 1);
    }
}

/// Reads a response and sends it to its waiter.
pub(super) fn spawn(core: &Rc<Core>, unread: UnreadResponse) {
    let running = &core.large_reads.running;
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

/// Tells the account when a compaction waits for the response that reads `revision`. This function
/// never returns.
async fn watch_for_compaction(core: &Core, account: &Account, revision: i64) {
    while core.with_node(|node| node.store().compacted()) <= revision {
        time::sleep(CHECK_INTERVAL).await;
    }
    let _blocked = Counted::new(&account.blocked_compactions);
    std::future::pending::<()>().await;
}

/// What a response becomes once its connection has memory.
enum Admitted {
    /// The response was short and has been read, or reading it has failed.
    Short(Result<Bytes, Error>),
    /// The response must be read in chunks.
    Long,
}

/// Waits for memory, and then sends the response: at once if it is short, and otherwise in chunks.
/// Gives up if the caller leaves meanwhile.
async fn read(core: &Rc<Core>, mut unread: UnreadResponse) {
    let UnreadResponse { waiter, client, range, .. } = &mut unread;
    let mut overhead = client.account.charge(Use::Streams, WAITING_BYTES);

    // The memory for sorting stays reserved until the whole response is sent.
    let mut _sort_memory = None;
    let admit = async {
        if let Some(result) = read_if_short(core, client, range).await.transpose() {
            return Admitted::Short(result);
        }

        let bytes = core.with_node(|node| range.sort_bytes(node));
        if bytes > 0 {
            _sort_memory = Some(Arc::clone(&client.account).reserve(Use::Sorts, bytes).await);
        }
        Admitted::Long
    };

    let admitted = runtime::select! {
        admitted = admit => Some(admitted),
        () = waiter.cancelled() => None,
    };

    match admitted {
        Some(Admitted::Short(result)) => {
            finish(core, unread.waiter, &unread.info, core.event_loop.check_read_result(result));
        }
        Some(Admitted::Long) => {
            overhead.resize(RUNNING_BYTES);
            Box::pin(read_long(core, unread)).await;
        }
        None => {
            if let Waiter::Client(UnaryResponder { call, .. }) = unread.waiter {
                core.grpc_metrics.borrow_mut().record_handled(call, Code::Canceled as u8);
            }
            core.observers.slow_log.log_request(&unread.info, None);
        }
    }
}

/// Reads the whole response once the connection has memory. Returns `None` if the response is long.
async fn read_if_short(
    core: &Core,
    client: &Client,
    range: &mut LargeRange,
) -> Result<Option<Bytes>, Error> {
    let mut backoff = PrefetchBackoff::default();
    loop {
        let turn = client.account.turn(Use::Responses).await;
        let reserved = turn.reserve(READ_BYTES.get()).await;
        let permits = (turn, reserved, core.large_reads.at_once.acquire().await);
        // While other responses wait for the permit, the connections and the node get to run.
        task::yield_now().await;

        let response = core.with_node(|node| range.try_read_all(node, READ_BYTES.get()))?;
        if !range.would_block() {
            client.charge_bytes(response.as_ref().map_or(0, Bytes::len));
            return Ok(response);
        }

        // The read has missed the page cache. Other responses may go ahead during the prefetch.
        drop(permits);
        backoff.wait(core.event_loop.node()).await;
    }
}

/// Records a response that was read as a whole, and sends it to its waiter.
fn finish(core: &Core, waiter: Waiter, info: &RequestInfo, response: Result<Bytes, Error>) {
    let stats = response.as_ref().ok().map(|bytes| ResponseStats::of(info.method(), bytes));
    core.observers.slow_log.log_request(info, stats);
    core.observers.load.count_response(info, stats);

    match waiter {
        Waiter::Client(responder) => {
            responder.finish(&core.grpc_metrics, response.map_err(Status::from));
        }
        // A send error means that the caller is gone.
        Waiter::Task(waiter) => drop(waiter.send(response)),
    }
}

/// Reads a large response in chunks on a helper thread, and sends it to its waiter.
async fn read_long(core: &Rc<Core>, unread: UnreadResponse) {
    let UnreadResponse { call_id, waiter, client, info, range } = unread;
    let account = Arc::clone(&client.account);
    let reader = ResponseReader::new(core.shared_node(), Arc::clone(&account));
    let method = info.method();

    match waiter {
        Waiter::Client(UnaryResponder { respond, call }) => {
            let (sender, parts) = mpsc::channel(QUEUED_CHUNKS_MAX);
            let body = core.observers.load.count_chunked_response(&info, Body::Stream(parts));
            task::spawn_local(http2_stream::send(respond, grpc_response(body)));
            let streamed =
                run_on_helper(stream_response(reader, account, method, range, sender)).await;

            core.observers.slow_log.log_request(&info, streamed.stats_if_complete());
            if let Some(stats) = streamed.stats {
                core.grpc_metrics.borrow_mut().record_sent(call.route, stats.bytes);
            }
            let code = match streamed.result {
                Some(result) => match core.event_loop.check_read_result(result) {
                    // 0 is gRPC's code for OK.
                    Ok(()) => 0,
                    Err(error) => error.code() as u8,
                },
                None => Code::Canceled as u8,
            };
            core.grpc_metrics.borrow_mut().record_handled(call, code);
        }
        Waiter::Task(mut waiter) => {
            if let Some(parts) = core.large_reads.streamed.begin(call_id, QUEUED_CHUNKS_MAX) {
                // Complete the call with an empty response. The caller then takes the parts, and
                // records their metrics.
                let _ = waiter.send(Ok(Bytes::new()));
                let streamed =
                    run_on_helper(stream_response(reader, account, method, range, parts)).await;

                let stats = streamed.stats_if_complete();
                if let Some(result) = streamed.result {
                    // This only reports a storage error to the node. The caller has got the error
                    // as the last part.
                    let _ = core.event_loop.check_read_result(result);
                }
                core.observers.slow_log.log_request(&info, stats);
                return;
            }

            let response = runtime::select! {
                response = run_on_helper(collect_response(reader, account, range)) => response,
                () = waiter.closed() => {
                    core.observers.slow_log.log_request(&info, None);
                    return;
                }
            };
            finish(core, Waiter::Task(waiter), &info, core.event_loop.check_read_result(response));
        }
    }
}

/// Runs the next step of `range` when `reader` allows it. A chunk stays charged to its connection
/// until it is dropped.
async fn next_step(
    reader: &mut ResponseReader,
    range: &mut LargeRange,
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
        Step::Partial => Ok(RangeStep::Pending),
        Step::Other(other) => other,
    }
}

/// How a response that was sent in parts has ended.
struct Streamed {
    /// The statistics of the message, if sending it has begun.
    stats: Option<ResponseStats>,
    /// The result of the call, or `None` if the client is gone.
    result: Option<Result<(), Error>>,
}

impl Streamed {
    fn stats_if_complete(&self) -> Option<ResponseStats> {
        match self.result {
            Some(Ok(())) => self.stats,
            _ => None,
        }
    }
}

/// Sends the response as one gRPC message, followed by the status.
async fn stream_response(
    mut reader: ResponseReader,
    account: Arc<Account>,
    method: Method,
    mut range: LargeRange,
    parts: mpsc::Sender<BodyPart>,
) -> Streamed {
    let mut stats = None;
    let result = loop {
        let step = runtime::select! {
            step = next_step(&mut reader, &mut range) => step,
            () = parts.closed() => break None,
        };
        // The channel never fills up, so an error means that the client is gone.
        let Ok(slot) = parts.try_reserve() else { break None };

        match step {
            Ok(RangeStep::Pending) => {}
            Ok(RangeStep::Length(length)) => {
                let outline = ResponseStats::of(method, &range.outline());
                stats = Some(ResponseStats { bytes: length as usize, ..outline });
                slot.send(BodyPart::Raw(Bytes::copy_from_slice(&frame_head(length as usize))));
            }
            Ok(RangeStep::Bytes(bytes)) => {
                // The chunks of a range end between fields, so each can be searched for its count.
                if let Some(stats) = &mut stats
                    && method == Method::Range
                {
                    stats.count += ResponseStats::of(method, &bytes).count;
                }
                slot.send(BodyPart::Raw(bytes));
            }
            Ok(RangeStep::Done) => break Some(Ok(())),
            Err(error) => {
                // If the message has begun, close the connection: gRPC clients ignore a status that
                // arrives within a message.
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

    if let Some(result) = &result {
        let status = match result {
            Ok(()) => Status::OK,
            Err(error) => error.clone().into(),
        };
        // A send error means that the client is gone.
        let _ = parts.send(BodyPart::End(status)).await;
    }
    Streamed { stats, result }
}

/// Reads the whole response into memory, which is reserved first.
async fn collect_response(
    mut reader: ResponseReader,
    account: Arc<Account>,
    mut range: LargeRange,
) -> Result<Bytes, Error> {
    let mut all = Vec::new();
    let mut reserved = None;
    loop {
        match next_step(&mut reader, &mut range).await? {
            RangeStep::Pending => {}
            RangeStep::Length(length) => {
                let length = length as usize;
                reserved = Some(Arc::clone(&account).reserve(Use::Responses, length).await);
                all.reserve_exact(length);
            }
            RangeStep::Bytes(bytes) => all.extend_from_slice(&bytes),
            RangeStep::Done => {
                let charge = reserved.expect("the length comes first");
                return Ok(charge.attach(all.into()));
            }
        }
    }
}
