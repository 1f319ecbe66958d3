//! The event loop itself. It knows the node, the disk, its inputs and its outputs, and none of the
//! server's other services.

mod calls;
mod files;
mod watch_streams;

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use norn_flight::Recorder;
use norn_node::{Credentials, Error, Node, NodeInput, Time};

use super::inbox::{self, Inbox};
use super::outputs::{Deliveries, Replies, TurnOutputs};
use crate::admission::fair_queue::Client;
use crate::connections::threads::shared_node::SharedNode;
use crate::platform::runtime::disk::{Disk, Reader};
use crate::platform::runtime::sync::Notify;
use crate::platform::runtime::time::{Instant, Sleep};
use crate::platform::runtime::{self, task};

pub(crate) struct EventLoop {
    node: Arc<SharedNode>,
    disk: RefCell<Disk>,
    inbox: RefCell<Inbox>,
    outputs: RefCell<TurnOutputs>,
    /// The client whose queue takes the server's own inputs.
    server: Rc<Client>,
    /// Signals a new input, or a completion of the disk.
    wake: Arc<Notify>,
    /// The node's time 0.
    started: Instant,
    /// The deadline for which the loop's timer is set.
    timer_deadline: Cell<Time>,
    /// When the last turn began, and how many milliseconds it took.
    last_turn: Cell<(Time, u64)>,
}

/// What a turn returns to the loop's owner, beside its outputs.
pub(super) struct TurnEnd<T> {
    /// The next deadline of the node or of a call.
    pub(super) deadline: Time,
    /// Connections whose requests wait for memory. Their queues stay inactive until they have it.
    pub(super) blocked: Vec<Rc<Client>>,
    /// Why the flight recorder has stopped in this turn.
    pub(super) recorder_error: Option<String>,
    /// The result of the closure that has inspected the turn.
    pub(super) inspected: T,
}

impl EventLoop {
    pub(super) fn new(
        node: SharedNode,
        disk: Disk,
        server: Rc<Client>,
        wake: Arc<Notify>,
        started: Instant,
    ) -> EventLoop {
        EventLoop {
            node: Arc::new(node),
            disk: RefCell::new(disk),
            inbox: RefCell::default(),
            outputs: RefCell::default(),
            server,
            wake,
            started,
            timer_deadline: Cell::default(),
            last_turn: Cell::default(),
        }
    }

    pub(super) fn now(&self) -> Time {
        Time::from_ms(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    pub(crate) fn node(&self) -> &Arc<SharedNode> {
        &self.node
    }

    /// Returns another handle for reading the disk.
    pub(super) fn reader(&self) -> Reader {
        self.disk.borrow().reader()
    }

    /// Gives access to the disk between turns.
    pub(crate) fn with_disk<T>(&self, f: impl FnOnce(&mut Disk) -> T) -> T {
        f(&mut self.disk.borrow_mut())
    }

    /// Starts the flight recorder. The node must not have received any input since it was opened.
    pub(crate) fn start_recording(&self, recorder: Recorder) {
        // A replay could not tell which reads had missed the page cache.
        runtime::disk::disable_prefetch(&self.reader());
        self.outputs.borrow_mut().flight = Some(Box::new(recorder));
    }

    /// Detaches the flight recorder, if there is one. Dropping it ends the recording.
    pub(super) fn stop_recording(&self) -> Option<Box<Recorder>> {
        self.outputs.borrow_mut().flight.take()
    }

    /// Whether a light connection, one for which latency matters more than throughput, was active
    /// recently.
    pub(crate) fn has_light_client(&self) -> bool {
        self.inbox.borrow().requests.is_contended()
    }

    /// Serves a connection that a turn has reported as blocked again, once it has memory.
    pub(super) fn resume_when_admitted(self: &Rc<Self>, client: Rc<Client>) {
        let event_loop = Rc::clone(self);

        task::spawn_local(async move {
            client.account.wait_to_start_call().await;
            event_loop.inbox.borrow_mut().requests.activate(client);
            event_loop.wake.notify_one();
        });
    }

    /// Whether `client` is the server itself, and not a connection.
    pub(super) fn is_server(&self, client: &Rc<Client>) -> bool {
        Rc::ptr_eq(client, &self.server)
    }

    /// Queues an input of the server itself, or of a watch stream.
    pub(super) fn enqueue(&self, input: NodeInput) {
        // The inputs of a watch stream must stay in order, so they share its connection's queue.
        let stream_client = match &input {
            NodeInput::WatchRequest { stream, .. } | NodeInput::WatchClose { stream } => {
                self.watch_client(*stream)
            }
            _ => None,
        };

        self.push(stream_client.as_ref().unwrap_or(&self.server), input);
    }

    /// Passes through the result of a read between turns. A storage error is reported to the node,
    /// which stops the member.
    pub(crate) fn check_read_result<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Storage(reason)) = &result {
            self.enqueue(NodeInput::Fail { reason: reason.clone() });
        }
        result
    }

    /// Queues an input of a connection.
    pub(super) fn push(&self, client: &Rc<Client>, input: NodeInput) {
        let mut inbox = self.inbox.borrow_mut();
        if inbox::is_request(&input) {
            if let NodeInput::Call { credentials, .. } | NodeInput::WatchOpen { credentials, .. } =
                &input
            {
                let credentials = self.effective_credentials(credentials);
                let user = || self.node.read(|node| node.user_name(credentials).map(Arc::from));
                inbox.requests.identify(client, credentials, user);
            }
            inbox.requests.push(client, input);
        } else {
            inbox.push_urgent(input);
        }

        self.wake.notify_one();
    }

    /// The credentials for which a request is queued and reported. While authentication is off, a
    /// client is nobody, whatever it has sent.
    pub(super) fn effective_credentials<'a>(&self, sent: &'a Credentials) -> &'a Credentials {
        match sent {
            Credentials::None | Credentials::Server => sent,
            _ if self.node.read(|node| node.is_auth_enabled()) => sent,
            _ => &Credentials::None,
        }
    }

    /// Runs the node on the next batch of inputs. `inspect` sees the result before any other thread
    /// can read the node.
    pub(super) fn turn<T>(
        &self,
        inspect: impl FnOnce(&mut Node, &mut TurnOutputs) -> T,
    ) -> TurnEnd<T> {
        let mut outputs = self.outputs.borrow_mut();
        let mut node = self.node.lock_for_turn();
        let outputs = &mut *outputs;

        let now = self.now();
        let is_wanted = |id| outputs.calls.is_live(id);
        let (mut inputs, blocked) = self.inbox.borrow_mut().take(now, is_wanted);
        if let (began, took_ms @ 1..) = self.last_turn.get() {
            inputs.push(NodeInput::TurnDuration { began, took_ms });
        }
        runtime::observe_turn_inputs(&inputs);
        if let Some(recorder) = &mut outputs.flight {
            let now_us = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
            recorder.record_inputs(now, now_us, &inputs);
        }

        let mut disk = self.disk.borrow_mut();
        let drained = inputs.drain(..);
        let deadline = norn_node::run_turn(&mut node, &mut *disk, now, drained, outputs);
        drop(disk);
        self.inbox.borrow_mut().recycle(inputs);

        let recorder_error = record_turn(&mut outputs.flight, &node);
        self.flush_watch_streams(&node, outputs);
        let inspected = inspect(&mut node, outputs);
        drop(node);
        self.node.notify_turn_end();

        let ended = self.now();
        self.last_turn.set((now, ended.since(now)));

        // The node learns of overdue calls in the next turn, and then completes them.
        outputs.calls.expire_abandoned(now);
        while let Some(id) = outputs.calls.pop_overdue(ended) {
            self.inbox.borrow_mut().push_urgent(NodeInput::DeadlineExceeded { id });
        }

        let deadline = outputs.calls.deadline().map_or(deadline, |first| deadline.min(first));
        TurnEnd { deadline, blocked, recorder_error, inspected }
    }

    /// Takes the responses of the last turn, and the calls that it has completed.
    pub(super) fn take_replies(&self) -> Replies {
        let mut outputs = self.outputs.borrow_mut();
        Replies {
            responses: std::mem::take(&mut outputs.responses),
            completed: std::mem::take(&mut outputs.completed),
            ranges: std::mem::take(&mut outputs.ranges),
        }
    }

    /// Takes back the emptied vectors of [`take_replies`](Self::take_replies), to reuse their
    /// allocations.
    pub(super) fn recycle(&self, replies: Replies) {
        debug_assert!(
            replies.responses.is_empty() && replies.completed.is_empty(),
            "a reply would be delivered twice"
        );

        let mut outputs = self.outputs.borrow_mut();
        outputs.responses = replies.responses;
        outputs.completed = replies.completed;
    }

    /// Takes what the last turn has produced for the peers and for the server.
    pub(super) fn take_deliveries(&self) -> Deliveries {
        let mut outputs = self.outputs.borrow_mut();
        Deliveries {
            messages: std::mem::take(&mut outputs.messages),
            events: std::mem::take(&mut outputs.events),
            exports: std::mem::take(&mut outputs.exports),
        }
    }

    /// Sends the watch responses of a turn, and updates the charges for the streams' watchers.
    fn flush_watch_streams(&self, node: &Node, outputs: &mut TurnOutputs) {
        let TurnOutputs { dirty_streams, streams, .. } = outputs;
        for stream in dirty_streams.drain(..) {
            let Some(sender) = streams.get_mut(&stream) else { continue };
            sender.flush();
            sender.watchers.resize(node.watchers().watcher_bytes(stream));

            let assembled = sender.take_assembled();
            if assembled > 0 {
                self.inbox.borrow_mut().push_watch_drained(stream, assembled);
            }
        }
    }

    /// Waits until the next turn is due: at `deadline`, or as soon as there is an input.
    pub(super) async fn wait(&self, deadline: Time, mut sleep: Pin<&mut Sleep>) {
        let (deadline, is_idle) = {
            let inbox = self.inbox.borrow();
            let deadline = inbox.requests.deadline().map_or(deadline, |paced| deadline.min(paced));
            (deadline, inbox.is_idle())
        };

        let now = self.now();
        if !is_idle || deadline <= now {
            // There is background work, or more input than fits in one turn. Let the connections
            // run first.
            task::yield_now().await;
            return;
        }

        // Most turns leave the deadline at the next tick. Setting a timer again takes the runtime's
        // lock, and may cost a system call.
        if self.timer_deadline.replace(deadline) != deadline {
            let wait = Duration::from_millis(deadline.since(now));
            sleep.as_mut().reset(Instant::now() + wait);
        }

        runtime::select! {
            () = self.wake.notified() => {}
            () = &mut sleep => {}
        }
    }
}

/// Completes the recording of a turn. If that fails, this stops the recorder and returns the error.
fn record_turn(flight: &mut Option<Box<Recorder>>, node: &Node) -> Option<String> {
    let error = flight.as_mut()?.finish_turn(node).err()?;
    flight.take()?.abort();
    Some(error.to_string())
}
