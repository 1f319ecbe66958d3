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

mod auditing;
mod availability;
mod call_context;
mod calls;
mod clients;
mod driver;
pub(crate) mod exports;
mod inbox;
mod io_thread_reads;
pub(crate) mod large_reads;
mod membership;
mod metrics;
mod node_events;
mod observers;
mod outputs;
pub(crate) mod pending_calls;
pub(crate) mod provenance;
mod repairs;
mod responder;
mod turn;
mod version_limit;
mod watch_sender;
mod watches;

use std::cell::{Cell, OnceCell, RefCell};
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use norn_node::{Host, Node, NodeInput, Time};

use self::availability::Availability;
use self::clients::Clients;
use self::driver::EventLoop;
use self::large_reads::LargeReads;
use self::membership::Membership;
use self::observers::Observers;
use crate::config::MemberConfig;
use crate::connections::threads::IoThreadPool;
use crate::connections::threads::shared_node::SharedNode;
use crate::connections::threads::slow_reads::SlowReads;
use crate::jwt::JwtProvider;
use crate::log::Log;
use crate::peers::segment_directories::SegmentDirectories;
use crate::peers::{LocalMember, Transport};
use crate::platform::runtime::disk::{Disk, Reader};
use crate::platform::runtime::sync::{Notify, watch};
use crate::platform::runtime::time::{self, Instant};
use crate::telemetry::metrics::{DiskMetrics, GrpcMetrics, HealthMetrics, TurnMetrics};
use crate::telemetry::slow_log::SlowLog;
use crate::telemetry::wait_status::WaitStatus;

pub(crate) use self::call_context::CallContext;
pub(crate) use self::large_reads::streamed_calls::UnaryResponse;
pub(crate) use self::repairs::Repairs;
pub(crate) use self::responder::UnaryResponder;
pub(crate) use self::watch_sender::PREVIEW_FLAG;
pub(crate) use self::watches::{WatchRequests, WatchResponses};

/// The server's lifecycle phase. Tasks can wait for it to change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Starting,
    Serving,
    /// This member was removed from the cluster.
    Removed,
    Failed(String),
}

/// A node that is opened, and has not run a turn yet.
pub(crate) struct OpenedNode {
    pub(crate) host: Host<Disk>,
    /// The disk signals its completions here.
    pub(crate) wake: Arc<Notify>,
    /// The node's time 0.
    pub(crate) started: Instant,
    pub(crate) disk_metrics: Arc<DiskMetrics>,
    pub(crate) provenance: provenance::Provenance,
}

/// A running member: its event loop, and the parts around it.
///
/// Each part owns its state, and is passed what it needs. `Core` only connects them, in the order
/// of a turn and of a call. New state and its methods belong in a part.
pub(crate) struct Core {
    pub(crate) event_loop: Rc<EventLoop>,
    pub wake: Arc<Notify>,
    phase: watch::Sender<Phase>,

    // Clients.
    pub(crate) clients: Clients,
    pub(crate) availability: Availability,
    large_reads: LargeReads,
    /// The I/O threads. They are set at startup, if there are any.
    pub(crate) threads: OnceCell<Rc<IoThreadPool>>,
    pub bcrypt_cost: u32,
    /// The JWT signing keys. `None` selects simple tokens, which members keep in memory.
    pub signed_tokens: Option<Arc<JwtProvider>>,
    /// Whether a client certificate identifies the user. An auth token in the request takes
    /// precedence.
    pub certificates_name_users: bool,
    /// Whether the operator demands a certificate from clients.
    demands_certificates: bool,
    /// Whether the operator accepts that a snapshot lacks the cluster's latest writes.
    pub(crate) serves_without_leader: bool,

    // Peers.
    pub transport: Rc<Transport>,
    pub(crate) membership: Membership,

    // Files.
    data_dir: PathBuf,
    pub(crate) segment_directories: Rc<SegmentDirectories>,
    pub(crate) repairs: Repairs,

    // Logs and metrics.
    pub log: Rc<Log>,
    pub(crate) observers: Observers,
    pub disk_metrics: Arc<DiskMetrics>,
    pub grpc_metrics: RefCell<GrpcMetrics>,
    pub turn_metrics: TurnMetrics,
    pub health_metrics: HealthMetrics,
    /// Number of metrics scrapes so far.
    pub scrapes: Cell<u64>,
}

impl Core {
    /// `status` is what the member has reported while it waited to start.
    pub(crate) fn new(
        opened: OpenedNode,
        log: Rc<Log>,
        transport: Rc<Transport>,
        config: &MemberConfig,
        status: Rc<WaitStatus>,
    ) -> Rc<Core> {
        let OpenedNode { host, wake, started, disk_metrics, provenance } = opened;

        let slow_log = SlowLog::new(Rc::clone(&log), config);
        let slow_reads = SlowReads::new(slow_log.threshold());
        let (node, disk) = host.into_parts();
        let node = SharedNode::with_slow_reads(node, slow_reads);

        let clients = Clients::new(config, &log);
        let event_loop = EventLoop::new(node, disk, clients.server(), Arc::clone(&wake), started);
        let observers = Observers::new(config, Arc::clone(event_loop.node()), slow_log);

        Rc::new(Core {
            event_loop: Rc::new(event_loop),
            wake,
            phase: watch::Sender::new(Phase::Starting),
            clients,
            availability: Availability::default(),
            large_reads: LargeReads::default(),
            threads: OnceCell::new(),
            bcrypt_cost: config.bcrypt_cost,
            signed_tokens: config.jwt.clone(),
            certificates_name_users: config.client_tls.client_cert_auth,
            demands_certificates: config.client_tls.client_cert_auth
                || !config.client_tls.trusted_ca_file.is_empty(),
            serves_without_leader: config.serves_without_leader,
            transport,
            membership: Membership::new(config, status),
            data_dir: config.data_dir.clone(),
            segment_directories: SegmentDirectories::new(&config.data_dir),
            repairs: Repairs::new(provenance, Arc::clone(&disk_metrics)),
            log,
            observers,
            disk_metrics,
            grpc_metrics: RefCell::new(GrpcMetrics::new(config.metrics_extensive)),
            turn_metrics: TurnMetrics::new(Duration::from_millis(config.warning_apply_ms)),
            health_metrics: HealthMetrics::default(),
            scrapes: Cell::new(0),
        })
    }

    pub(crate) fn now(&self) -> Time {
        self.event_loop.now()
    }

    /// Queues an input for the next turn.
    pub(crate) fn enqueue(&self, input: NodeInput) {
        self.event_loop.enqueue(input);
    }

    pub(crate) fn with_node<T>(&self, f: impl FnOnce(&Node) -> T) -> T {
        self.event_loop.node().read(f)
    }

    /// Whether clients need a credential. Then no other route may give data away without one.
    pub(crate) fn is_protected(&self) -> bool {
        self.demands_certificates || self.with_node(Node::is_auth_enabled)
    }

    /// The node, for reads on other threads.
    pub(crate) fn shared_node(&self) -> Arc<SharedNode> {
        Arc::clone(self.event_loop.node())
    }

    pub(crate) fn phase(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    /// Runs turns for the life of the server.
    pub(crate) async fn run(self: Rc<Core>) {
        let mut sleep = pin!(time::sleep(Duration::ZERO));
        loop {
            let deadline = self.turn();

            if let Phase::Failed(_) = &*self.phase.borrow() {
                return;
            }
            self.event_loop.wait(deadline, sleep.as_mut()).await;
        }
    }

    pub(crate) fn data_dir(&self) -> &std::path::Path {
        &self.data_dir
    }

    /// Records that a peer reported this member as removed from the cluster.
    pub(crate) fn mark_removed(&self) {
        self.phase.send_replace(Phase::Removed);
        self.wake.notify_one();
    }

    pub(crate) fn is_removed(&self) -> bool {
        *self.phase.borrow() == Phase::Removed
    }

    /// Returns another handle for reading the disk.
    pub(crate) fn reader(&self) -> Reader {
        self.event_loop.reader()
    }

    /// Stops the flight recorder and waits for the disk to finish its work.
    pub(crate) fn close(&self) {
        self.event_loop.stop_recording();
        self.event_loop.with_disk(Disk::close);
    }

    /// Number of watch responses that their connections have not consumed yet.
    pub(crate) fn watch_responses_queued(&self) -> usize {
        self.event_loop.watch_responses_queued()
    }
}

impl LocalMember for Core {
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

    fn is_under_load(&self) -> bool {
        self.with_node(Node::is_under_load)
    }

    fn has_left_term(&self, term: norn_raft::Term) -> bool {
        self.with_node(|node| node.raft().term() > term)
    }

    async fn prepare_to_send_store(&self) -> bool {
        provenance::prepare_to_send(self).await
    }

    fn mark_removed(&self) {
        Core::mark_removed(self);
    }
}
