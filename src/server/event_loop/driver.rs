//! The event loop itself. It knows the node, the disk, its inputs and its outputs, and none of the
//! server's other services.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use norn_flight::Recorder;
use norn_node::{Node, NodeInput, Time};

use super::inbox::{self, Inbox};
use super::outputs::TurnOutputs;
use crate::admission::fair_queue::Client;
use crate::connections::threads::shared_node::SharedNode;
use crate::platform::runtime::disk::{Disk, Reader};
use crate::platform::runtime::sync::Notify;
use crate::platform::runtime::time::{Instant, Sleep};
use crate::platform::runtime::{self, task};

pub(super) struct EventLoop {
    pub(super) node: Arc<SharedNode>,
    pub(super) disk: RefCell<Disk>,
    pub(super) inbox: RefCell<Inbox>,
    pub(super) outputs: RefCell<TurnOutputs>,
    /// Signals a new input, or a completion of the disk.
    wake: Arc<Notify>,
    /// The node's time 0.
    pub(super) started: Instant,
}

/// What a turn leaves to the loop's owner, beside its outputs.
pub(super) struct TurnEnd<T> {
    /// The next deadline of the node or of a call.
    pub(super) deadline: Time,
    /// Connections whose requests wait for memory. Their queues stay inactive until then.
    pub(super) blocked: Vec<Rc<Client>>,
    /// Why the flight recorder has stopped in this turn.
    pub(super) recorder_error: Option<String>,
    pub(super) inspected: T,
}

impl EventLoop {
    pub(super) fn new(node: SharedNode, disk: Disk, wake: Arc<Notify>, started: Instant) -> Self {
        let node = Arc::new(node);
        let disk = RefCell::new(disk);
        EventLoop {
            node,
            disk,
            inbox: RefCell::default(),
            outputs: RefCell::default(),
            wake,
            started,
        }
    }

    pub(super) fn now(&self) -> Time {
        Time::from_ms(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    /// Queues an input of a connection.
    pub(super) fn push(&self, client: &Rc<Client>, input: NodeInput) {
        let mut inbox = self.inbox.borrow_mut();
        if inbox::is_request(&input) {
            if let NodeInput::Call { credentials, .. } | NodeInput::WatchOpen { credentials, .. } =
                &input
            {
                inbox.requests.identify(client, credentials, || {
                    self.node.read(|node| {
                        node.user_name(credentials)
                            .filter(|_| node.is_auth_enabled())
                            .map(Arc::from)
                    })
                });
            }
            inbox.requests.push(client, input);
        } else {
            inbox.push_urgent(input);
        }
        self.wake.notify_one();
    }

    /// Runs the node on the next batch of inputs. `inspect` sees the result before any other thread
    /// can read the node.
    pub(super) fn turn<T>(
        &self,
        inspect: impl FnOnce(&mut Node<Reader>, &mut TurnOutputs) -> T,
    ) -> TurnEnd<T> {
        let mut outputs = self.outputs.borrow_mut();
        let mut node = self.node.lock_for_turn();
        let outputs = &mut *outputs;
        let now = self.now();
        let (inputs, blocked) = self.inbox.borrow_mut().take(now, |id| outputs.calls.is_live(id));
        runtime::observe_turn_inputs(&inputs);
        if let Some(recorder) = &mut outputs.flight {
            let now_us = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
            recorder.record_inputs(now, now_us, &inputs);
        }
        let mut disk = self.disk.borrow_mut();
        let deadline =
            norn_node::run_turn(&mut node, &mut *disk, Node::install, now, inputs, outputs);
        drop(disk);
        let recorder_error = record_turn(&mut outputs.flight, &node);
        self.flush_watch_streams(&node, outputs);
        let inspected = inspect(&mut node, outputs);
        drop(node);
        self.node.notify_turn_end();
        outputs.calls.expire_abandoned(now);
        while let Some(id) = outputs.calls.pop_overdue(self.now()) {
            self.inbox.borrow_mut().push_urgent(NodeInput::DeadlineExceeded { id });
        }
        let deadline = outputs.calls.deadline().map_or(deadline, |first| deadline.min(first));
        TurnEnd { deadline, blocked, recorder_error, inspected }
    }

    fn flush_watch_streams(&self, node: &Node<Reader>, outputs: &mut TurnOutputs) {
        let TurnOutputs { dirty_streams, streams, .. } = outputs;
        for stream in dirty_streams.drain(..) {
            if let Some(parts) = streams.get_mut(&stream) {
                parts.flush();
                parts.watchers.resize(node.watchers().watcher_bytes(stream));
                if let assembled @ 1.. = parts.take_assembled() {
                    self.inbox.borrow_mut().push_watch_drained(stream, assembled);
                }
            }
        }
    }

    /// Waits until the next turn is due: at `deadline`, or as soon as there is an input.
    pub(super) async fn wait(&self, deadline: Time, mut sleep: Pin<&mut Sleep>) {
        let left = {
            let inbox = self.inbox.borrow();
            let deadline = inbox.requests.deadline().map_or(deadline, |paced| deadline.min(paced));
            if inbox.is_idle() { deadline.since(self.now()) } else { 0 }
        };
        if left == 0 {
            // There is background work, or more input than fits in one turn. Let the connections
            // run first.
            return task::yield_now().await;
        }
        sleep.as_mut().reset(Instant::now() + Duration::from_millis(left));
        runtime::select! {
            () = self.wake.notified() => {}
            () = &mut sleep => {}
        }
    }
}

/// Completes the recording of a turn. After an error, which it returns, the recorder is stopped.
fn record_turn(flight: &mut Option<Box<Recorder>>, node: &Node<Reader>) -> Option<String> {
    let error = flight.as_mut()?.finish_turn(node).err()?;
    flight.take()?.abort();
    Some(error.to_string())
}
