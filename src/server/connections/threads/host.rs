//! An I/O thread: reads and writes connections whose requests the node thread serves.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use norn_grpc::{Change, Connection, Head, Inbound};
use norn_node::Error;

use super::reads::{Call, Caller, Reads};
use super::shared_node::SharedNode;
use crate::connections::http2_driver::{Keeper, Outcome, drive};
use crate::connections::http2_link::{self, answer, apply};
use crate::connections::http2_stream::{fields, refusal};
use crate::connections::letters::{Id, Moved, News, Order};
use crate::connections::mailbox::{Mailbox, Post};
use crate::connections::tls::Wire;
use crate::machine::runtime::task;
use crate::machine::runtime::time::Instant;

/// Response bytes after which the node thread is notified of free capacity. It may send twice as
/// much without a notification.
const UNSAID_BYTES_MAX: usize = http2_link::AHEAD_BYTES_MAX / 2;
/// Request body bytes per stream that may be in flight to the node thread. Flow control holds back
/// the rest.
const AHEAD_BYTES_MAX: usize = 256 << 10;

/// Executes the node thread's commands until that thread ends, which closes all connections. `node`
/// allows serving reads on this thread.
pub async fn host(
    orders: Arc<Mailbox<(Id, Order)>>,
    news: Arc<Mailbox<(Id, News)>>,
    node: Option<Arc<SharedNode>>,
) {
    let post = Rc::new(Post::new(news));
    let carrier = Rc::clone(&post);
    task::spawn_local(async move { carrier.carry().await });
    let reads = node.map(|node| Reads::new(node, Rc::clone(&post)));
    let all: Rc<RefCell<BTreeMap<Id, Rc<Guest>>>> = Rc::default();
    let mut batch = Vec::new();
    while orders.take(&mut batch).await {
        for (id, order) in batch.drain(..) {
            match order {
                Order::Host(moved) => {
                    let Moved { connection, mut wire, began } = *moved;
                    let guest = Guest::new(id, connection, began, Rc::clone(&post), reads.clone());
                    all.borrow_mut().insert(id, Rc::clone(&guest));
                    let all = Rc::clone(&all);
                    task::spawn_local(async move {
                        // If it cannot be registered with this thread's reactor, its previous
                        // thread keeps delivering its readiness events.
                        let _ = wire.settle();
                        guest.adopt();
                        let outcome = drive(&*guest, &mut wire, began).await;
                        all.borrow_mut().remove(&id);
                        guest.leave(outcome, wire);
                    });
                }
                Order::Reads { round, allowed } => {
                    if let Some(reads) = &reads {
                        reads.hear(round, allowed);
                    }
                }
                order => {
                    let guest = all.borrow().get(&id).cloned();
                    if let Some(guest) = guest {
                        guest.obey(order);
                    }
                }
            }
        }
    }
}

/// A connection whose requests another thread serves.
struct Guest {
    /// A weak reference to this value, for calls that are served here.
    itself: Weak<Guest>,
    id: Id,
    post: Rc<Post<(Id, News)>>,
    began: Instant,
    connection: RefCell<Connection>,
    writer: Cell<Option<Waker>>,
    /// Bytes of each request body that the node thread has not consumed.
    ahead: RefCell<BTreeMap<u32, usize>>,
    /// Bytes of each response sent since the last capacity notification.
    unsaid: RefCell<BTreeMap<u32, usize>>,
    is_called_away: Cell<bool>,
    reads: Option<Rc<Reads>>,
    /// Number of calls being served here. The connection only migrates when there are none.
    own_calls: Cell<usize>,
}

impl Caller for Guest {
    fn answer(&self, stream: u32, message: Result<Bytes, Error>) {
        self.with(|connection| match message {
            Ok(message) => answer(connection, stream, message),
            Err(error) => {
                let headers = refusal(&error.into());
                connection.respond(stream, 200, &fields(&headers), true);
            }
        });
        self.end_own_call();
    }

    fn pass_on(&self, stream: u32, head: Arc<Head>, data: Bytes) {
        self.tell(News::Request { stream, head, data, is_read: true });
        self.end_own_call();
    }
}

impl Guest {
    fn new(
        id: Id,
        connection: Connection,
        began: Instant,
        post: Rc<Post<(Id, News)>>,
        reads: Option<Rc<Reads>>,
    ) -> Rc<Guest> {
        Rc::new_cyclic(|itself| Guest {
            itself: Weak::clone(itself),
            reads,
            own_calls: Cell::new(0),
            id,
            post,
            began,
            connection: RefCell::new(connection),
            writer: Cell::default(),
            ahead: RefCell::default(),
            unsaid: RefCell::default(),
            is_called_away: Cell::new(false),
        })
    }

    /// Serves a call on this thread if possible, or returns it.
    fn keep(&self, stream: u32, head: Arc<Head>, data: Bytes) -> Option<(Arc<Head>, Bytes)> {
        let guest = self.itself.upgrade().filter(|_| !self.is_called_away.get());
        let (Some(guest), Some(reads)) = (guest, &self.reads) else { return Some((head, data)) };
        self.own_calls.set(self.own_calls.get() + 1);
        let Call { head, data, .. } = reads.take(Call { from: guest, stream, head, data })?;
        self.own_calls.set(self.own_calls.get() - 1);
        Some((head, data))
    }

    fn end_own_call(&self) {
        self.own_calls.set(self.own_calls.get() - 1);
        if self.is_called_away() {
            self.writer.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Reports to the node thread that the connection has closed, or hands it back.
    fn leave(self: Rc<Guest>, outcome: Outcome, wire: Wire) {
        let (id, post) = (self.id, Rc::clone(&self.post));
        post.send(match (outcome, Rc::into_inner(self)) {
            (Outcome::CalledAway, Some(guest)) => {
                let (connection, began) = (guest.connection.into_inner(), guest.began);
                (id, News::Returned(Box::new(Moved { connection, wire, began })))
            }
            _ => (id, News::Closed),
        });
    }

    fn forget(&self, stream: u32) {
        self.ahead.borrow_mut().remove(&stream);
        self.unsaid.borrow_mut().remove(&stream);
    }

    fn tell(&self, news: News) {
        self.post.send((self.id, news));
    }

    /// Forwards the bodies of streams that were already open when the connection arrived.
    fn adopt(&self) {
        let mut connection = self.connection.borrow_mut();
        let streams: Vec<u32> = connection.open_streams().collect();
        for stream in streams {
            self.ahead.borrow_mut().insert(stream, 0);
            self.pass_on(&mut connection, stream);
        }
    }

    /// Forwards a request body, as far as the node thread has consumed what came before.
    fn pass_on(&self, connection: &mut Connection, stream: u32) {
        let mut all = self.ahead.borrow_mut();
        let Some(ahead) = all.get_mut(&stream) else { return };
        while *ahead < AHEAD_BYTES_MAX {
            let (data, is_read) = match connection.take(stream) {
                Inbound::Data(data) => (data, false),
                Inbound::End => (Bytes::new(), true),
                Inbound::Later => return,
                Inbound::Gone => {
                    all.remove(&stream);
                    return;
                }
            };
            *ahead += data.len();
            self.tell(News::Data { stream, data, is_read });
            if is_read {
                all.remove(&stream);
                return;
            }
        }
    }

    fn obey(&self, order: Order) {
        if let Order::Return = order {
            self.is_called_away.set(true);
            // The task that drives the connection must notice.
            self.writer.take().into_iter().for_each(Waker::wake);
            return;
        }
        self.with(|connection| {
            if let Some(stream) = order.ends() {
                self.forget(stream);
            }
            match order {
                Order::Took { stream, bytes } => {
                    if let Some(ahead) = self.ahead.borrow_mut().get_mut(&stream) {
                        *ahead = ahead.saturating_sub(bytes);
                    }
                    self.pass_on(connection, stream);
                }
                // The stream closed while this command was in flight.
                Order::Send { stream, .. } if !connection.is_open(stream) => {}
                Order::Send { stream, data } => {
                    let mut unsaid = self.unsaid.borrow_mut();
                    let bytes = unsaid.entry(stream).or_default();
                    *bytes += data.len();
                    connection.send(stream, data);
                    // Without capacity, a stream event reports it later.
                    if *bytes >= UNSAID_BYTES_MAX && connection.has_room(stream) == Some(true) {
                        *bytes = 0;
                        self.tell(News::Room { stream });
                    }
                }
                order => apply(connection, order, self.began.elapsed()),
            }
        });
    }
}

impl Keeper for Guest {
    fn with<R>(&self, change: impl FnOnce(&mut Connection) -> R) -> R {
        let mut connection = self.connection.borrow_mut();
        let result = change(&mut connection);
        let changes: Vec<Change> = connection.changes().collect();
        for change in changes {
            match change {
                Change::Readable(stream) => self.pass_on(&mut connection, stream),
                Change::Writable(stream) => {
                    self.unsaid.borrow_mut().remove(&stream);
                    self.tell(News::Room { stream });
                }
                Change::Reset(stream) => {
                    self.forget(stream);
                    self.tell(News::Gone { stream });
                }
            }
        }
        if !connection.output().is_empty()
            && let Some(writer) = self.writer.take()
        {
            writer.wake();
        }
        result
    }

    fn set_writer(&self, writer: Option<Waker>) {
        self.writer.set(writer);
    }

    fn is_called_away(&self) -> bool {
        self.is_called_away.get() && self.own_calls.get() == 0
    }

    fn hand_on(&self) -> bool {
        let mut connection = self.connection.borrow_mut();
        let mut has_any = false;
        while let Some((stream, head)) = connection.next_request() {
            has_any = true;
            // Most requests have arrived completely.
            let (data, next) = match connection.take(stream) {
                Inbound::Data(data) => (data, connection.take(stream)),
                other => (Bytes::new(), other),
            };
            let is_read = next == Inbound::End;
            let (head, data) = match is_read {
                true => match self.keep(stream, head, data) {
                    Some(others) => others,
                    None => continue,
                },
                false => (head, data),
            };
            let len = data.len();
            self.tell(News::Request { stream, head, data, is_read });
            if is_read {
                continue;
            }
            self.ahead.borrow_mut().insert(stream, len);
            if let Inbound::Data(data) = next {
                *self.ahead.borrow_mut().entry(stream).or_default() += data.len();
                self.tell(News::Data { stream, data, is_read: false });
                self.pass_on(&mut connection, stream);
            }
        }
        has_any
    }
}
