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

mod attribution;
mod auditing;
mod clients;
mod exported_file;
mod inbox;
mod io_thread_reads;
mod long_ranges;
pub mod pending_calls;
mod repairs;
mod request_text;
mod responder;
mod slow_work;
mod streamed_calls;
mod unavailable;
mod watch_sender;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use norn_flight::Recorder;
use norn_node::{
    CallId, ChunkedRange, Credentials, Error, Host, HostEvent, Method, Node, NodeEvent, NodeInput,
    Ports, RESPONSES_IN_FLIGHT_MAX, Severity, StreamId, Time, WatchPart,
};
use norn_raft::Message;

use self::clients::Clients;
use self::inbox::Inbox;
use self::long_ranges::{LongRanges, UnreadResponse};
use self::pending_calls::{PendingCalls, Waiter};
pub(crate) use self::repairs::Repairs;
pub use self::responder::UnaryResponder;
use self::slow_work::{CompletedCall, ResponseStats, SlowLogThresholds};
pub(crate) use self::streamed_calls::UnaryResponse;
use self::watch_sender::WatchSender;
use crate::admission::fair_queue::Client;
use crate::config::MemberConfig;
use crate::connections::reply::{BodyPart, Status};
use crate::connections::threads::IoThreadPool;
use crate::connections::threads::shared_node::SharedNode;
use crate::connections::threads::slow_reads::SlowReads;
use crate::connections::tls::TlsMonitor;
use crate::formats::jwt::JwtProvider;
use crate::formats::prometheus::MetricsPage;
use crate::log::throttle::LogThrottle;
use crate::log::{Level, Log, Value};
use crate::peers::{LocalMember, Transport};
use crate::platform::runtime::disk::{Disk, Reader};
use crate::platform::runtime::sync::{Notify, mpsc, oneshot, watch};
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{self, task, time};
use crate::telemetry::metrics::{
    DiskMetrics, GrpcMetrics, HealthMetrics, MetricSources, MetricsProvider, RequestInfo,
    TurnMetrics, certificates,
};
use crate::telemetry::spans::{self, RequestTracer};

/// Bytes of a response that cost as much time as deleting a key.
const DELETED_KEY_COST_BYTES: usize = 1 << 10;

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
    outbox: RefCell<TurnOutputs>,
    inbox: RefCell<Inbox>,
    clients: Clients,
    pub wake: Arc<Notify>,
    long_ranges: LongRanges,
    started: Instant,
    pub log: Rc<Log>,
    pub disk_metrics: Arc<DiskMetrics>,
    pub grpc_metrics: RefCell<GrpcMetrics>,
    pub turn_metrics: TurnMetrics,
    slow_log_thresholds: SlowLogThresholds,
    pub health_metrics: HealthMetrics,
    /// Number of metrics scrapes so far.
    pub scrapes: Cell<u64>,
    phase: watch::Sender<Phase>,
    unavailability: unavailable::Unavailability,
    pub transport: Rc<Transport>,
    data_dir: PathBuf,
    pub bcrypt_cost: u32,
    /// The JWT signing keys. `None` selects simple tokens, which members keep in memory.
    pub signed_tokens: Option<Arc<JwtProvider>>,
    /// Whether a client certificate identifies the user. An auth token in the request takes
    /// precedence.
    pub certificates_name_users: bool,
    /// Request tracing. Unset if tracing is disabled.
    telemetry: OnceCell<Rc<RequestTracer>>,
    /// The I/O threads. Unset if there are none.
    threads: OnceCell<Rc<IoThreadPool>>,
    pub(crate) repairs: Repairs,
    /// The value of `--max-cluster-version`, as (major, minor).
    pub(crate) max_cluster_version: Option<(u64, u64)>,
    pub(crate) tls_monitor: TlsMonitor,
    tls_errors: LogThrottle,
    diagnostics: attribution::Diagnostics,
}

#[derive(Default)]
struct TurnOutputs {
    calls: PendingCalls,
    /// Responses produced in this turn, sent when it ends.
    responses: Vec<(UnaryResponder, Result<Bytes, Error>)>,
    /// Responses that are read after this turn.
    ranges: Vec<UnreadResponse>,
    /// Calls completed in this turn. Their latencies are recorded when it ends.
    completed: Vec<CompletedCall>,
    streams: BTreeMap<StreamId, WatchSender>,
    /// Watch streams with new responses in this turn, flushed when it ends.
    dirty_streams: Vec<StreamId>,
    messages: Vec<Message>,
    events: Vec<NodeEvent>,
    /// Time at which the disk last finished work in this turn.
    disk_done: Option<Instant>,
    next_stream: u64,
    flight: Option<Box<Recorder>>,
}

impl Ports for TurnOutputs {
    fn send(&mut self, messages: Vec<Message>) {
        self.messages.extend(messages);
    }

    fn reply(&mut self, token: CallId, result: Result<Bytes, Error>) {
        let Some((waiter, info, call)) = self.calls.take_with_client(token) else { return };
        let stats = result.as_ref().map(|response| ResponseStats::of(info.method(), response));
        if let (Some(call), Ok(stats)) = (call, &stats) {
            let deleted =
                if info.method() == Method::DeleteRange { stats.count as usize } else { 0 };
            call.client().charge_bytes(stats.bytes + deleted * DELETED_KEY_COST_BYTES);
        }
        self.completed.push(CompletedCall {
            token,
            info,
            result: stats.map_err(Error::clone),
            is_complete: true,
        });
        match waiter {
            Waiter::Client(response) => self.responses.push((response, result)),
            Waiter::Task(waiter) => {
                // A send error means that the caller is gone.
                let _ = waiter.send(result);
            }
        }
    }

    fn range(&mut self, token: CallId, range: ChunkedRange) {
        let Some((waiter, info, Some(call))) = self.calls.take_with_client(token) else { return };
        let client = Rc::clone(call.client());
        self.ranges.push(UnreadResponse { token, waiter, client, info: info.clone(), range });
        let result = Ok(ResponseStats::default());
        self.completed.push(CompletedCall { token, info, result, is_complete: false });
    }

    fn watch(&mut self, stream: StreamId, response: Bytes) {
        if let Some(parts) = self.streams.get_mut(&stream)
            && parts.push(&response)
        {
            self.dirty_streams.push(stream);
        }
    }

    fn watch_part(&mut self, stream: StreamId, part: WatchPart) {
        if let Some(status) = watch_sender::failure(&part) {
            // Ending the response closes the stream in the node.
            self.streams.remove(&stream).into_iter().for_each(|parts| parts.end(status.clone()));
        } else if let Some(parts) = self.streams.get_mut(&stream) {
            parts.push_part(part);
            self.dirty_streams.push(stream);
        }
    }

    fn event(&mut self, event: NodeEvent) {
        self.events.push(event);
    }

    fn disk_done(&mut self) {
        self.disk_done = Some(Instant::now());
    }

    fn observe(&mut self, event: HostEvent<'_>) {
        if let Some(recorder) = &mut self.flight {
            recorder.on_event(event);
        }
    }
}

/// Cancels a call when its future is dropped.
struct CancelOnDrop<'a> {
    core: &'a Core,
    token: CallId,
    is_done: bool,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if !self.is_done {
            self.core.outbox.borrow_mut().calls.take(self.token);
            self.core.enqueue(NodeInput::Cancel { id: self.token });
        }
    }
}

impl Core {
    pub fn with_config(
        host: Host<Disk, Reader>,
        wake: Arc<Notify>,
        started: Instant,
        log: Rc<Log>,
        disk_metrics: Arc<DiskMetrics>,
        transport: Rc<Transport>,
        config: &MemberConfig,
    ) -> Rc<Core> {
        let timeout = SlowLogThresholds {
            apply: Duration::from_millis(config.warning_apply_ms),
            request: Duration::from_millis(config.warning_request_ms),
        };
        let logged_from =
            if log.is_enabled(Level::Debug) { Duration::ZERO } else { timeout.request };
        let (node, disk) = host.into_parts();
        Rc::new(Core {
            node: Arc::new(SharedNode::with_slow_reads(node, SlowReads::new(logged_from))),
            disk: RefCell::new(disk),
            outbox: RefCell::default(),
            inbox: RefCell::default(),
            clients: Clients::new(config.memory_budget_bytes()),
            wake,
            long_ranges: LongRanges::default(),
            started,
            log,
            disk_metrics,
            grpc_metrics: RefCell::new(GrpcMetrics::new(config.metrics_extensive)),
            turn_metrics: TurnMetrics::new(timeout.apply),
            slow_log_thresholds: timeout,
            health_metrics: HealthMetrics::default(),
            scrapes: Cell::new(0),
            phase: watch::Sender::new(Phase::Starting),
            unavailability: unavailable::Unavailability::default(),
            transport,
            data_dir: config.data_dir.clone(),
            bcrypt_cost: config.bcrypt_cost,
            signed_tokens: config.jwt.clone(),
            certificates_name_users: config.client_tls.client_cert_auth,
            telemetry: OnceCell::new(),
            threads: OnceCell::new(),
            repairs: Repairs::default(),
            max_cluster_version: config.max_cluster_version,
            tls_monitor: TlsMonitor::default(),
            tls_errors: LogThrottle::default(),
            diagnostics: attribution::Diagnostics::default(),
        })
    }

    /// Enables request tracing.
    pub(crate) fn enable_tracing(&self, telemetry: Rc<RequestTracer>) {
        // Called once, at startup.
        let _ = self.telemetry.set(telemetry);
    }

    /// Allows I/O threads to take over connections.
    pub(crate) fn enable_io_threads(&self, threads: Rc<IoThreadPool>) {
        // Called once, at startup.
        let _ = self.threads.set(threads);
    }

    pub(crate) fn threads(&self) -> Option<&Rc<IoThreadPool>> {
        self.threads.get()
    }

    /// Starts the flight recorder. The node must not have received any input since it was opened.
    pub(crate) fn start_recording(&self, recorder: Recorder) {
        // A replay could not tell which reads had missed the page cache.
        runtime::disk::disable_prefetch(&self.reader());
        self.outbox.borrow_mut().flight = Some(Box::new(recorder));
    }

    pub(crate) fn telemetry(&self) -> Option<&Rc<RequestTracer>> {
        self.telemetry.get()
    }

    pub fn now(&self) -> Time {
        Time::from_ms(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Queues an input for the next turn.
    pub fn enqueue(&self, input: NodeInput) {
        // The inputs of a watch stream must stay in order, so they share its connection's queue.
        let client = match &input {
            NodeInput::WatchRequest { stream, .. } | NodeInput::WatchClose { stream } => {
                self.watch_client(*stream)
            }
            _ => None,
        };
        self.input_from(&client.unwrap_or_else(|| self.client_at(None)), input);
    }

    fn watch_client(&self, stream: StreamId) -> Option<Rc<Client>> {
        self.outbox.borrow().streams.get(&stream).map(|parts| Rc::clone(&parts.client))
    }

    /// Submits a request on behalf of the server itself. Request and response are encoded protobuf
    /// messages.
    pub async fn call(&self, method: Method, body: Bytes) -> Result<Bytes, Error> {
        self.call_as(Credentials::Server, method, body).await
    }

    pub async fn call_as(
        &self,
        by: Credentials,
        method: Method,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        self.call_from(None, by, method, body).await
    }

    /// Like [`call_as`](Self::call_as), for the client at `remote`.
    pub(crate) async fn call_from(
        &self,
        remote: Option<SocketAddr>,
        by: Credentials,
        method: Method,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        self.call_with_token(remote, by, method, body, |_| {}).await
    }

    /// Like [`call_from`](Self::call_from). `on_start` gets the ID of the call.
    async fn call_with_token(
        &self,
        remote: Option<SocketAddr>,
        by: Credentials,
        method: Method,
        body: Bytes,
        on_start: impl FnOnce(CallId),
    ) -> Result<Bytes, Error> {
        let (sender, receiver) = oneshot::channel();
        let info = RequestInfo::new(method, &body).with_body(&body).with_remote(remote);
        let info = info.with_caller(&by, self.current_origin());
        let client = self.client_at(info.remote());
        let added = self.add_call(&client, Waiter::Task(sender), info, None);
        let Ok(token) = added else { return Err(Error::TooManyRequests) };
        on_start(token);
        let mut guard = CancelOnDrop { core: self, token, is_done: false };
        self.input_from(&client, NodeInput::Call { id: token, method, body, credentials: by });
        let result = receiver.await;
        guard.is_done = true;
        result.unwrap_or(Err(Error::Stopped))
    }

    /// Registers a call. It is rejected if backpressure has not kept its connection's requests
    /// within the memory budget.
    fn add_call(
        &self,
        client: &Rc<Client>,
        waiter: Waiter,
        info: RequestInfo,
        deadline: Option<Time>,
    ) -> Result<CallId, Waiter> {
        if info.method() != Method::LeaseKeepAlive && client.must_reject_calls() {
            return Err(waiter);
        }
        self.outbox.borrow_mut().calls.add_for(Some(client.begin_call()), waiter, info, deadline)
    }

    /// Submits a client request to the node. The turn that produces the result sends it through the
    /// responder. The client gets an error after `timeout`.
    pub fn submit(
        &self,
        by: Credentials,
        method: Method,
        body: Bytes,
        timeout: Option<Duration>,
        response: UnaryResponder,
    ) {
        self.submit_traced(by, method, body, timeout, response, (None, None));
    }

    pub(crate) fn submit_traced(
        &self,
        by: Credentials,
        method: Method,
        body: Bytes,
        timeout: Option<Duration>,
        response: UnaryResponder,
        (remote, span): (Option<SocketAddr>, Option<spans::SampledRequest>),
    ) {
        if self.is_removed() || self.must_redirect(method) {
            return response.redirect_to_other_member(&self.grpc_metrics);
        }
        let deadline =
            timeout.map(|after| pending_calls::client_deadline(self.started.elapsed(), after));
        let info = RequestInfo::new(method, &body).with_body(&body).with_remote(remote);
        let info = info.with_caller(&by, self.current_origin());
        let client = response.respond.client().cloned().unwrap_or_else(|| self.client_at(remote));
        let added = self.add_call(&client, Waiter::Client(response), info, deadline);
        match added {
            Ok(token) => {
                if let (Some(telemetry), Some(request)) = (self.telemetry(), span) {
                    telemetry.track(token, request);
                }
                self.input_from(
                    &client,
                    NodeInput::Call { id: token, method, body, credentials: by },
                );
            }
            Err(Waiter::Client(response)) => {
                response.finish(&self.grpc_metrics, Err(Error::TooManyRequests.into()));
            }
            Err(Waiter::Task(_)) => unreachable!("it was a client"),
        }
    }

    /// Opens a watch stream that delivers one response per body part.
    pub fn open_watch(&self, by: Credentials) -> (StreamId, mpsc::UnboundedReceiver<BodyPart>) {
        self.open_watch_with(self.client_at(None), by, false)
    }

    /// Opens a watch stream. With `accepts_batches`, the responses of one turn share a body part,
    /// and a large one takes several.
    pub(crate) fn open_watch_with(
        &self,
        client: Rc<Client>,
        by: Credentials,
        accepts_batches: bool,
    ) -> (StreamId, mpsc::UnboundedReceiver<BodyPart>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut outbox = self.outbox.borrow_mut();
        outbox.next_stream += 1;
        let stream = StreamId(outbox.next_stream);
        outbox
            .streams
            .insert(stream, WatchSender::new(Rc::clone(&client), sender, accepts_batches));
        drop(outbox);
        self.input_from(&client, NodeInput::WatchOpen { stream, credentials: by });
        (stream, receiver)
    }

    pub fn close_watch(&self, stream: StreamId) {
        self.enqueue(NodeInput::WatchClose { stream });
        self.outbox.borrow_mut().streams.remove(&stream);
    }

    /// Ends a watch stream with a status.
    pub fn end_watch(&self, stream: StreamId, status: Status) {
        self.enqueue(NodeInput::WatchClose { stream });
        if let Some(completed) = self.outbox.borrow_mut().streams.remove(&stream) {
            completed.end(status);
        }
    }

    /// Records that the connection consumed one response of a watch stream.
    pub fn watch_response_consumed(&self, stream: StreamId) {
        self.watch_responses_consumed(stream, 1);
    }

    /// Records that the connection consumed `taken` responses of a watch stream.
    pub(crate) fn watch_responses_consumed(&self, stream: StreamId, mut taken: usize) {
        if let Some(parts) = self.outbox.borrow_mut().streams.get_mut(&stream) {
            taken = parts.mark_consumed(taken);
        }
        self.inbox.borrow_mut().push_watch_drained(stream, taken);
        self.wake.notify_one();
    }

    /// Sends a response on a watch stream without involving the node.
    pub(crate) fn send_watch_response(&self, stream: StreamId, response: &Bytes) {
        if let Some(parts) = self.outbox.borrow_mut().streams.get_mut(&stream) {
            parts.push_server_response(response);
        }
    }

    /// Waits until the node has processed the queued inputs of the stream's connection, and the
    /// stream has capacity for more responses or is closed.
    pub async fn wait_for_watch_capacity(&self, stream: StreamId) {
        let Some(client) = self.watch_client(stream) else { return };
        let mut turned = self.node.next_turn_end();
        let last = client.pushed();
        self.wake.notify_one();
        loop {
            turned.await;
            // Every consumed response triggers a turn, and with it another check.
            turned = self.node.next_turn_end();
            if !client.has_taken(last) {
                continue;
            }
            let outbox = self.outbox.borrow();
            let has_capacity = |parts: &WatchSender| {
                parts.queued() < RESPONSES_IN_FLIGHT_MAX && !parts.is_within_response()
            };
            if outbox.streams.get(&stream).is_none_or(has_capacity) {
                return;
            }
        }
    }

    /// Number of watch responses that their connections have not consumed yet.
    pub fn watch_responses_queued(&self) -> usize {
        self.outbox.borrow().streams.values().map(WatchSender::queued).sum()
    }

    /// Whether any call or snapshot export is in progress.
    pub fn has_calls_in_flight(&self) -> bool {
        !self.outbox.borrow().calls.is_empty()
            || self.long_ranges.are_running()
            || self.with_node(|node| node.export_count()) > 0
    }

    pub fn with_node<T>(&self, f: impl FnOnce(&Node<Reader>) -> T) -> T {
        self.node.read(f)
    }

    /// The node, for reads on other threads.
    pub(crate) fn shared_node(&self) -> Arc<SharedNode> {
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
        let mut node = self.node.lock_for_turn();
        let now = self.now();
        let (inputs, blocked) =
            self.inbox.borrow_mut().take(now, |token| outbox.calls.is_live(token));
        blocked.into_iter().for_each(|client| self.resume_when_admitted(client));
        runtime::observe_turn_inputs(&inputs);
        if let Some(recorder) = &mut outbox.flight {
            recorder.record_inputs(now, self.now_us(), &inputs);
        }
        let mut disk = self.disk.borrow_mut();
        let deadline =
            norn_node::run_turn(&mut node, &mut *disk, Node::install, now, inputs, &mut *outbox);
        drop(disk);
        if let Some(mut recorder) = outbox.flight.take() {
            match recorder.end_turn(&node) {
                Ok(()) => outbox.flight = Some(recorder),
                Err(error) => {
                    let fields = [("error", Value::from(&error))];
                    self.log
                        .warn("the flight recorder has stopped; the member keeps running", &fields);
                    recorder.abort();
                }
            }
        }
        let TurnOutputs { dirty_streams, streams, .. } = &mut *outbox;
        for stream in dirty_streams.drain(..) {
            if let Some(parts) = streams.get_mut(&stream) {
                parts.flush();
                if let assembled @ 1.. = parts.take_assembled() {
                    self.inbox.borrow_mut().push_watch_drained(stream, assembled);
                }
            }
        }
        self.update_availability(&node, &mut outbox);
        runtime::observe_turn(&node);
        self.audit_turn(&mut node, &outbox);
        let apply = self.turn_metrics.record_turn(began, &node);
        let disk_done = outbox.disk_done.take();
        let applied = self.telemetry().map(|telemetry| {
            telemetry.record_turn(began, disk_done.unwrap_or(began), &node);
            (telemetry, Instant::now())
        });
        drop(node);
        self.node.notify_turn_end();
        outbox.calls.expire_abandoned(now);
        while let Some(token) = outbox.calls.pop_overdue(self.now()) {
            self.enqueue(NodeInput::DeadlineExceeded { id: token });
        }
        let deadline = outbox.calls.deadline().map_or(deadline, |first| deadline.min(first));
        let mut responses = std::mem::take(&mut outbox.responses);
        let mut completed = std::mem::take(&mut outbox.completed);
        let ranges = std::mem::take(&mut outbox.ranges);
        let messages = std::mem::take(&mut outbox.messages);
        let events = std::mem::take(&mut outbox.events);
        drop(outbox);
        for (response, result) in responses.drain(..) {
            response.finish(&self.grpc_metrics, result.map_err(Status::from));
        }
        ranges.into_iter().for_each(|unread| long_ranges::spawn(self, unread));
        self.log_slow_turn(apply, &completed);
        self.count_responses(&completed);
        for CompletedCall { token, info, result, is_complete } in completed.drain(..) {
            if let Some((telemetry, applied)) = applied {
                let code = result.as_ref().err().map_or(0, |error| error.code() as u8);
                telemetry.finish(token, info.body(), (began, applied), code);
            }
            if is_complete {
                self.log_request(&info, result.as_ref().ok().copied());
            }
            self.turn_metrics.record_completed(info, result.as_ref().err(), &self.disk_metrics);
        }
        // Put the emptied vectors back to reuse their allocations.
        let mut outbox = self.outbox.borrow_mut();
        (outbox.responses, outbox.completed) = (responses, completed);
        drop(outbox);
        if !messages.is_empty() {
            runtime::observe_messages(&messages);
            self.transport.send(self, messages);
        }
        for event in events {
            self.handle_node_event(event);
        }
        // Inputs that did not fit into this turn trigger the next one immediately.
        let inbox = self.inbox.borrow();
        let deadline = inbox.requests.deadline().map_or(deadline, |paced| deadline.min(paced));
        if inbox.is_idle() { deadline } else { self.now() }
    }

    fn handle_node_event(self: &Rc<Core>, event: NodeEvent) {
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
                self.turn_metrics.record_request(op, is_ok, Duration::from_millis(took_ms));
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
                runtime::observe_messages(std::slice::from_ref(&message));
                self.transport.send_snapshot(self, message, file);
            }
            NodeEvent::Removed => {
                self.phase.send_replace(Phase::Removed);
            }
            NodeEvent::Failed { reason } => {
                self.phase.send_replace(Phase::Failed(reason));
                self.fail_pending_calls();
            }
        }
    }

    pub fn data_dir(&self) -> &std::path::Path {
        &self.data_dir
    }

    /// Records that a peer reported this member as removed from the cluster.
    pub fn mark_removed(&self) {
        self.phase.send_replace(Phase::Removed);
        self.wake.notify_one();
    }

    pub fn is_removed(&self) -> bool {
        *self.phase.borrow() == Phase::Removed
    }

    /// Fails all pending client calls with `Error::Stopped`.
    pub fn fail_pending_calls(&self) {
        let calls = self.outbox.borrow_mut().calls.take_all();
        for waiter in calls.into_waiters() {
            if let Waiter::Client(response) = waiter {
                response.finish(&self.grpc_metrics, Err(Error::Stopped.into()));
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

impl LocalMember for Core {
    #[allow(deprecated)]
    fn input(&self, input: norn_node::Input) {
        Core::enqueue(self, input.into());
    }

    fn enqueue(&self, input: NodeInput) {
        Core::enqueue(self, input);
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
        self.with_node(Node::is_under_load)
    }

    fn removed(&self) {
        Core::mark_removed(self);
    }
}

impl MetricsProvider for Core {
    fn write_more(&self, page: &mut MetricsPage) {
        let mut family =
            page.counters("norn_log_lines_dropped_total", "Log lines that were not written.");
        for (reason, count) in self.log.dropped() {
            family.sample(&[("reason", reason)], count as f64);
        }
        drop(family);
        self.clients.write_metrics(page);
        self.write_audit_metrics(page);
        let files = self.tls_monitor.statuses();
        certificates::write(page, &files);
        // An alert on these metrics needs the reason in the log, also without a handshake.
        for file in &files {
            if let Some(error) = &file.error
                && self.tls_errors.count(file.flag, error).is_some()
            {
                self.log.warn(
                    "failed to reload a TLS file",
                    &[("flag", file.flag.into()), ("error", error.into())],
                );
            }
        }
    }

    fn measured<T>(&self, f: impl FnOnce(&MetricSources<'_>) -> T) -> T {
        self.with_node(|node| {
            f(&MetricSources {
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
