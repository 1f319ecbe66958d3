//! The node's event loop. It runs on the node thread, which also serves connections.
//!
//! ```text
//!   connection tasks ── inputs ──> inbox ──> one turn ──> replies ──> connection tasks
//!                                              │  ^
//!                              disk batch ─────┘  └───── completion (from the disk's threads)
//! ```
//!
//! Connection tasks that become readable together push their requests into the inbox. The first of
//! them wakes the turn task, which runs after all of them, so their requests form one batch with
//! one write and one sync. Requests that arrive during the sync form the next batch. When this
//! thread is busy, I/O threads take over some connections and forward their requests in batches too
//! (see [`crate::connections::threads`]). Between turns they read the state directly.

mod answer;
mod inbox;
mod long_answers;
pub mod pending_calls;
mod reads_elsewhere;
mod repairs;
mod request_text;
mod slow_work;
mod watch_parts;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use norn_flight::Recorder;
use norn_node::{
    Credentials, Error, Host, Input, Method, Moment, Node, NodeEvent, Ports,
    RESPONSES_IN_FLIGHT_MAX, RangePieces, Severity, StreamId, Time, Token,
};
use norn_raft::Message;

pub use self::answer::Answer;
use self::inbox::Inbox;
use self::long_answers::LongAnswers;
use self::pending_calls::{PendingCalls, Waiter};
pub(crate) use self::repairs::Repairs;
use self::slow_work::Patience;
use self::watch_parts::WatchParts;
use crate::config::ServerConfig;
use crate::connections::reply::{Part, Status};
use crate::connections::threads::Threads;
use crate::connections::threads::shared_node::SharedNode;
use crate::formats::signed_tokens::SignedTokens;
use crate::log::{Level, Log, Value};
use crate::machine::runtime::disk::{Disk, Reader};
use crate::machine::runtime::sync::{Notify, mpsc, oneshot, watch};
use crate::machine::runtime::time::Instant;
use crate::machine::runtime::{self, task, time};
use crate::members::peer::{Local, Transport};
use crate::telemetry::metrics::{
    Asked, DiskMetrics, GrpcMetrics, HealthMetrics, Measured, Numbers, TurnMetrics,
};
use crate::telemetry::spans::{self, Telemetry};

/// The server's lifecycle phase. Tasks can wait for it to change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    Starting,
    Serving,
    /// This member was removed from the cluster.
    Removed,
    Failed(String),
}

pub struct Core {
    node: Arc<SharedNode>,
    disk: RefCell<Disk>,
    outbox: RefCell<Outbox>,
    inbox: RefCell<Inbox>,
    pub wake: Arc<Notify>,
    long_answers: LongAnswers,
    started: Instant,
    pub log: Rc<Log>,
    pub disk_metrics: Arc<DiskMetrics>,
    pub grpc_metrics: RefCell<GrpcMetrics>,
    pub turn_metrics: TurnMetrics,
    patience: Patience,
    pub health_metrics: HealthMetrics,
    /// Number of metrics scrapes so far.
    pub scrapes: Cell<u64>,
    phase: watch::Sender<Phase>,
    pub transport: Rc<Transport>,
    data_dir: PathBuf,
    pub bcrypt_cost: u32,
    /// The JWT signing keys. `None` selects simple tokens, which members keep in memory.
    pub signed_tokens: Option<Arc<SignedTokens>>,
    /// Whether a client certificate identifies the user. An auth token in the request takes
    /// precedence.
    pub certificates_name_users: bool,
    /// Request tracing. Unset if tracing is disabled.
    telemetry: OnceCell<Rc<Telemetry>>,
    /// The I/O threads. Unset if there are none.
    threads: OnceCell<Rc<Threads>>,
    pub(crate) repairs: Repairs,
}

#[derive(Default)]
struct Outbox {
    calls: PendingCalls,
    /// Responses produced in this turn, sent when it ends.
    answers: Vec<(Answer, Result<Bytes, Error>)>,
    /// Long ranges started in this turn, read in chunks after it ends.
    ranges: Vec<(Waiter, RangePieces)>,
    /// Calls completed in this turn. Their latencies are recorded when it ends.
    ended: Vec<(Token, Asked, Option<Error>)>,
    streams: BTreeMap<StreamId, WatchParts>,
    /// Watch streams with new responses in this turn, flushed when it ends.
    told: Vec<StreamId>,
    messages: Vec<Message>,
    events: Vec<NodeEvent>,
    /// Time at which the disk last finished work in this turn.
    disk_done: Option<Instant>,
    next_stream: u64,
    flight: Option<Box<Recorder>>,
}

impl Ports for Outbox {
    fn send(&mut self, messages: Vec<Message>) {
        self.messages.extend(messages);
    }

    fn reply(&mut self, token: Token, result: Result<Bytes, Error>) {
        let Some((waiter, asked)) = self.calls.take(token) else { return };
        self.ended.push((token, asked, result.as_ref().err().cloned()));
        match waiter {
            Waiter::Client(answer) => self.answers.push((answer, result)),
            Waiter::Task(waiter) => {
                // A send error means that the caller is gone.
                let _ = waiter.send(result);
            }
        }
    }

    fn range(&mut self, token: Token, pieces: RangePieces) {
        let Some((waiter, asked)) = self.calls.take(token) else { return };
        self.ended.push((token, asked, None));
        self.ranges.push((waiter, pieces));
    }

    fn watch(&mut self, stream: StreamId, response: Bytes) {
        if let Some(parts) = self.streams.get_mut(&stream)
            && parts.push(&response)
        {
            self.told.push(stream);
        }
    }

    fn event(&mut self, event: NodeEvent) {
        self.events.push(event);
    }

    fn disk_done(&mut self) {
        self.disk_done = Some(Instant::now());
    }

    fn witness(&mut self, moment: Moment<'_>) {
        if let Some(recorder) = &mut self.flight {
            recorder.witness(moment);
        }
    }
}

/// Cancels a call when its future is dropped.
struct Withdraw<'a> {
    core: &'a Core,
    token: Token,
    is_done: bool,
}

impl Drop for Withdraw<'_> {
    fn drop(&mut self) {
        if !self.is_done {
            self.core.outbox.borrow_mut().calls.take(self.token);
            self.core.input(Input::Forget { token: self.token });
        }
    }
}

impl Core {
    pub fn new(
        host: Host<Disk, Reader>,
        wake: Arc<Notify>,
        started: Instant,
        log: Rc<Log>,
        disk_metrics: Arc<DiskMetrics>,
        transport: Rc<Transport>,
        config: &ServerConfig,
    ) -> Rc<Core> {
        let patience = Patience {
            apply: Duration::from_millis(config.warning_apply_ms),
            request: Duration::from_millis(config.warning_request_ms),
        };
        let (node, disk) = host.into_parts();
        Rc::new(Core {
            node: Arc::new(SharedNode::new(node)),
            disk: RefCell::new(disk),
            outbox: RefCell::default(),
            inbox: RefCell::default(),
            wake,
            long_answers: LongAnswers::default(),
            started,
            log,
            disk_metrics,
            grpc_metrics: RefCell::new(GrpcMetrics::new(config.metrics_extensive)),
            turn_metrics: TurnMetrics::new(patience.apply),
            patience,
            health_metrics: HealthMetrics::default(),
            scrapes: Cell::new(0),
            phase: watch::Sender::new(Phase::Starting),
            transport,
            data_dir: config.data_dir.clone(),
            bcrypt_cost: config.bcrypt_cost,
            signed_tokens: config.signed_tokens.clone(),
            certificates_name_users: config.client_tls.client_cert_auth,
            telemetry: OnceCell::new(),
            threads: OnceCell::new(),
            repairs: Repairs::default(),
        })
    }

    /// Enables request tracing.
    pub(crate) fn follow_requests(&self, telemetry: Rc<Telemetry>) {
        // Called once, at startup.
        let _ = self.telemetry.set(telemetry);
    }

    /// Allows I/O threads to take over connections.
    pub(crate) fn share_connections(&self, threads: Rc<Threads>) {
        // Called once, at startup.
        let _ = self.threads.set(threads);
    }

    pub(crate) fn threads(&self) -> Option<&Rc<Threads>> {
        self.threads.get()
    }

    /// Starts the flight recorder. The node must not have received any input since it was opened.
    pub(crate) fn record(&self, recorder: Recorder) {
        self.outbox.borrow_mut().flight = Some(Box::new(recorder));
    }

    pub(crate) fn telemetry(&self) -> Option<&Rc<Telemetry>> {
        self.telemetry.get()
    }

    pub fn now(&self) -> Time {
        Time::from_ms(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    pub fn input(&self, input: Input) {
        self.inbox.borrow_mut().push(input);
        self.wake.notify_one();
    }

    /// Submits a request on behalf of the server itself. Request and response are encoded protobuf
    /// messages.
    pub async fn call(&self, method: Method, body: Bytes) -> Result<Bytes, Error> {
        self.call_by(Credentials::Server, method, body).await
    }

    pub async fn call_by(
        &self,
        by: Credentials,
        method: Method,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        let (sender, receiver) = oneshot::channel();
        let asked = Asked::new(method, &body).keeping(&body);
        let added = self.outbox.borrow_mut().calls.add(Waiter::Task(sender), asked, None);
        let Ok(token) = added else { return Err(Error::TooManyRequests) };
        let mut withdraw = Withdraw { core: self, token, is_done: false };
        self.input(Input::Call { token, method, body, by });
        let result = receiver.await;
        withdraw.is_done = true;
        result.unwrap_or(Err(Error::Stopped))
    }

    /// Submits a client request to the node. The turn that produces the result sends it through the
    /// responder. The client gets an error after `timeout`.
    pub fn ask(
        &self,
        by: Credentials,
        method: Method,
        body: Bytes,
        timeout: Option<Duration>,
        answer: Answer,
    ) {
        self.ask_followed(by, method, body, timeout, answer, None);
    }

    pub(crate) fn ask_followed(
        &self,
        by: Credentials,
        method: Method,
        body: Bytes,
        timeout: Option<Duration>,
        answer: Answer,
        followed: Option<spans::Request>,
    ) {
        if self.is_removed() {
            return answer.elsewhere(&self.grpc_metrics);
        }
        let deadline =
            timeout.map(|after| pending_calls::given_up_at(self.started.elapsed(), after));
        let asked = Asked::new(method, &body).keeping(&body);
        let added = self.outbox.borrow_mut().calls.add(Waiter::Client(answer), asked, deadline);
        match added {
            Ok(token) => {
                if let (Some(telemetry), Some(request)) = (self.telemetry(), followed) {
                    telemetry.follow(token, request);
                }
                self.input(Input::Call { token, method, body, by });
            }
            Err(Waiter::Client(answer)) => {
                answer.finish(&self.grpc_metrics, Err(Error::TooManyRequests.into()));
            }
            Err(Waiter::Task(_)) => unreachable!("it was a client"),
        }
    }

    /// Opens a watch stream that delivers one response per body part.
    pub fn open_watch(&self, by: Credentials) -> (StreamId, mpsc::UnboundedReceiver<Part>) {
        self.open_watch_for(by, false)
    }

    /// Opens a watch stream. With `accepts_batches`, the responses of one turn share a body part.
    pub(crate) fn open_watch_for(
        &self,
        by: Credentials,
        takes_several: bool,
    ) -> (StreamId, mpsc::UnboundedReceiver<Part>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut outbox = self.outbox.borrow_mut();
        outbox.next_stream += 1;
        let stream = StreamId(outbox.next_stream);
        outbox.streams.insert(stream, WatchParts::new(sender, takes_several));
        drop(outbox);
        self.input(Input::WatchOpen { stream, by });
        (stream, receiver)
    }

    pub fn close_watch(&self, stream: StreamId) {
        self.outbox.borrow_mut().streams.remove(&stream);
        self.input(Input::WatchClose { stream });
    }

    /// Ends a watch stream with a status.
    pub fn end_watch(&self, stream: StreamId, status: Status) {
        if let Some(ended) = self.outbox.borrow_mut().streams.remove(&stream) {
            ended.end(status);
        }
        self.input(Input::WatchClose { stream });
    }

    /// Records that the connection consumed one response of a watch stream.
    pub fn watch_taken(&self, stream: StreamId) {
        self.watch_took(stream, 1);
    }

    /// Records that the connection consumed `taken` responses of a watch stream.
    pub(crate) fn watch_took(&self, stream: StreamId, mut taken: usize) {
        if let Some(parts) = self.outbox.borrow_mut().streams.get_mut(&stream) {
            taken = parts.taken(taken);
        }
        self.inbox.borrow_mut().drained(stream, taken);
        self.wake.notify_one();
    }

    /// Sends a response on a watch stream without involving the node.
    pub(crate) fn answer_watch(&self, stream: StreamId, response: &Bytes) {
        if let Some(parts) = self.outbox.borrow_mut().streams.get_mut(&stream) {
            parts.push_own(response);
        }
    }

    /// Waits until the node has processed all currently queued inputs and the stream has capacity
    /// for more responses or is closed.
    pub async fn watch_room(&self, stream: StreamId) {
        let mut turned = self.node.next_end();
        let last = self.inbox.borrow().last();
        self.wake.notify_one();
        loop {
            turned.await;
            // Every consumed response triggers a turn, and with it another check.
            turned = self.node.next_end();
            if !self.inbox.borrow().has_taken(last) {
                continue;
            }
            let outbox = self.outbox.borrow();
            let queued = outbox.streams.get(&stream).map_or(0, WatchParts::queued);
            if queued < RESPONSES_IN_FLIGHT_MAX {
                return;
            }
        }
    }

    /// Number of watch responses that their connections have not consumed yet.
    pub fn watch_responses_queued(&self) -> usize {
        self.outbox.borrow().streams.values().map(WatchParts::queued).sum()
    }

    /// Whether any call or snapshot export is in progress.
    pub fn is_answering(&self) -> bool {
        !self.outbox.borrow().calls.is_empty()
            || self.long_answers.are_running()
            || self.with_node(|node| node.exports()) > 0
    }

    pub fn with_node<T>(&self, look: impl FnOnce(&Node<Reader>) -> T) -> T {
        self.node.look(look)
    }

    /// The node, for reads on other threads.
    pub(crate) fn readable(&self) -> Arc<SharedNode> {
        Arc::clone(&self.node)
    }

    pub fn phase(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    /// Runs turns for the life of the server.
    pub async fn run(self: Rc<Core>) {
        let mut sleep = pin!(time::sleep(Duration::ZERO));
        loop {
            let deadline = self.turn();
            if let Phase::Failed(_) = &*self.phase.borrow() {
                return;
            }
            let left = deadline.since(self.now());
            if left == 0 {
                // The node has more work right away: background work, or more input than fits in
                // one turn. Let the connections run first.
                task::yield_now().await;
                continue;
            }
            sleep.as_mut().reset(Instant::now() + Duration::from_millis(left));
            runtime::select! {
                () = self.wake.notified() => {}
                () = &mut sleep => {}
            }
        }
    }

    fn turn(self: &Rc<Core>) -> Time {
        let began = Instant::now();
        let mut outbox = self.outbox.borrow_mut();
        let inputs = self.inbox.borrow_mut().take(|token| outbox.calls.is_wanted(token));
        let mut node = self.node.take();
        runtime::takes(&inputs);
        let now = self.now();
        if let Some(recorder) = &mut outbox.flight {
            recorder.arrives(now, self.now_us(), &inputs);
        }
        let mut disk = self.disk.borrow_mut();
        let deadline =
            norn_node::turn(&mut node, &mut *disk, Node::install, now, inputs, &mut *outbox);
        drop(disk);
        if let Some(mut recorder) = outbox.flight.take() {
            match recorder.turned(&node) {
                Ok(()) => outbox.flight = Some(recorder),
                Err(error) => {
                    let fields = [("error", Value::from(&error))];
                    self.log.warn("the flight recorder has stopped; the member keeps running", &fields);
                    recorder.give_up();
                }
            }
        }
        let Outbox { told, streams, .. } = &mut *outbox;
        for stream in told.drain(..) {
            if let Some(parts) = streams.get_mut(&stream) {
                parts.flush();
            }
        }
        runtime::turned(&node);
        let apply = self.turn_metrics.turned(began, &node);
        let disk_done = outbox.disk_done.take();
        let applied = self.telemetry().map(|telemetry| {
            telemetry.turned(began, disk_done.unwrap_or(began), &node);
            (telemetry, Instant::now())
        });
        drop(node);
        self.node.turned();
        while let Some(token) = outbox.calls.overdue(self.now()) {
            self.input(Input::Overdue { token });
        }
        let deadline = outbox.calls.deadline().map_or(deadline, |first| deadline.min(first));
        let mut answers = std::mem::take(&mut outbox.answers);
        let mut ended = std::mem::take(&mut outbox.ended);
        let ranges = std::mem::take(&mut outbox.ranges);
        let messages = std::mem::take(&mut outbox.messages);
        let events = std::mem::take(&mut outbox.events);
        drop(outbox);
        for (answer, result) in answers.drain(..) {
            answer.finish(&self.grpc_metrics, result.map_err(Status::from));
        }
        for (waiter, pieces) in ranges {
            long_answers::begin(self, waiter, pieces);
        }
        self.tell_slow_turn(apply, &ended);
        for (token, asked, error) in ended.drain(..) {
            if let Some((telemetry, applied)) = applied {
                let code = error.as_ref().map_or(0, |error| error.code() as u8);
                telemetry.end(token, began, applied, code);
            }
            self.tell_request(&asked, error.is_none());
            self.turn_metrics.answered(asked, error.as_ref(), &self.disk_metrics);
        }
        // Put the emptied vectors back to reuse their allocations.
        let mut outbox = self.outbox.borrow_mut();
        (outbox.answers, outbox.ended) = (answers, ended);
        drop(outbox);
        if !messages.is_empty() {
            runtime::sends(&messages);
            self.transport.send(self, messages);
        }
        for event in events {
            self.handle(event);
        }
        // Inputs that did not fit into this turn trigger the next one immediately.
        if self.inbox.borrow().is_empty() { deadline } else { self.now() }
    }

    fn handle(self: &Rc<Core>, event: NodeEvent) {
        match event {
            NodeEvent::Raft(line) => {
                let level = match line.level {
                    norn_raft::LogLevel::Debug => Level::Debug,
                    norn_raft::LogLevel::Info => Level::Info,
                    norn_raft::LogLevel::Warn => Level::Warn,
                    _ => Level::Error,
                };
                self.log.line(level, Some("raft"), &line.text, &[]);
            }
            NodeEvent::Log { level, text, fields } => {
                let level = match level {
                    Severity::Info => Level::Info,
                    Severity::Warn => Level::Warn,
                    Severity::Error => Level::Error,
                };
                let fields: Vec<(&str, Value<'_>)> =
                    fields.iter().map(|(name, value)| (*name, Value::from(value))).collect();
                self.log.line(level, None, text, &fields);
            }
            NodeEvent::Proposed { op, took_ms, is_ok } => {
                self.turn_metrics.requested(op, is_ok, Duration::from_millis(took_ms));
            }
            NodeEvent::LeaderChanged { .. } => {}
            NodeEvent::MembersChanged => {
                let members: Vec<_> = self.with_node(|n| n.members().iter().cloned().collect());
                let removed = self.with_node(|n| n.members().removed().collect());
                self.transport.set_members(self, members, removed);
            }
            NodeEvent::Serving => {
                self.phase.send_if_modified(|phase| {
                    let starts = *phase == Phase::Starting;
                    if starts {
                        *phase = Phase::Serving;
                    }
                    starts
                });
            }
            NodeEvent::SendSnapshot { message, file } => {
                runtime::sends(std::slice::from_ref(&message));
                self.transport.send_snapshot(self, message, file);
            }
            NodeEvent::Removed => {
                self.phase.send_replace(Phase::Removed);
            }
            NodeEvent::Failed { reason } => {
                self.phase.send_replace(Phase::Failed(reason));
                self.give_up_calls();
            }
        }
    }

    pub fn data_dir(&self) -> &std::path::Path {
        &self.data_dir
    }

    /// Records that a peer reported this member as removed from the cluster.
    pub fn removed(&self) {
        self.phase.send_replace(Phase::Removed);
        self.wake.notify_one();
    }

    pub fn is_removed(&self) -> bool {
        *self.phase.borrow() == Phase::Removed
    }

    /// Fails all pending client calls with `Error::Stopped`.
    pub fn give_up_calls(&self) {
        let calls = self.outbox.borrow_mut().calls.take_all();
        for waiter in calls.into_waiters() {
            if let Waiter::Client(answer) = waiter {
                answer.finish(&self.grpc_metrics, Err(Error::Stopped.into()));
            }
        }
    }

    /// Returns another handle for reading the disk.
    pub fn reader(&self) -> Reader {
        self.disk.borrow().reader()
    }

    /// Stops the flight recorder and waits for the disk to finish its work.
    pub fn close(&self) {
        self.outbox.borrow_mut().flight = None;
        self.disk.borrow_mut().close();
    }
}

impl Local for Core {
    fn input(&self, input: Input) {
        Core::input(self, input);
    }

    fn log(&self) -> &Log {
        &self.log
    }

    fn reader(&self) -> Reader {
        Core::reader(self)
    }

    fn knows_cluster_version(&self) -> bool {
        self.with_node(|node| node.cluster_version().is_some())
    }

    fn is_asked(&self) -> bool {
        self.with_node(Node::is_asked)
    }

    fn removed(&self) {
        Core::removed(self);
    }
}

impl Measured for Core {
    fn measured<T>(&self, look: impl FnOnce(&Numbers<'_>) -> T) -> T {
        self.with_node(|node| {
            look(&Numbers {
                node,
                turns: &self.turn_metrics,
                disk: &self.disk_metrics,
                grpc: &self.grpc_metrics.borrow(),
                members: &self.transport.metrics,
                health: &self.health_metrics,
                watch_responses_queued: self.watch_responses_queued(),
                scrapes: self.scrapes.replace(self.scrapes.get() + 1),
            })
        })
    }
}
