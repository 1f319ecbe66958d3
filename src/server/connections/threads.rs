//! I/O threads that take over connections while the node thread is busy.
//!
//! Every connection starts on the node thread, so that a lone client waits for no other thread.
//! While that thread is saturated, active connections migrate to I/O threads, a quarter at a time.
//! Their requests come back in batches (see [`super::messages`]). When the load drops, the
//! connections migrate back.
//!
//! Writes need a core for the disk's threads, and an I/O thread cannot serve them. So by default
//! one core stays free of I/O threads while writes outnumber reads.

pub(crate) mod io_thread;
mod reads;
pub(crate) mod shared_node;
pub(crate) mod slow_reads;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use norn_knobs::Knob;

use self::io_thread::ArrivingAccounts;
use self::shared_node::SharedNode;
use super::http2_link::ConnectionHandle;
use super::http2_stream::{Request, RequestBody, Responder};
use super::mailbox::{BatchSender, Mailbox};
use super::messages::{
    BarrierResult, ConnectionCommand, ConnectionEvent, ConnectionId, MigratingConnection,
    NO_CONNECTION, ServedRead,
};
use crate::connections::tls::MaybeTlsStream;
use crate::platform::runtime::load::{self, ThreadLoad};
use crate::platform::runtime::sync::oneshot;
use crate::platform::runtime::task;
use crate::platform::runtime::time::Instant;

/// Interval between load checks. A shorter one would react to single large requests.
const REBALANCE_INTERVAL: Duration = Duration::from_millis(50);
/// Number of connection polls between two reads of the clock, each of which costs a hundredth of a
/// request.
const POLLS_PER_CLOCK_READ: Knob<u32> = Knob::new(32, 1..=3);
/// Utilization in percent from which a thread counts as busy.
const BUSY_PERCENT: u8 = 80;
/// A thread only gets connections if its utilization is this many points below this thread's.
const HEADROOM_PERCENT: u8 = 15;
/// Combined utilization of this thread and an I/O thread up to which the latter returns
/// connections. It is well below `BUSY_PERCENT`, so that they do not bounce back.
const RETURN_PERCENT: u8 = 60;

/// What I/O threads need from the server in order to serve reads themselves.
pub trait ReadService {
    /// The shared node. `None` if every request must go through the node thread.
    fn node(&self) -> Option<Arc<SharedNode>>;

    /// Runs a read barrier for the requests received so far, and calls `then` with the result: see
    /// [`BarrierResult`].
    fn read_barrier(self: Rc<Self>, then: Box<dyn FnOnce(BarrierResult)>);

    /// Records metrics for calls that an I/O thread has served.
    fn record_served(&self, calls: Vec<ServedRead>);
}

pub struct IoThreadPool {
    /// Weak, because the server owns this pool.
    server: Weak<dyn ReadService>,
    /// Maximum number of threads besides this one.
    max: usize,
    /// Whether `max` follows from the number of cores.
    is_sized_by_cores: bool,
    /// Number of the first threads that may have connections now.
    usable: Cell<usize>,
    /// The node's numbers of applied entries and of reads at the last rebalance.
    last_counts: Cell<(u64, u64)>,
    /// Reads that I/O threads have served since the last rebalance.
    reads_elsewhere: Cell<u64>,
    others: RefCell<Vec<Rc<IoThread>>>,
    load: Arc<ThreadLoad>,
    last_rebalance: Cell<Instant>,
    polls: Cell<u32>,
    /// The number of the current rebalance interval, and how many connections were active in it.
    interval: Cell<u64>,
    active: Cell<usize>,
    /// Number of active connections that should migrate now.
    to_migrate: Cell<usize>,
}

/// This thread's handle to an I/O thread.
struct IoThread {
    sender: Rc<BatchSender<(ConnectionId, ConnectionCommand)>>,
    load: Arc<ThreadLoad>,
    connections: RefCell<BTreeMap<ConnectionId, MigratedConnection>>,
    accounts: ArrivingAccounts,
    last_id: Cell<ConnectionId>,
    /// Whether the next active connection should migrate back.
    should_return: Cell<bool>,
}

/// A connection that an I/O thread owns, and whose requests are served here.
struct MigratedConnection {
    link: ConnectionHandle,
    accept: RequestHandler,
    /// Receives the socket when the connection returns. Dropped when it closes.
    returned: oneshot::Sender<MaybeTlsStream>,
}

/// Unregisters a connection when the task that waits for it ends, including at server shutdown. Its
/// request handler holds the server, and would otherwise keep it alive forever.
struct RegistrationGuard<'a> {
    io_thread: &'a IoThread,
    id: ConnectionId,
}

impl Drop for RegistrationGuard<'_> {
    fn drop(&mut self) {
        let entry = self.io_thread.connections.borrow_mut().remove(&self.id);
        drop(entry);
    }
}

/// Serves one request.
pub(crate) type RequestHandler = Rc<dyn Fn(Request, Responder)>;

impl IoThreadPool {
    /// Creates a pool in which connections may use `count` threads, including this thread. With 0,
    /// they may use as many as the process may.
    pub fn new(count: usize, server: Weak<dyn ReadService>) -> Rc<IoThreadPool> {
        let is_sized_by_cores = count == 0;
        let count = if is_sized_by_cores { load::threads_max() } else { count };

        Rc::new(IoThreadPool {
            server,
            max: count - 1,
            is_sized_by_cores,
            usable: Cell::new(count - 1),
            last_counts: Cell::new((0, 0)),
            reads_elsewhere: Cell::new(0),
            others: RefCell::default(),
            load: ThreadLoad::current(),
            last_rebalance: Cell::new(Instant::now()),
            polls: Cell::new(0),
            interval: Cell::new(0),
            active: Cell::new(0),
            to_migrate: Cell::new(0),
        })
    }

    /// Records that a connection was polled. `seen` is the interval in which that last happened.
    /// Returns whether the connection should migrate.
    pub(crate) fn on_connection_polled(self: &Rc<IoThreadPool>, seen: &Cell<u64>) -> bool {
        if self.max == 0 {
            return false;
        }

        if seen.replace(self.interval.get()) != self.interval.get() {
            self.active.set(self.active.get() + 1);
        }
        self.record_activity();

        let to_migrate = self.to_migrate.get();
        self.to_migrate.set(to_migrate.saturating_sub(1));
        to_migrate > 0
    }

    /// Counts connection activity, on this thread or another.
    fn record_activity(self: &Rc<IoThreadPool>) {
        self.polls.set(self.polls.get() + 1);
        if self.polls.get() >= POLLS_PER_CLOCK_READ.get() {
            self.polls.set(0);
            self.rebalance();
        }
    }

    fn rebalance(self: &Rc<IoThreadPool>) {
        let now = Instant::now();
        if now - self.last_rebalance.get() < REBALANCE_INTERVAL {
            return;
        }

        self.last_rebalance.set(now);
        self.interval.set(self.interval.get() + 1);
        let active = self.active.replace(0);
        let busy = self.load.percent();

        let needs_core_for_disk = self.is_sized_by_cores && self.have_writes_outnumbered_reads();
        let usable = self.max.saturating_sub(usize::from(needs_core_for_disk));
        self.usable.set(usable);

        let mut has_headroom = false;
        if busy >= BUSY_PERCENT && usable > 0 {
            if self.others.borrow().len() < usable {
                self.spawn_io_thread();
            }
            let least_busy = self.least_busy().map(|other| other.load.last_percent());
            has_headroom = least_busy.is_some_and(|percent| percent + HEADROOM_PERCENT <= busy);
        }

        for (index, other) in self.others.borrow().iter().enumerate() {
            let fits_here = busy.saturating_add(other.load.percent()) <= RETURN_PERCENT;
            other.should_return.set(fits_here || index >= usable);
        }
        self.to_migrate.set(if has_headroom { active.div_ceil(4) } else { 0 });
    }

    /// Whether the member has applied more entries than it has served reads and watch events since
    /// the last call.
    fn have_writes_outnumbered_reads(&self) -> bool {
        let Some(node) = self.server.upgrade().and_then(|server| server.node()) else {
            return false;
        };

        let applied = node.read(norn_node::Node::applied);
        let reads = node.read(|node| node.counters().ranges + node.watchers().event_count());
        let (applied_before, reads_before) = self.last_counts.replace((applied, reads));
        let new_reads = reads.saturating_sub(reads_before) + self.reads_elsewhere.take();

        applied.saturating_sub(applied_before) > new_reads
    }

    fn spawn_io_thread(self: &Rc<IoThreadPool>) {
        let commands = Mailbox::new();
        let events = Mailbox::new();
        let load = ThreadLoad::new();
        let other = Rc::new(IoThread {
            sender: Rc::new(BatchSender::new(Arc::clone(&commands))),
            load: Arc::clone(&load),
            connections: RefCell::default(),
            accounts: ArrivingAccounts::default(),
            last_id: Cell::new(0),
            should_return: Cell::new(false),
        });

        let Some(server) = self.server.upgrade() else { return };
        let thread_events = Arc::clone(&events);
        let node = server.node();
        let accounts = other.accounts.clone();
        let host = move || io_thread::run_io_thread(commands, thread_events, node, accounts);
        if load::start_thread("norn-connections", load, host).is_err() {
            // The connections stay on this thread.
            return;
        }

        let sender = Rc::clone(&other.sender);
        task::spawn_local(async move { sender.run().await });
        task::spawn_local(Rc::clone(&other).handle_events(Rc::clone(self), events));
        self.others.borrow_mut().push(other);
    }

    fn least_busy(&self) -> Option<Rc<IoThread>> {
        let others = self.others.borrow();

        // A connection that is about to migrate needs a thread, even if none is usable any more.
        let usable = others.iter().take(self.usable.get().max(1));

        usable.min_by_key(|other| other.load.last_percent()).cloned()
    }

    /// Migrates a connection to the least busy thread. Returns its socket when it comes back, or
    /// `None` if it closed.
    pub(crate) async fn migrate(
        &self,
        link: &ConnectionHandle,
        wire: MaybeTlsStream,
        began: Instant,
        accept: RequestHandler,
    ) -> Option<MaybeTlsStream> {
        let io_thread = self.least_busy()?;
        let id = io_thread.last_id.get() + 1;
        io_thread.last_id.set(id);
        let connection = link.detach(id, Rc::clone(&io_thread.sender))?;

        if let Some(account) = link.account() {
            io_thread.accounts.insert(id, Arc::clone(account));
        }

        let (returned, back) = oneshot::channel();
        let migrated = MigratedConnection { link: link.clone(), accept, returned };
        io_thread.connections.borrow_mut().insert(id, migrated);

        let migrating = Box::new(MigratingConnection { connection, wire, began });
        io_thread.sender.send((id, ConnectionCommand::Host(migrating)));

        let _registration = RegistrationGuard { io_thread: &io_thread, id };
        back.await.ok()
    }
}

impl IoThread {
    /// Serves the requests that come from the I/O thread.
    async fn handle_events(
        self: Rc<IoThread>,
        threads: Rc<IoThreadPool>,
        events: Arc<Mailbox<(ConnectionId, ConnectionEvent)>>,
    ) {
        let mut batch = Vec::new();
        while events.recv_batch(&mut batch).await {
            threads.record_activity();
            for (id, event) in batch.drain(..) {
                match event {
                    ConnectionEvent::ReadBarrier { round } => {
                        self.run_read_barrier(&threads, round);
                    }
                    ConnectionEvent::Answered(calls) => {
                        threads.reads_elsewhere.update(|reads| reads + calls.len() as u64);
                        if let Some(server) = threads.server.upgrade() {
                            server.record_served(calls);
                        }
                    }
                    event => self.handle_event(id, event),
                }
            }
        }
    }

    /// Runs a read barrier for the I/O thread.
    fn run_read_barrier(&self, threads: &IoThreadPool, round: u64) {
        let sender = Rc::clone(&self.sender);
        let then = move |allowed| {
            sender.send((NO_CONNECTION, ConnectionCommand::Reads { round, allowed }));
        };

        // At a learner, or with authentication, only a turn can serve or reject a read. A barrier
        // before that turn would delay the read, and without a leader it would make a rejection a
        // timeout.
        let needs_turn =
            |node: Arc<SharedNode>| node.read(|node| node.is_learner() || node.is_auth_enabled());
        match threads.server.upgrade() {
            Some(server) if !server.node().is_some_and(needs_turn) => {
                server.read_barrier(Box::new(then));
            }
            _ => then(None),
        }
    }

    fn handle_event(&self, id: ConnectionId, event: ConnectionEvent) {
        let request = match event {
            ConnectionEvent::Closed => {
                self.connections.borrow_mut().remove(&id);
                return;
            }
            ConnectionEvent::Returned(moved) => {
                if let Some(migrated) = self.connections.borrow_mut().remove(&id) {
                    migrated.link.reattach(moved.connection, moved.began.elapsed());
                    // An error means that this thread's task for it has ended.
                    let _ = migrated.returned.send(moved.wire);
                }
                return;
            }
            ConnectionEvent::Request { stream, ref head, .. } => Some((stream, Arc::clone(head))),
            _ => None,
        };

        let connections = self.connections.borrow();
        let Some(migrated) = connections.get(&id) else { return };
        let link = migrated.link.clone();
        let accept = Rc::clone(&migrated.accept);
        drop(connections);

        link.handle_event(event);
        if let Some((stream, head)) = request {
            let body = RequestBody::new(link.clone(), stream);
            accept(Request { head, body }, Responder::new(link.clone(), stream));
        }

        if self.should_return.take() {
            link.recall();
        }
    }
}
