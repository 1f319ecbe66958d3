//! A handle to an HTTP/2 connection for its streams. The state machine is on this thread, or on
//! another one that receives commands.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use norn_grpc::connection::Field;
use norn_grpc::{Change, Connection, Inbound, Reason, Time};

use super::letters::{Fields, Id, News, Order};
use super::mailbox::Post;
use super::reply::frame_head;

/// Header fields of every gRPC response.
const GRPC: Field<'static> = (b"content-type", b"application/grpc");
const STATUS_OK: Field<'static> = (b"grpc-status", b"0");
/// Size from which a message is sent without being copied after its prefix.
const COPIED_MAX: usize = 16 << 10;
/// Response bytes that may be in flight to another thread, so that the client's windows stay full
/// while capacity notifications travel back.
pub const AHEAD_BYTES_MAX: usize = 64 << 10;

/// A handle to a connection. Clones refer to the same connection.
#[derive(Clone, Debug)]
pub struct Link(Rc<RefCell<State>>);

#[derive(Debug)]
struct State {
    place: Place,
    /// Wakes the task that writes the socket. `None` if it is running or already woken.
    writer: Option<Waker>,
    /// Tasks that wait for something on a stream.
    waiting: BTreeMap<u32, Waiting>,
    /// Data that arrived while another thread owned the connection, and was still unread when it
    /// returned.
    early: BTreeMap<u32, VecDeque<Bytes>>,
}

/// Where the state machine is.
#[derive(Debug)]
enum Place {
    Here(Box<Connection>),
    Away(Away),
    Closed,
}

#[derive(Debug, Default)]
struct Waiting {
    data: Option<Waker>,
    room: Option<Waker>,
}

/// This thread's view of a connection that another thread owns.
struct Away {
    id: Id,
    post: Rc<Post<(Id, Order)>>,
    streams: BTreeMap<u32, Mirror>,
    /// Commands issued since the connection was recalled, held until it arrives. `None` unless it
    /// was recalled.
    held: Option<Vec<Order>>,
}

impl std::fmt::Debug for Away {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RemoteConnection").field("id", &self.id).field("streams", &self.streams).finish()
    }
}

#[derive(Debug, Default)]
struct Mirror {
    inbound: VecDeque<Bytes>,
    is_read: bool,
    /// Response bytes sent since the last capacity notification.
    ahead: usize,
}

impl State {
    /// Wakes the tasks that the latest stream events concern.
    fn settle(&mut self) {
        let Place::Here(connection) = &mut self.place else { return };
        for change in connection.changes() {
            let (id, data, room) = match change {
                Change::Readable(id) => (id, true, false),
                Change::Writable(id) => (id, false, true),
                Change::Reset(id) => (id, true, true),
            };
            if let Some(waiting) = self.waiting.get_mut(&id) {
                waiting.wake(data, room);
            }
        }
        if !connection.output().is_empty()
            && let Some(writer) = self.writer.take()
        {
            writer.wake();
        }
    }

    fn wake(&mut self, stream: u32, data: bool, room: bool) {
        if let Some(waiting) = self.waiting.get_mut(&stream) {
            waiting.wake(data, room);
        }
    }
}

impl Waiting {
    fn wake(&mut self, data: bool, room: bool) {
        if let Some(task) = self.data.take_if(|_| data) {
            task.wake();
        }
        if let Some(task) = self.room.take_if(|_| room) {
            task.wake();
        }
    }
}

impl Away {
    fn order(&mut self, order: Order) {
        match &mut self.held {
            Some(held) => held.push(order),
            None => self.post.send((self.id, order)),
        }
    }
}

fn owned(fields: &[Field<'_>]) -> Fields {
    let each =
        |(name, value): &Field<'_>| (Bytes::copy_from_slice(name), Bytes::copy_from_slice(value));
    fields.iter().map(each).collect()
}

fn borrowed(fields: &Fields) -> Vec<Field<'_>> {
    fields.iter().map(|(name, value)| (&name[..], &value[..])).collect()
}

/// Sends the only message of a call, and the status OK.
pub fn answer(connection: &mut Connection, stream: u32, message: Bytes) {
    let head = frame_head(message.len());
    if message.len() < COPIED_MAX {
        return connection.answer(stream, &[GRPC], [&head, &message], &[STATUS_OK]);
    }
    connection.respond(stream, 200, &[GRPC], false);
    connection.send(stream, Bytes::copy_from_slice(&head));
    connection.send(stream, message);
    connection.finish(stream, &[STATUS_OK]);
}

/// Executes another thread's command for a stream or for the whole connection.
pub fn apply(connection: &mut Connection, order: Order, now: Time) {
    match order {
        Order::Message { stream, message } => answer(connection, stream, message),
        Order::Respond { stream, status, fields, is_over } => {
            connection.respond(stream, status, &borrowed(&fields), is_over);
        }
        Order::Send { stream, data } => connection.send(stream, data),
        Order::Finish { stream, trailers } => connection.finish(stream, &borrowed(&trailers)),
        Order::Reset { stream, reason } => reset(connection, stream, reason),
        Order::GiveUp { stream } => connection.give_up(stream),
        Order::Leave => connection.leave(now),
        // These are for the thread, not for the state machine.
        Order::Host(_) | Order::Took { .. } | Order::Return | Order::Reads { .. } => {}
    }
}

fn reset(connection: &mut Connection, stream: u32, reason: Reason) {
    if connection.is_open(stream) {
        connection.reset(stream, reason);
    }
}

impl Link {
    pub fn new(connection: Connection) -> Link {
        let place = Place::Here(Box::new(connection));
        let (waiting, early) = (BTreeMap::new(), BTreeMap::new());
        Link(Rc::new(RefCell::new(State { place, writer: None, waiting, early })))
    }

    /// Changes a connection that is on this thread, and wakes the tasks that this concerns.
    ///
    /// # Panics
    /// The connection is elsewhere.
    pub fn with<R>(&self, change: impl FnOnce(&mut Connection) -> R) -> R {
        let mut state = self.0.borrow_mut();
        let Place::Here(connection) = &mut state.place else {
            panic!("only the thread of a connection drives it");
        };
        let result = change(connection);
        state.settle();
        result
    }

    pub fn set_writer(&self, writer: Option<Waker>) {
        self.0.borrow_mut().writer = writer;
    }

    /// Ends all streams, because the socket is closed.
    pub fn close(&self) {
        let mut state = self.0.borrow_mut();
        state.place = Place::Closed;
        for mut waiting in std::mem::take(&mut state.waiting).into_values() {
            waiting.wake(true, true);
        }
    }

    /// Hands the state machine to another thread. From now on commands go there, and its events
    /// come to [`handle_event`](Self::handle_event).
    pub fn depart(&self, id: Id, post: Rc<Post<(Id, Order)>>) -> Option<Connection> {
        let mut state = self.0.borrow_mut();
        let Place::Here(connection) = &state.place else { return None };
        let open = connection.open_streams();
        let mut streams: BTreeMap<u32, Mirror> = open.map(|id| (id, Mirror::default())).collect();
        for (stream, inbound) in std::mem::take(&mut state.early) {
            if let Some(mirror) = streams.get_mut(&stream) {
                mirror.inbound = inbound;
            }
        }
        let away = Away { id, post, streams, held: None };
        let place = std::mem::replace(&mut state.place, Place::Away(away));
        // Tasks that waited for capacity poll again.
        state.waiting.values_mut().for_each(|waiting| waiting.wake(false, true));
        match place {
            Place::Here(connection) => Some(*connection),
            _ => None,
        }
    }

    /// Recalls the connection to this thread.
    pub fn call_back(&self) {
        if let Place::Away(away) = &mut self.0.borrow_mut().place
            && away.held.is_none()
        {
            away.order(Order::Return);
            away.held = Some(Vec::new());
        }
    }

    /// Takes the state machine back and executes the commands issued in the meantime.
    pub fn arrive(&self, mut connection: Connection, now: Time) {
        let mut state = self.0.borrow_mut();
        let Place::Away(away) = std::mem::replace(&mut state.place, Place::Closed) else { return };
        for order in away.held.into_iter().flatten() {
            apply(&mut connection, order, now);
        }
        let unread = away.streams.into_iter().filter(|(_, mirror)| !mirror.inbound.is_empty());
        state.early = unread.map(|(stream, mirror)| (stream, mirror.inbound)).collect();
        state.place = Place::Here(Box::new(connection));
        state.waiting.values_mut().for_each(|waiting| waiting.wake(true, true));
        state.settle();
    }

    /// Handles an event from the thread that owns the connection.
    pub fn hear(&self, news: News) {
        let mut state = self.0.borrow_mut();
        let Place::Away(away) = &mut state.place else { return };
        let (stream, data, room) = match news {
            News::Request { stream, data, is_read, .. } => {
                let inbound =
                    if data.is_empty() { VecDeque::new() } else { VecDeque::from([data]) };
                away.streams.insert(stream, Mirror { inbound, is_read, ahead: 0 });
                return;
            }
            News::Data { stream, data, is_read } => {
                let Some(mirror) = away.streams.get_mut(&stream) else { return };
                if !data.is_empty() {
                    mirror.inbound.push_back(data);
                }
                mirror.is_read = is_read;
                (stream, true, false)
            }
            News::Room { stream } => {
                let Some(mirror) = away.streams.get_mut(&stream) else { return };
                mirror.ahead = 0;
                (stream, false, true)
            }
            News::Gone { stream } => {
                away.streams.remove(&stream);
                (stream, true, true)
            }
            News::Closed | News::Returned(_) | News::MayRead { .. } | News::Answered(_) => return,
        };
        state.wake(stream, data, room);
    }

    /// The next part of a request's body.
    pub fn poll_data(&self, stream: u32, task: &Waker) -> Poll<Inbound> {
        let mut state = self.0.borrow_mut();
        if let Some(data) = state.early.get_mut(&stream).and_then(VecDeque::pop_front) {
            return Poll::Ready(Inbound::Data(data));
        }
        let next = match &mut state.place {
            Place::Here(connection) => connection.take(stream),
            Place::Away(away) => away.take(stream),
            Place::Closed => Inbound::Gone,
        };
        if next == Inbound::Later {
            state.waiting.entry(stream).or_default().data = Some(task.clone());
            return Poll::Pending;
        }
        state.settle();
        Poll::Ready(next)
    }

    /// Resolves to `Ok` when the stream has send capacity, or to `Err` when it is closed.
    pub fn poll_room(&self, stream: u32, task: &Waker) -> Poll<Result<(), ()>> {
        let mut state = self.0.borrow_mut();
        let has_room = match &mut state.place {
            Place::Here(connection) => connection.has_room(stream),
            Place::Away(away) => {
                away.streams.get(&stream).map(|mirror| mirror.ahead < AHEAD_BYTES_MAX)
            }
            Place::Closed => None,
        };
        match has_room {
            None => Poll::Ready(Err(())),
            Some(true) => Poll::Ready(Ok(())),
            Some(false) => {
                state.waiting.entry(stream).or_default().room = Some(task.clone());
                Poll::Pending
            }
        }
    }

    /// Resolves when the stream is closed.
    pub fn poll_over(&self, stream: u32, task: &Waker) -> Poll<()> {
        let mut state = self.0.borrow_mut();
        let is_open = match &state.place {
            Place::Here(connection) => connection.is_open(stream),
            Place::Away(away) => away.streams.contains_key(&stream),
            Place::Closed => false,
        };
        if !is_open {
            return Poll::Ready(());
        }
        state.waiting.entry(stream).or_default().room = Some(task.clone());
        Poll::Pending
    }

    /// Sends the only message of a call, and the status OK.
    pub fn message(&self, stream: u32, message: Bytes) {
        self.act(
            stream,
            true,
            message,
            |connection, message| answer(connection, stream, message),
            |message| Order::Message { stream, message },
        );
    }

    pub fn respond(&self, stream: u32, status: u16, fields: &[Field<'_>], is_over: bool) {
        self.act(
            stream,
            is_over,
            fields,
            |connection, fields| connection.respond(stream, status, fields, is_over),
            |fields| Order::Respond { stream, status, fields: owned(fields), is_over },
        );
    }

    pub fn send(&self, stream: u32, data: Bytes) {
        if let Place::Away(away) = &mut self.0.borrow_mut().place
            && let Some(mirror) = away.streams.get_mut(&stream)
        {
            mirror.ahead += data.len();
        }
        self.act(
            stream,
            false,
            data,
            |connection, data| connection.send(stream, data),
            |data| Order::Send { stream, data },
        );
    }

    pub fn finish(&self, stream: u32, trailers: &[Field<'_>]) {
        self.act(
            stream,
            true,
            trailers,
            |connection, trailers| connection.finish(stream, trailers),
            |trailers| Order::Finish { stream, trailers: owned(trailers) },
        );
    }

    pub fn reset(&self, stream: u32, reason: Reason) {
        self.act(
            stream,
            true,
            reason,
            |connection, reason| reset(connection, stream, reason),
            |reason| Order::Reset { stream, reason },
        );
    }

    /// Cancels a stream whose response will not be completed.
    pub fn give_up(&self, stream: u32) {
        let mut state = self.0.borrow_mut();
        // A task that is still reading the request must see that it is closed.
        if let Some(mut waiting) = state.waiting.remove(&stream) {
            waiting.wake(true, false);
        }
        state.early.remove(&stream);
        drop(state);
        self.act(
            stream,
            true,
            (),
            |connection, ()| connection.give_up(stream),
            |()| Order::GiveUp { stream },
        );
    }

    /// Starts a graceful shutdown of the connection.
    pub fn leave(&self, now: Time) {
        let mut state = self.0.borrow_mut();
        match &mut state.place {
            Place::Here(connection) => connection.leave(now),
            Place::Away(away) => away.order(Order::Leave),
            Place::Closed => {}
        }
        state.settle();
    }

    /// Runs an action on a local stream, or sends it as a command to a remote one. `is_last` is
    /// true if it ends the stream.
    fn act<T>(
        &self,
        stream: u32,
        is_last: bool,
        with: T,
        act: impl FnOnce(&mut Connection, T),
        order: impl FnOnce(T) -> Order,
    ) {
        let mut state = self.0.borrow_mut();
        match &mut state.place {
            Place::Here(connection) => act(connection, with),
            Place::Away(away) if away.streams.contains_key(&stream) => {
                if is_last {
                    away.streams.remove(&stream);
                }
                away.order(order(with));
            }
            Place::Away(_) | Place::Closed => return,
        }
        state.settle();
    }
}

impl Away {
    fn take(&mut self, stream: u32) -> Inbound {
        let Some(mirror) = self.streams.get_mut(&stream) else { return Inbound::Gone };
        match mirror.inbound.pop_front() {
            Some(data) => {
                if !mirror.is_read {
                    self.order(Order::Took { stream, bytes: data.len() });
                }
                Inbound::Data(data)
            }
            None if mirror.is_read => Inbound::End,
            None => Inbound::Later,
        }
    }
}
