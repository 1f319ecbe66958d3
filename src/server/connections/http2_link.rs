//! An HTTP/2 connection as its streams see it. The state machine is on this thread, or on another one that is told what to do.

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

/// Fields of every answer of gRPC.
const GRPC: Field<'static> = (b"content-type", b"application/grpc");
const STATUS_OK: Field<'static> = (b"grpc-status", b"0");
/// Size from which on a message is not copied behind its head.
const COPIED_MAX: usize = 16 << 10;
/// Bytes of an answer that may be on their way to another thread. So the client's windows are used while news of room travel.
pub const AHEAD_BYTES_MAX: usize = 64 << 10;

/// A connection. Copies of this value stand for the same one.
#[derive(Clone, Debug)]
pub struct Link(Rc<RefCell<State>>);

#[derive(Debug)]
struct State {
    place: Place,
    /// Wakes the task that writes the socket. `None`: it runs, or is woken already.
    writer: Option<Waker>,
    /// Tasks that wait for something on a stream.
    waiting: BTreeMap<u32, Waiting>,
    /// Data that came while another thread had the connection, and that was not taken before it returned.
    early: BTreeMap<u32, VecDeque<Bytes>>,
}

/// The place of the state machine.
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

/// A connection that another thread has, as far as this one knows it.
struct Away {
    id: Id,
    post: Rc<Post<(Id, Order)>>,
    streams: BTreeMap<u32, Mirror>,
    /// Orders since the connection was called back. They wait for it here. `None`: it was not.
    held: Option<Vec<Order>>,
}

impl std::fmt::Debug for Away {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Away").field("id", &self.id).field("streams", &self.streams).finish()
    }
}

#[derive(Debug, Default)]
struct Mirror {
    inbound: VecDeque<Bytes>,
    is_read: bool,
    /// Bytes of the answer that were sent since the last news of room.
    ahead: usize,
}

impl State {
    /// Wakes all tasks that the last changes concern.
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

/// Does what another thread has ordered for a stream, or for the connection as a whole.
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

    /// Gives the state machine away. From now on orders go to its new thread, and its news come to [`hear`](Self::hear).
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
        // Tasks that waited for room ask again.
        state.waiting.values_mut().for_each(|waiting| waiting.wake(false, true));
        match place {
            Place::Here(connection) => Some(*connection),
            _ => None,
        }
    }

    /// Calls the connection back to this thread.
    pub fn call_back(&self) {
        if let Place::Away(away) = &mut self.0.borrow_mut().place
            && away.held.is_none()
        {
            away.order(Order::Return);
            away.held = Some(Vec::new());
        }
    }

    /// Takes the state machine back, and tells it what was ordered meanwhile.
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

    /// Takes news of a connection that another thread has.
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

    /// Ready when the client takes more of an answer: `Ok`, or when the stream is over: `Err`.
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

    /// Ready when the stream is over.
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

    /// Ends a stream whose answer will not be completed.
    pub fn give_up(&self, stream: u32) {
        let mut state = self.0.borrow_mut();
        // A task that still reads the request must see that it is over.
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

    /// Lets the calls of the connection end, and then the connection.
    pub fn leave(&self, now: Time) {
        let mut state = self.0.borrow_mut();
        match &mut state.place {
            Place::Here(connection) => connection.leave(now),
            Place::Away(away) => away.order(Order::Leave),
            Place::Closed => {}
        }
        state.settle();
    }

    /// Does something to a stream, or orders it. `is_last`: no more follows for this stream.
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
