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
mod call_context;
mod calls;
mod clients;
mod driver;
mod exports;
mod history;
mod inbox;
mod io_thread_reads;
pub(crate) mod large_reads;
mod metrics;
mod node_events;
mod outputs;
pub(crate) mod pending_calls;
mod repairs;
mod responder;
mod turn;
mod unavailable;
mod version_rise;
mod watch_sender;
mod watches;

use std::cell::{Cell, OnceCell, RefCell};
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use norn_flight::Recorder;
use norn_node::{Host, Node, NodeInput, Time};

use self::clients::Clients;
use self::driver::EventLoop;
use self::history::History;
use self::large_reads::LargeReads;
use crate::config::MemberConfig;
use crate::connections::threads::IoThreadPool;
use crate::connections::threads::shared_node::SharedNode;
use crate::connections::threads::slow_reads::SlowReads;
use crate::connections::tls::TlsMonitor;
use crate::formats::jwt::JwtProvider;
use crate::log::Log;
use crate::log::throttle::LogThrottle;
use crate::peers::segment_directories::SegmentDirectories;
use crate::peers::{LocalMember, Transport};
use crate::platform::runtime;
use crate::platform::runtime::disk::{Disk, Reader};
use crate::platform::runtime::sync::{Notify, watch};
use crate::platform::runtime::time::{self, Instant};
use crate::telemetry::metrics::{DiskMetrics, GrpcMetrics, HealthMetrics, TurnMetrics};
use crate::telemetry::slow_log::SlowLog;
use crate::telemetry::spans::RequestTracer;
use crate::telemetry::wait_status::WaitStatus;

pub(crate) use self::call_context::CallContext;
pub(crate) use self::large_reads::streamed_calls::UnaryResponse;
pub(crate) use self::repairs::Repairs;
pub use self::responder::UnaryResponder;
pub(crate) use self::watch_sender::PREVIEW_FLAG;
pub(crate) use self::watches::{WatchRequests, WatchResponses};

/// The server's lifecycle phase. Tasks can wait for it to change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    Starting,
    Serving,
    /// This member was removed from the cluster.
    Removed,
    Failed(String),
}

/// A running member: its event loop, and the services that its tasks share.
pub struct Core {
    event_loop: EventLoop,
    clients: Clients,
    pub wake: Arc<Notify>,
    large_reads: LargeReads,
    pub log: Rc<Log>,
    pub disk_metrics: Arc<DiskMetrics>,
    pub grpc_metrics: RefCell<GrpcMetrics>,
    pub turn_metrics: TurnMetrics,
    pub(crate) slow_log: SlowLog,
    pub health_metrics: HealthMetrics,
    /// Number of metrics scrapes so far.
    pub scrapes: Cell<u64>,
    phase: watch::Sender<Phase>,
    unavailability: unavailable::Unavailability,
    pub transport: Rc<Transport>,
    data_dir: PathBuf,
    pub(crate) segment_directories: Rc<SegmentDirectories>,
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
    has_warned_of_version_rise: Cell<bool>,
    pub(crate) tls_monitor: TlsMonitor,
    tls_errors: LogThrottle,
    diagnostics: attribution::Diagnostics,
    pub(crate) status: Rc<WaitStatus>,
    pub(crate) history: History,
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
        let status = Rc::new(WaitStatus::new(Rc::clone(&log), &config.name));
        Core::with_status(host, (wake, started), log, disk_metrics, transport, config, status)
    }

    /// Like [`Core::with_config`], but keeps the status that the member has reported while it
    /// waited to start.
    pub(crate) fn with_status(
        host: Host<Disk, Reader>,
        (wake, started): (Arc<Notify>, Instant),
        log: Rc<Log>,
        disk_metrics: Arc<DiskMetrics>,
        transport: Rc<Transport>,
        config: &MemberConfig,
        status: Rc<WaitStatus>,
    ) -> Rc<Core> {
        let slow_log = SlowLog::new(Rc::clone(&log), config);
        let slow_reads = SlowReads::new(slow_log.threshold());
        let (node, disk) = host.into_parts();
        let node = SharedNode::with_slow_reads(node, slow_reads);

        Rc::new(Core {
            event_loop: EventLoop::new(node, disk, Arc::clone(&wake), started),
            clients: Clients::new(config, &log),
            wake,
            large_reads: LargeReads::default(),
            log,
            disk_metrics,
            grpc_metrics: RefCell::new(GrpcMetrics::new(config.metrics_extensive)),
            turn_metrics: TurnMetrics::new(Duration::from_millis(config.warning_apply_ms)),
            slow_log,
            health_metrics: HealthMetrics::default(),
            scrapes: Cell::new(0),
            phase: watch::Sender::new(Phase::Starting),
            unavailability: unavailable::Unavailability::default(),
            transport,
            data_dir: config.data_dir.clone(),
            segment_directories: SegmentDirectories::new(&config.data_dir),
            bcrypt_cost: config.bcrypt_cost,
            signed_tokens: config.jwt.clone(),
            certificates_name_users: config.client_tls.client_cert_auth,
            telemetry: OnceCell::new(),
            threads: OnceCell::new(),
            repairs: Repairs::default(),
            max_cluster_version: config.max_cluster_version,
            has_warned_of_version_rise: Cell::new(false),
            tls_monitor: TlsMonitor::default(),
            tls_errors: LogThrottle::default(),
            diagnostics: attribution::Diagnostics::default(),
            status,
            history: History::default(),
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
        self.event_loop.start_recording(recorder);
    }

    pub(crate) fn telemetry(&self) -> Option<&Rc<RequestTracer>> {
        self.telemetry.get()
    }

    pub fn now(&self) -> Time {
        self.event_loop.now()
    }

    /// Queues an input for the next turn.
    pub fn enqueue(&self, input: NodeInput) {
        // The inputs of a watch stream must stay in order, so they share its connection's queue.
        let client = match &input {
            NodeInput::WatchRequest { stream, .. } | NodeInput::WatchClose { stream } => {
                self.event_loop.watch_client(*stream)
            }
            _ => None,
        };

        let client = client.unwrap_or_else(|| self.client_at(None));
        self.input_from(&client, input);
    }

    pub fn with_node<T>(&self, f: impl FnOnce(&Node<Reader>) -> T) -> T {
        self.event_loop.node().read(f)
    }

    /// The node, for reads on other threads.
    pub(crate) fn shared_node(&self) -> Arc<SharedNode> {
        Arc::clone(self.event_loop.node())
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
            self.event_loop.wait(deadline, sleep.as_mut()).await;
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

    /// Returns another handle for reading the disk.
    pub fn reader(&self) -> Reader {
        self.event_loop.reader()
    }

    /// Stops the flight recorder and waits for the disk to finish its work.
    pub fn close(&self) {
        self.event_loop.stop_recording();
        self.event_loop.with_disk(Disk::close);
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

    fn has_left_term(&self, term: norn_raft::Term) -> bool {
        self.with_node(|node| node.raft().term() > term)
    }

    fn removed(&self) {
        Core::mark_removed(self);
    }
}
