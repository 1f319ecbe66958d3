//! I/O threads that take over connections while the node thread is busy.
//!
//! Every connection starts on the node thread, so that a lone client waits for no other thread.
//! While that thread is saturated, active connections migrate to I/O threads, a quarter at a time.
//! Their requests come back in batches (see [`super::letters`]). When the load drops, the
//! connections migrate back.

pub mod host;
mod reads;
pub mod shared_node;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use self::shared_node::SharedNode;
use super::http2_link::Link;
use super::http2_stream::{Inbound, Request, Respond};
use super::letters::{ALL, Answered, Id, MayRead, Moved, News, Order};
use super::mailbox::{Mailbox, Post};
use crate::connections::tls::Wire;
use crate::machine::runtime::load::{self, Load};
use crate::machine::runtime::sync::oneshot;
use crate::machine::runtime::task;
use crate::machine::runtime::time::Instant;

/// Interval between load checks. A shorter one would react to single large requests.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// Number of connection polls between two reads of the clock, each of which costs a hundredth of a
/// request.
const DRIVES_PER_LOOK: u32 = 32;
/// Utilization in percent from which a thread counts as busy.
const BUSY_PERCENT: u8 = 80;
/// A thread only gets connections if its utilization is this many points below this thread's.
const EASE_PERCENT: u8 = 15;
/// Combined utilization of this thread and an I/O thread up to which the latter returns
/// connections. It is well below `BUSY_PERCENT`, so that they do not bounce back.
const CALM_PERCENT: u8 = 60;

/// What I/O threads need from the server in order to serve reads themselves.
pub trait Readable {
    /// The shared node. `None` if every request must go through the node thread.
    fn node(&self) -> Option<Arc<SharedNode>>;

    /// Runs a read barrier for the requests received so far, and calls `then` with the result: see
    /// [`MayRead`].
    fn may_read(self: Rc<Self>, then: Box<dyn FnOnce(MayRead)>);

    /// Records metrics for calls that an I/O thread has served.
    fn answered(&self, calls: Vec<Answered>);
}

pub struct Threads {
    /// Weak, because the server owns this pool.
    server: Weak<dyn Readable>,
    /// Maximum number of threads besides this one.
    max: usize,
    others: RefCell<Vec<Rc<Other>>>,
    load: Arc<Load>,
    looked: Cell<Instant>,
    drives: Cell<u32>,
    /// The number of the current rebalance interval, and how many connections were active in it.
    interval: Cell<u64>,
    active: Cell<usize>,
    /// Number of active connections that should migrate now.
    leaving: Cell<usize>,
}

/// This thread's handle to an I/O thread.
struct Other {
    post: Rc<Post<(Id, Order)>>,
    load: Arc<Load>,
    connections: RefCell<BTreeMap<Id, Served>>,
    last_id: Cell<Id>,
    /// Whether the next active connection should migrate back.
    gives_back: Cell<bool>,
}

/// A connection that an I/O thread owns, and whose requests are served here.
struct Served {
    link: Link,
    accept: Accept,
    /// Receives the socket when the connection returns. Dropped when it closes.
    returned: oneshot::Sender<Wire>,
}

/// Unregisters a connection when the task that waits for it ends, including at server shutdown. Its
/// request handler holds the server, and would otherwise keep it alive forever.
struct Entry<'a> {
    other: &'a Other,
    id: Id,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let entry = self.other.connections.borrow_mut().remove(&self.id);
        drop(entry);
    }
}

/// Serves one request.
pub type Accept = Rc<dyn Fn(Request, Respond)>;

impl Threads {
    /// `count`: number of threads that connections may use, with this one. 0: as many as the process may use.
    pub fn new(count: usize, server: Weak<dyn Readable>) -> Rc<Threads> {
        let count = if count == 0 { load::threads_max() } else { count };
        Rc::new(Threads {
            server,
            max: count - 1,
            others: RefCell::default(),
            load: Load::here(),
            looked: Cell::new(Instant::now()),
            drives: Cell::new(0),
            interval: Cell::new(0),
            active: Cell::new(0),
            leaving: Cell::new(0),
        })
    }

    /// Records that a connection was polled. `seen` is the interval in which that last happened.
    /// Returns whether the connection should migrate.
    pub fn drives(self: &Rc<Threads>, seen: &Cell<u64>) -> bool {
        if self.max == 0 {
            return false;
        }
        if seen.replace(self.interval.get()) != self.interval.get() {
            self.active.set(self.active.get() + 1);
        }
        self.count();
        let leaving = self.leaving.get();
        self.leaving.set(leaving.saturating_sub(1));
        leaving > 0
    }

    /// Counts connection activity, on this thread or another.
    fn count(self: &Rc<Threads>) {
        self.drives.set(self.drives.get() + 1);
        if self.drives.get() >= DRIVES_PER_LOOK {
            self.drives.set(0);
            self.look();
        }
    }

    fn look(self: &Rc<Threads>) {
        let now = Instant::now();
        if now - self.looked.get() < LOOK_INTERVAL {
            return;
        }
        self.looked.set(now);
        self.interval.set(self.interval.get() + 1);
        let active = self.active.replace(0);
        let busy = self.load.percent();
        let has_ease = busy >= BUSY_PERCENT && {
            if self.others.borrow().len() < self.max {
                self.start_other();
            }
            let others = self.others.borrow();
            others.iter().any(|other| other.load.last_percent() + EASE_PERCENT <= busy)
        };
        for other in &*self.others.borrow() {
            other.gives_back.set(busy.saturating_add(other.load.percent()) <= CALM_PERCENT);
        }
        self.leaving.set(if has_ease { active.div_ceil(4) } else { 0 });
    }

    fn start_other(self: &Rc<Threads>) {
        let (orders, news) = (Mailbox::new(), Mailbox::new());
        let load = Load::new();
        let other = Rc::new(Other {
            post: Rc::new(Post::new(Arc::clone(&orders))),
            load: Arc::clone(&load),
            connections: RefCell::default(),
            last_id: Cell::new(0),
            gives_back: Cell::new(false),
        });
        let Some(server) = self.server.upgrade() else { return };
        let (told, node) = (Arc::clone(&news), server.node());
        let host = move || host::host(orders, told, node);
        if load::start_thread("norn-connections", load, host).is_err() {
            // This thread continues without it.
            return;
        }
        let post = Rc::clone(&other.post);
        task::spawn_local(async move { post.carry().await });
        task::spawn_local(Rc::clone(&other).hear(Rc::clone(self), news));
        self.others.borrow_mut().push(other);
    }

    fn least_busy(&self) -> Option<Rc<Other>> {
        self.others.borrow().iter().min_by_key(|other| other.load.last_percent()).cloned()
    }

    /// Migrates a connection to the least busy thread. Returns its socket when it comes back, or
    /// `None` if it closed.
    pub async fn serve_elsewhere(
        &self,
        link: &Link,
        wire: Wire,
        began: Instant,
        accept: Accept,
    ) -> Option<Wire> {
        let other = self.least_busy()?;
        let id = other.last_id.get() + 1;
        other.last_id.set(id);
        let connection = link.depart(id, Rc::clone(&other.post))?;
        let (returned, back) = oneshot::channel();
        other.connections.borrow_mut().insert(id, Served { link: link.clone(), accept, returned });
        other.post.send((id, Order::Host(Box::new(Moved { connection, wire, began }))));
        let _entry = Entry { other: &other, id };
        back.await.ok()
    }
}

impl Other {
    /// Serves the requests that come from the I/O thread.
    async fn hear(self: Rc<Other>, threads: Rc<Threads>, news: Arc<Mailbox<(Id, News)>>) {
        let mut batch = Vec::new();
        while news.take(&mut batch).await {
            threads.count();
            for (id, letter) in batch.drain(..) {
                match letter {
                    News::MayRead { round } => self.ask(&threads, round),
                    News::Answered(calls) => {
                        if let Some(server) = threads.server.upgrade() {
                            server.answered(calls);
                        }
                    }
                    letter => self.take(id, letter),
                }
            }
        }
    }

    /// Runs a read barrier for the I/O thread.
    fn ask(&self, threads: &Threads, round: u64) {
        let post = Rc::clone(&self.post);
        let then = move |allowed| post.send((ALL, Order::Reads { round, allowed }));
        match threads.server.upgrade() {
            Some(server) => server.may_read(Box::new(then)),
            None => then(None),
        }
    }

    fn take(&self, id: Id, letter: News) {
        let request = match letter {
            News::Closed => {
                self.connections.borrow_mut().remove(&id);
                return;
            }
            News::Returned(moved) => {
                if let Some(served) = self.connections.borrow_mut().remove(&id) {
                    served.link.arrive(moved.connection, moved.began.elapsed());
                    // An error means that this thread's task for it has ended.
                    let _ = served.returned.send(moved.wire);
                }
                return;
            }
            News::Request { stream, ref head, .. } => Some((stream, Arc::clone(head))),
            _ => None,
        };
        let connections = self.connections.borrow();
        let Some(served) = connections.get(&id) else { return };
        let (link, accept) = (served.link.clone(), Rc::clone(&served.accept));
        drop(connections);
        link.hear(letter);
        if let Some((stream, head)) = request {
            let body = Inbound::new(link.clone(), stream);
            accept(Request { head, body }, Respond::new(link.clone(), stream));
        }
        if self.gives_back.take() {
            link.call_back();
        }
    }
}
