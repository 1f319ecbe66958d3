//! Responses to long ranges. Helper threads read them in chunks between the node's turns, no faster
//! than the client consumes them, so only a few chunks of each are in memory.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use norn_node::{Code, Error, Input, Piece, RangePieces};

use super::pending_calls::Waiter;
use super::{Answer, Core};
use crate::connections::http2_stream;
use crate::connections::reply::{Body, Part, Status, frame_head, response};
use crate::connections::threads::shared_node::SharedNode;
use crate::machine::runtime::sync::mpsc;
use crate::machine::runtime::{beside, task};

/// Maximum number of chunks queued for the connection, per response.
const PIECES_MAX: usize = 4;
/// Maximum number of concurrent long ranges. Each holds its first megabyte, which the node reads
/// immediately, plus the queued chunks. That adds up to a gigabyte however slow the clients are, or
/// several if values exceed a megabyte. kube-apiserver paginates, so its requests are not long
/// ranges.
const RUNNING_MAX: usize = 500;

#[derive(Default)]
pub(super) struct LongAnswers {
    running: Cell<usize>,
}

/// Counts a long range as running until dropped.
struct Running(Rc<Core>);

impl Drop for Running {
    fn drop(&mut self) {
        let running = &self.0.long_answers.running;
        running.set(running.get() - 1);
    }
}

impl LongAnswers {
    pub(super) fn are_running(&self) -> bool {
        self.running.get() > 0
    }
}

/// Reads a long range on a helper thread and sends it to `waiter`.
pub(super) fn begin(core: &Rc<Core>, waiter: Waiter, pieces: RangePieces) {
    let running = &core.long_answers.running;
    if running.get() >= RUNNING_MAX {
        return refuse(core, waiter);
    }
    running.set(running.get() + 1);
    let (running, node) = (Running(Rc::clone(core)), Arc::clone(&core.node));
    match waiter {
        Waiter::Client(Answer { respond, call }) => {
            let (sender, parts) = mpsc::channel(PIECES_MAX);
            task::spawn_local(async move {
                let core = &running.0;
                let (length, end) = beside(send(node, pieces, sender)).await;
                if let Some(length) = length {
                    core.grpc_metrics.borrow_mut().sent(call.route, length);
                }
                let code = match end.map(|end| core.has_read(end)) {
                    Some(Ok(())) => 0,
                    Some(Err(error)) => error.code() as u8,
                    None => Code::Canceled as u8,
                };
                core.grpc_metrics.borrow_mut().handled(call, code);
            });
            task::spawn_local(http2_stream::send(respond, response(Body::Stream(parts))));
        }
        Waiter::Task(waiter) => {
            task::spawn_local(async move {
                let answer = beside(whole(node, pieces)).await;
                // A send error means that the caller is gone.
                let _ = waiter.send(running.0.has_read(answer));
            });
        }
    }
}

fn refuse(core: &Core, waiter: Waiter) {
    let error = Error::TooManyRequests;
    match waiter {
        Waiter::Client(answer) => answer.finish(&core.grpc_metrics, Err(error.into())),
        Waiter::Task(waiter) => drop(waiter.send(Err(error))),
    }
}

impl Core {
    /// Passes through the result of a read on another thread. A storage error is reported to the
    /// node, which stops the member.
    pub(crate) fn has_read<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Storage(reason)) = &result {
            self.input(Input::ReadFailed { reason: reason.clone() });
        }
        result
    }
}

async fn next(node: &SharedNode, pieces: &mut RangePieces) -> Result<Piece, Error> {
    // Let other tasks run first.
    task::yield_now().await;
    node.look_between_turns(|node| pieces.next(node)).await
}

/// Sends the response as one gRPC message, followed by the status. Returns the message length, if
/// sending began, and the call's result, which is `None` if the client is gone.
async fn send(
    node: Arc<SharedNode>,
    mut pieces: RangePieces,
    parts: mpsc::Sender<Part>,
) -> (Option<usize>, Option<Result<(), Error>>) {
    let mut whole = None;
    let end = loop {
        let part = match next(&node, &mut pieces).await {
            Ok(Piece::Later) if parts.is_closed() => break None,
            Ok(Piece::Later) => continue,
            Ok(Piece::Length(length)) => {
                whole = Some(length as usize);
                Part::Raw(Bytes::copy_from_slice(&frame_head(length as usize)))
            }
            Ok(Piece::Bytes(bytes)) => Part::Raw(bytes),
            Ok(Piece::Over) => {
                let _ = parts.send(Part::End(Status::OK)).await;
                break Some(Ok(()));
            }
            Err(error) => {
                let _ = parts.send(Part::End(error.clone().into())).await;
                break Some(Err(error));
            }
        };
        if parts.send(part).await.is_err() {
            break None;
        }
    };
    while !pieces.let_go() {
        task::yield_now().await;
    }
    (whole, end)
}

async fn whole(node: Arc<SharedNode>, mut pieces: RangePieces) -> Result<Bytes, Error> {
    let mut all = Vec::new();
    loop {
        match next(&node, &mut pieces).await? {
            Piece::Later => {}
            Piece::Length(length) => all.reserve_exact(length as usize),
            Piece::Bytes(bytes) => all.extend_from_slice(&bytes),
            Piece::Over => return Ok(all.into()),
        }
    }
}
