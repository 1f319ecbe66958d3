//! The responses that wait for one client stream.
//!
//! Adding a response never blocks, so a producer that several clients share waits for none of them.
//! Once a queue is full, its producers stop requesting responses for it from the cluster.

use std::cell::Cell;
use std::rc::Rc;
use std::task::{Poll, ready};

use futures_util::stream::poll_fn;
use norn_knobs::Knob;

use crate::connections::reply::{Body, BodyPart, Status, framed};
use crate::platform::runtime::sync::{Notify, mpsc};
use crate::platform::runtime::{select, task};

/// Size from which a queue is full. It is twice the window of an upstream stream, so that one burst
/// does not fill the queue of a client that keeps up.
const FULL_BYTES: Knob<usize> = Knob::new(8 << 20, 200..=4_000);

/// Memory that a queued response takes in addition to its bytes.
const OVERHEAD_BYTES: usize = 64;

/// Size up to which producers may start again.
fn drained_bytes() -> usize {
    FULL_BYTES.get() / 2
}

/// The producers' handle to a queue.
#[derive(Clone)]
pub(crate) struct ResponseQueue {
    parts: mpsc::UnboundedSender<BodyPart>,
    state: Rc<QueueState>,
}

#[derive(Default)]
struct QueueState {
    bytes: Cell<usize>,
    drained: Notify,
    is_ended: Cell<bool>,
    ended: Notify,
}

impl ResponseQueue {
    /// Runs the producer of a response stream in a task, until it returns the stream's status or
    /// the client goes away.
    pub(crate) fn serve<F>(producer: impl FnOnce(ResponseQueue) -> F) -> Body
    where
        F: Future<Output = Result<(), Status>> + 'static,
    {
        let (sender, mut parts) = mpsc::unbounded_channel();
        let state = Rc::new(QueueState::default());
        let queue = ResponseQueue { parts: sender, state: Rc::clone(&state) };
        let producer = producer(queue.clone());

        task::spawn_local(async move {
            select! {
                () = queue.parts.closed() => {}
                () = queue.state.ended.notified() => {}
                result = producer => queue.end(result.err().unwrap_or(Status::OK)),
            }
        });

        Body::from_stream(poll_fn(move |cx| {
            let part = ready!(parts.poll_recv(cx));
            if let Some(BodyPart::Message(frame)) = &part {
                let before = state.bytes.replace(state.bytes.get() - frame.len() - OVERHEAD_BYTES);
                if before > drained_bytes() && state.bytes.get() <= drained_bytes() {
                    state.drained.notify_one();
                }
            }
            Poll::Ready(part)
        }))
    }

    /// Adds an encoded response, even if the queue is full.
    pub(crate) fn push(&self, message: &[u8]) {
        if !self.state.is_ended.get() {
            let frame = framed(message);
            self.state.bytes.set(self.state.bytes.get() + frame.len() + OVERHEAD_BYTES);
            // An error means that the client is gone, which cancels the producer.
            let _ = self.parts.send(BodyPart::Message(frame));
        }
    }

    /// Ends the stream after the queued responses, and cancels its producer.
    pub(crate) fn end(&self, status: Status) {
        if !self.state.is_ended.replace(true) {
            let _ = self.parts.send(BodyPart::End(status));
            self.state.ended.notify_one();
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.state.bytes.get() >= FULL_BYTES.get()
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.state.bytes.get() <= drained_bytes()
    }

    /// Waits until [`is_drained`](Self::is_drained) holds. Only the producer's task may wait.
    pub(crate) async fn drained(&self) {
        while !self.is_drained() {
            self.state.drained.notified().await;
        }
    }
}
