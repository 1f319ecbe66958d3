//! Responses to long ranges. Helper threads read them in chunks between the node's turns, no faster
//! than the client consumes them, so only a few chunks of each are in memory.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use norn_node::{ChunkedRange, Code, Error, Input, Method, RangeStep};

use super::pending_calls::Waiter;
use super::slow_work::ResponseStats;
use super::{Core, UnaryResponder};
use crate::connections::http2_stream;
use crate::connections::reply::{Body, BodyPart, Status, frame_head, grpc_response};
use crate::connections::threads::shared_node::SharedNode;
use crate::machine::runtime::sync::mpsc;
use crate::machine::runtime::{run_on_helper, task};
use crate::telemetry::metrics::RequestInfo;

/// Maximum number of chunks queued for the connection, per response.
const QUEUED_CHUNKS_MAX: usize = 4;
/// Maximum number of concurrent long ranges. Each holds its first megabyte, which the node reads
/// immediately, plus the queued chunks. That adds up to a gigabyte however slow the clients are, or
/// several if values exceed a megabyte. kube-apiserver paginates, so its requests are not long
/// ranges.
const RUNNING_MAX: usize = 500;

#[derive(Default)]
pub(super) struct LongRanges {
    running: Cell<usize>,
}

/// Counts a long range as running until dropped.
struct RunningGuard(Rc<Core>);

impl Drop for RunningGuard {
    fn drop(&mut self) {
        let running = &self.0.long_ranges.running;
        running.set(running.get() - 1);
    }
}

impl LongRanges {
    pub(super) fn are_running(&self) -> bool {
        self.running.get() > 0
    }
}

/// Reads a long range on a helper thread and sends it to `waiter`.
pub(super) fn spawn(core: &Rc<Core>, waiter: Waiter, info: RequestInfo, range: ChunkedRange) {
    let running = &core.long_ranges.running;
    if running.get() >= RUNNING_MAX {
        core.log_request(&info, None);
        return reject_overloaded(core, waiter);
    }
    running.set(running.get() + 1);
    let (running, node) = (RunningGuard(Rc::clone(core)), Arc::clone(&core.node));
    match waiter {
        Waiter::Client(UnaryResponder { respond, call }) => {
            let (sender, parts) = mpsc::channel(QUEUED_CHUNKS_MAX);
            task::spawn_local(async move {
                let core = &running.0;
                let (stats, end) =
                    run_on_helper(stream_response(node, info.method(), range, sender)).await;
                core.log_request(&info, stats.filter(|_| matches!(end, Some(Ok(())))));
                if let Some(stats) = stats {
                    core.grpc_metrics.borrow_mut().record_sent(call.route, stats.bytes);
                }
                let code = match end.map(|end| core.check_read_result(end)) {
                    Some(Ok(())) => 0,
                    Some(Err(error)) => error.code() as u8,
                    None => Code::Canceled as u8,
                };
                core.grpc_metrics.borrow_mut().record_handled(call, code);
            });
            task::spawn_local(http2_stream::send(respond, grpc_response(Body::Stream(parts))));
        }
        Waiter::Task(waiter) => {
            task::spawn_local(async move {
                let response = run_on_helper(collect_response(node, range)).await;
                let stats =
                    response.as_ref().ok().map(|bytes| ResponseStats::of(info.method(), bytes));
                running.0.log_request(&info, stats);
                // A send error means that the caller is gone.
                let _ = waiter.send(running.0.check_read_result(response));
            });
        }
    }
}

fn reject_overloaded(core: &Core, waiter: Waiter) {
    let error = Error::TooManyRequests;
    match waiter {
        Waiter::Client(response) => response.finish(&core.grpc_metrics, Err(error.into())),
        Waiter::Task(waiter) => drop(waiter.send(Err(error))),
    }
}

impl Core {
    /// Passes through the result of a read on another thread. A storage error is reported to the
    /// node, which stops the member.
    pub(crate) fn check_read_result<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Storage(reason)) = &result {
            self.input(Input::ReadFailed { reason: reason.clone() });
        }
        result
    }
}

async fn next_step(node: &SharedNode, range: &mut ChunkedRange) -> Result<RangeStep, Error> {
    // Let other tasks run first.
    task::yield_now().await;
    node.read_between_turns(|node| range.next(node)).await
}

/// Sends the response as one gRPC message, followed by the status. Returns the message's
/// statistics, if sending began, and the call's result, which is `None` if the client is gone.
async fn stream_response(
    node: Arc<SharedNode>,
    method: Method,
    mut range: ChunkedRange,
    parts: mpsc::Sender<BodyPart>,
) -> (Option<ResponseStats>, Option<Result<(), Error>>) {
    let mut stats = None;
    let end = loop {
        let part = match next_step(&node, &mut range).await {
            Ok(RangeStep::Later) if parts.is_closed() => break None,
            Ok(RangeStep::Later) => continue,
            Ok(RangeStep::Length(length)) => {
                stats = Some(ResponseStats { bytes: length as usize, ..ResponseStats::default() });
                BodyPart::Raw(Bytes::copy_from_slice(&frame_head(length as usize)))
            }
            Ok(RangeStep::Bytes(bytes)) => {
                // Chunks end between fields, so each can be searched for them.
                if let Some(stats) = &mut stats {
                    let chunk = ResponseStats::of(method, &bytes);
                    stats.count += chunk.count;
                    stats.succeeded |= chunk.succeeded;
                }
                BodyPart::Raw(bytes)
            }
            Ok(RangeStep::Over) => {
                let _ = parts.send(BodyPart::End(Status::OK)).await;
                break Some(Ok(()));
            }
            Err(error) => {
                let _ = parts.send(BodyPart::End(error.clone().into())).await;
                break Some(Err(error));
            }
        };
        if parts.send(part).await.is_err() {
            break None;
        }
    };
    while !range.free_incrementally() {
        task::yield_now().await;
    }
    (stats, end)
}

async fn collect_response(node: Arc<SharedNode>, mut range: ChunkedRange) -> Result<Bytes, Error> {
    let mut all = Vec::new();
    loop {
        match next_step(&node, &mut range).await? {
            RangeStep::Later => {}
            RangeStep::Length(length) => all.reserve_exact(length as usize),
            RangeStep::Bytes(bytes) => all.extend_from_slice(&bytes),
            RangeStep::Over => return Ok(all.into()),
        }
    }
}
