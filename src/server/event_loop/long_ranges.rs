//! Responses that a turn has left unread: see [`ChunkedRange`]. Each waits until its connection has
//! memory. A short one is then read on this thread. Helper threads read a long one in chunks, no
//! faster than the client consumes them. Connections take turns in both.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_node::{CallId, ChunkedRange, Code, Error, Method, NodeInput, RangeStep};

use super::pending_calls::Waiter;
use super::streamed_calls::StreamedCalls;
use super::{Core, UnaryResponder};
use crate::admission::budget::{SortMemory, Use};
use crate::admission::fair_queue::Client;
use crate::connections::http2_stream;
use crate::connections::reply::{Body, BodyPart, Status, frame_head, grpc_response};
use crate::connections::threads::response_reader::{PrefetchBackoff, ResponseReader};
use crate::platform::runtime::sync::{Semaphore, mpsc};
use crate::platform::runtime::{self, run_on_helper, task, time};
use crate::telemetry::metrics::RequestInfo;
use crate::telemetry::slow_log::ResponseStats;

/// Maximum number of chunks queued for the connection, per response.
const QUEUED_CHUNKS_MAX: usize = 2;
/// Bytes of values that are read on this thread: the largest value of the default configuration.
const AT_ONCE_BYTES_MAX: Knob<usize> = Knob::new(2 << 20, 100..=2_000);
/// Estimated memory of a response that waits, and of the tasks and the channel of a long one.
const WAITING_BYTES: usize = 2 << 10;
const RUNNING_BYTES: usize = 8 << 10;

/// Time without progress after which a response is abandoned if a compaction waits for it.
const STALL_MAX: Duration = Duration::from_secs(15);

pub(super) struct LongRanges {
    running: Cell<usize>,
    /// Lets one short response be read between two passes over the connections.
    at_once: Semaphore,
    pub(super) streamed: StreamedCalls,
}

impl Default for LongRanges {
    fn default() -> LongRanges {
        LongRanges {
            running: Cell::new(0),
            at_once: Semaphore::new(1),
            streamed: StreamedCalls::default(),
        }
    }
}

impl LongRanges {
    pub(super) fn are_running(&self) -> bool {
        self.running.get() > 0
    }
}

/// A response that a turn has left unread.
pub(super) struct UnreadResponse {
    pub(super) token: CallId,
    pub(super) waiter: Waiter,
    pub(super) client: Rc<Client>,
    pub(super) info: RequestInfo,
    pub(super) range: ChunkedRange,
}

/// Counts a response as running until dropped.
struct RunningGuard(Rc<Core>);

impl Drop for RunningGuard {
    fn drop(&mut self) {
        let running = &self.0.long_ranges.running;
        running.set(running.get() - 1);
    }
}

/// Reads a response and sends it to its waiter.
pub(super) fn spawn(core: &Rc<Core>, unread: UnreadResponse) {
    let running = &core.long_ranges.running;
    running.set(running.get() + 1);
    let running = RunningGuard(Rc::clone(core));
    let mut overhead = unread.client.account.charge(Use::Streams, WAITING_BYTES);
    task::spawn_local(async move {
        let UnreadResponse { token, mut waiter, client, info, mut range } = unread;
        let core = &running.0;
        let admitted = runtime::select! {
            admitted = admit(core, &client, &mut range) => Some(admitted),
            () = waiter.cancelled() => None,
        };
        let response = match admitted {
            Some(Ok(Admitted::Long { _sort_memory })) => {
                overhead.resize(RUNNING_BYTES);
                let unread = UnreadResponse { token, waiter, client, info, range };
                return Box::pin(read_long(core, unread)).await;
            }
            Some(Ok(Admitted::Complete(response))) => Ok(response),
            Some(Err(error)) => core.check_read_result(Err(error)),
            None => {
                if let Waiter::Client(UnaryResponder { call, .. }) = waiter {
                    core.grpc_metrics.borrow_mut().record_handled(call, Code::Canceled as u8);
                }
                return core.slow_log.log_request(&info, None);
            }
        };
        finish(core, waiter, &info, response);
    });
}

enum Admitted {
    Complete(Bytes),
    /// The response must be read in chunks. The charge lasts until it has been.
    Long {
        _sort_memory: Option<SortMemory>,
    },
}

async fn admit(core: &Core, client: &Client, range: &mut ChunkedRange) -> Result<Admitted, Error> {
    if let Some(response) = read_if_short(core, client, range).await? {
        return Ok(Admitted::Complete(response));
    }
    let sort_memory = match core.with_node(|node| range.sort_bytes(node)) {
        0 => None,
        bytes => Some(Arc::clone(&client.account).reserve_sort(bytes).await),
    };
    Ok(Admitted::Long { _sort_memory: sort_memory })
}

/// Reads the whole response once the connection has memory, unless it is long.
async fn read_if_short(
    core: &Core,
    client: &Client,
    range: &mut ChunkedRange,
) -> Result<Option<Bytes>, Error> {
    let mut backoff = PrefetchBackoff::default();
    loop {
        let mut admission = pin!(client.account.admit_response());
        let admitted = loop {
            if let Ok(permit) = time::timeout(STALL_MAX, &mut admission).await {
                break permit;
            }
            let is_stalled =
                u64::from(client.account.stalled_seconds.load(Relaxed)) >= STALL_MAX.as_secs() / 2;
            if is_stalled && let Some(error) = core.with_node(|node| range.delays_compaction(node))
            {
                return Err(error);
            }
        };
        let permits = (admitted, core.long_ranges.at_once.acquire().await);
        // While others wait for the permit, the connections and the node run in between.
        task::yield_now().await;
        if !client.account.may_read_response() {
            continue;
        }
        let response = core.with_node(|node| range.try_read_all(node, AT_ONCE_BYTES_MAX.get()))?;
        if !range.would_block() {
            client.charge_bytes(response.as_ref().map_or(0, Bytes::len));
            return Ok(response);
        }
        drop(permits);
        backoff.wait(&core.node).await;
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
    UnreadResponse { token, waiter, client, info, range }: UnreadResponse,
) {
    let reader = ResponseReader::new(Arc::clone(&core.node), Arc::clone(&client.account));
    let UnaryResponder { respond, call } = match waiter {
        Waiter::Client(responder) => responder,
        Waiter::Task(mut waiter) => {
            if let Some(parts) = core.long_ranges.streamed.begin(token, QUEUED_CHUNKS_MAX) {
                // The caller takes the parts when its call completes, and records their metrics.
                drop(waiter.send(Ok(Bytes::new())));
                let (stats, end) =
                    run_on_helper(stream_response(reader, info.method(), range, parts)).await;
                let end = end.map(|end| core.check_read_result(end));
                return core
                    .slow_log
                    .log_request(&info, stats.filter(|_| matches!(end, Some(Ok(())))));
            }
            let response = runtime::select! {
                response = run_on_helper(collect_response(reader, range)) => response,
                () = waiter.closed() => return core.slow_log.log_request(&info, None),
            };
            return finish(core, Waiter::Task(waiter), &info, core.check_read_result(response));
        }
    };
    let (sender, parts) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let body = core.count_long_response(&info, Body::Stream(parts));
    task::spawn_local(http2_stream::send(respond, grpc_response(body)));
    let (stats, end) = run_on_helper(stream_response(reader, info.method(), range, sender)).await;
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
    let step = reader.step(|node, charge| {
        let step = range.next(node).map(|step| match step {
            RangeStep::Bytes(bytes) => RangeStep::Bytes(charge(bytes)),
            step => step,
        });
        (step, range.would_block())
    });
    step.await
}

/// Sends the response as one gRPC message, followed by the status. Returns the message's
/// statistics, if sending began, and the call's result, which is `None` if the client is gone.
async fn stream_response(
    mut reader: ResponseReader,
    method: Method,
    mut range: ChunkedRange,
    parts: mpsc::Sender<BodyPart>,
) -> (Option<ResponseStats>, Option<Result<(), Error>>) {
    let mut stats = None;
    let end = loop {
        let next =
            async { Some((parts.reserve().await.ok()?, next_step(&mut reader, &mut range).await)) };
        let next = runtime::select! {
            next = time::timeout(STALL_MAX, next) => next,
            () = parts.closed() => break None,
        };
        let (slot, step) = match next {
            Ok(Some(next)) => next,
            Ok(None) => break None,
            Err(_) => {
                match reader.node().read_between_turns(|node| range.delays_compaction(node)).await {
                    Some(error) => break Some(Err(error)),
                    None => continue,
                }
            }
        };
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
            Ok(RangeStep::Over) => {
                break Some(Ok(()));
            }
            Err(error) => {
                break Some(Err(error));
            }
        }
    };
    while !range.free_incrementally() {
        task::yield_now().await;
    }
    // A stalled client may take long to read the status, and a compaction must not wait for that.
    drop((range, reader));
    if let Some(end) = &end {
        let status = end.as_ref().map_or_else(|error| error.clone().into(), |()| Status::OK);
        let _ = parts.send(BodyPart::End(status)).await;
    }
    (stats, end)
}

/// Reads the whole response into memory, which is reserved first.
async fn collect_response(
    mut reader: ResponseReader,
    mut range: ChunkedRange,
) -> Result<Bytes, Error> {
    let (mut all, mut reserved) = (Vec::new(), None);
    loop {
        match next_step(&mut reader, &mut range).await? {
            RangeStep::Later => {}
            RangeStep::Length(length) => {
                reserved =
                    Some(Arc::clone(reader.account()).reserve_response(length as usize).await);
                all.reserve_exact(length as usize);
            }
            RangeStep::Bytes(bytes) => all.extend_from_slice(&bytes),
            RangeStep::Over => {
                return Ok(reserved.expect("the length comes first").attach(all.into()));
            }
        }
    }
}
