//! A handle to an HTTP/2 connection for its streams. The state machine is on this thread, or on
//! another one that receives commands.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};

use bytes::Bytes;
use norn_grpc::connection::Field;
use norn_grpc::{Connection, Inbound, Reason, StreamEvent, Time};
use norn_knobs::Knob;

use super::mailbox::BatchSender;
use super::messages::{ConnectionCommand, ConnectionEvent, ConnectionId, Fields};
use super::reply::frame_head;
use crate::admission::account::Account;
use crate::admission::budget::Use;
use crate::admission::fair_queue::Client;

/// Header fields of every gRPC response.
const GRPC: Field<'static> = (b"content-type", b"application/grpc");
const STATUS_OK: Field<'static> = (b"grpc-status", b"0");
/// Size from which a message is sent without being copied after its prefix.
const COPIED_MAX: Knob<usize> = Knob::new(16 << 10, 16..=500);
/// Response bytes that may be in flight to another thread, so that the client's windows stay full
/// while capacity notifications travel back.
pub(crate) const IN_FLIGHT_BYTES_MAX: usize = 64 << 10;
/// The limit that replaces [`IN_FLIGHT_BYTES_MAX`] while memory is short: one frame. Otherwise
/// thousands of stalled streams would each hold the full amount.
pub(super) const IN_FLIGHT_BYTES_MIN: usize = 16 << 10;

/// A handle to a connection. Clones refer to the same connection.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionHandle {
    state: Rc<RefCell<HandleState>>,
    client: Option<Rc<Client>>,
}

#[derive(Debug)]
struct HandleState {
    location: Location,
    /// Wakes the task that writes the socket. `None` if it is running or already woken.
    writer: Option<Waker>,
    /// Tasks that wait for something on a stream.
    waiting: BTreeMap<u32, StreamWakers>,
    /// Data that arrived while another thread owned the connection, and was still unread when it
    /// returned.
    carried_over: BTreeMap<u32, VecDeque<Bytes>>,
}

/// Where the state machine is.
#[derive(Debug)]
enum Location {
    Local(Box<Connection>),
    Remote(RemoteConnection),
    Closed,
}

/// The tasks that wait on one stream: for request data, and for send capacity.
#[derive(Debug, Default)]
struct StreamWakers {
    data: Option<Waker>,
    capacity: Option<Waker>,
}

/// Which of a stream's tasks to wake.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wake {
    Reader,
    Writer,
    Both,
}

/// This thread's view of a connection that another thread owns.
struct RemoteConnection {
    id: ConnectionId,
    sender: Rc<BatchSender<(ConnectionId, ConnectionCommand)>>,
    streams: BTreeMap<u32, RemoteStream>,
    /// Commands issued since the connection was recalled, held until it arrives. `None` unless it
    /// was recalled.
    held: Option<Vec<ConnectionCommand>>,
}

impl std::fmt::Debug for RemoteConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RemoteConnection")
            .field("id", &self.id)
            .field("streams", &self.streams)
            .finish()
    }
}

#[derive(Debug, Default)]
struct RemoteStream {
    /// Whether the whole request body has arrived.
    inbound: VecDeque<Bytes>,
    is_read: bool,
    /// Response bytes sent since the last capacity notification.
    in_flight: usize,
    /// Request bytes that were reported as consumed before they were read.
    released_ahead: usize,
}

impl HandleState {
    /// Wakes the tasks that the latest stream events concern.
    fn wake_tasks(&mut self) {
        let Location::Local(connection) = &mut self.location else { return };
        for change in connection.drain_events() {
            let (id, which) = match change {
                StreamEvent::Readable(id) => (id, Wake::Reader),
                StreamEvent::Writable(id) => (id, Wake::Writer),
                StreamEvent::Reset(id) => (id, Wake::Both),
            };
            if let Some(waiting) = self.waiting.get_mut(&id) {
                waiting.wake(which);
            }
        }

        if !connection.output().is_empty()
            && let Some(writer) = self.writer.take()
        {
            writer.wake();
        }
    }

    fn wake(&mut self, stream: u32, which: Wake) {
        if let Some(waiting) = self.waiting.get_mut(&stream) {
            waiting.wake(which);
        }
    }
}

impl StreamWakers {
    fn wake(&mut self, which: Wake) {
        if which != Wake::Writer
            && let Some(task) = self.data.take()
        {
            task.wake();
        }
        if which != Wake::Reader
            && let Some(task) = self.capacity.take()
        {
            task.wake();
        }
    }
}

impl RemoteConnection {
    fn send_command(&mut self, command: ConnectionCommand) {
        match &mut self.held {
            Some(held) => held.push(command),
            None => self.sender.send((self.id, command)),
        }
    }
}

fn to_owned_fields(fields: &[Field<'_>]) -> Fields {
    let to_owned =
        |(name, value): &Field<'_>| (Bytes::copy_from_slice(name), Bytes::copy_from_slice(value));
    fields.iter().map(to_owned).collect()
}

fn borrow_fields(fields: &Fields) -> Vec<Field<'_>> {
    fields.iter().map(|(name, value)| (&name[..], &value[..])).collect()
}

/// Sends the only message of a call, and the status OK.
pub(crate) fn send_unary(connection: &mut Connection, stream: u32, message: Bytes) {
    let head = frame_head(message.len());
    if message.len() < COPIED_MAX.get() {
        connection.send_unary_response(stream, &[GRPC], [&head, &message], &[STATUS_OK]);
        return;
    }

    connection.send_headers(stream, 200, &[GRPC], false);
    connection.send(stream, Bytes::copy_from_slice(&head));
    connection.send(stream, message);
    connection.finish(stream, &[STATUS_OK]);
}

/// Charges a response that the connection does not copy, and therefore does not count itself.
pub(super) fn charge_unary(account: Option<&Arc<Account>>, message: Bytes) -> Bytes {
    match account {
        Some(account) if message.len() >= COPIED_MAX.get() => {
            account.charge_buffer(Use::Responses, message)
        }
        _ => message,
    }
}

/// Executes another thread's command for a stream or for the whole connection.
pub(crate) fn execute_command(connection: &mut Connection, command: ConnectionCommand, now: Time) {
    match command {
        ConnectionCommand::Message { stream, message } => send_unary(connection, stream, message),
        ConnectionCommand::Respond { stream, status, fields, is_over: end_stream } => {
            connection.send_headers(stream, status, &borrow_fields(&fields), end_stream);
        }
        ConnectionCommand::Send { stream, data } => connection.send(stream, data),
        ConnectionCommand::Finish { stream, trailers } => {
            connection.finish(stream, &borrow_fields(&trailers));
        }
        ConnectionCommand::Reset { stream, reason } => reset(connection, stream, reason),
        ConnectionCommand::GiveUp { stream } => connection.cancel_if_unfinished(stream),
        ConnectionCommand::Leave => connection.graceful_shutdown(now),
        // These are for the thread, not for the state machine.
        ConnectionCommand::Host(_)
        | ConnectionCommand::Took { .. }
        | ConnectionCommand::Return
        | ConnectionCommand::Reads { .. } => {}
    }
}

fn reset(connection: &mut Connection, stream: u32, reason: Reason) {
    if connection.is_open(stream) {
        connection.reset(stream, reason);
    }
}

impl ConnectionHandle {
    pub(crate) fn for_client(
        connection: Connection,
        client: Option<Rc<Client>>,
    ) -> ConnectionHandle {
        let state = HandleState {
            location: Location::Local(Box::new(connection)),
            writer: None,
            waiting: BTreeMap::new(),
            carried_over: BTreeMap::new(),
        };

        ConnectionHandle { state: Rc::new(RefCell::new(state)), client }
    }

    pub(crate) fn client(&self) -> Option<&Rc<Client>> {
        self.client.as_ref()
    }

    pub(crate) fn account(&self) -> Option<&Arc<Account>> {
        self.client.as_ref().map(|client| &client.account)
    }

    /// Changes a connection that is on this thread, and wakes the tasks that this concerns.
    ///
    /// # Panics
    /// The connection is elsewhere.
    pub(crate) fn with<R>(&self, change: impl FnOnce(&mut Connection) -> R) -> R {
        let mut state = self.state.borrow_mut();
        let Location::Local(connection) = &mut state.location else {
            panic!("only the thread of a connection drives it");
        };

        let result = change(connection);
        state.wake_tasks();
        result
    }

    pub(crate) fn set_writer(&self, writer: Option<Waker>) {
        self.state.borrow_mut().writer = writer;
    }

    /// Ends all streams, because the socket is closed.
    pub(crate) fn close(&self) {
        let mut state = self.state.borrow_mut();
        state.location = Location::Closed;
        for mut waiting in std::mem::take(&mut state.waiting).into_values() {
            waiting.wake(Wake::Both);
        }
    }

    /// Hands the state machine to another thread. From now on commands go there, and its events
    /// come to [`handle_event`](Self::handle_event).
    pub(crate) fn detach(
        &self,
        id: ConnectionId,
        sender: Rc<BatchSender<(ConnectionId, ConnectionCommand)>>,
    ) -> Option<Connection> {
        let mut state = self.state.borrow_mut();
        let Location::Local(connection) = &state.location else { return None };

        // This thread keeps a mirror of each open stream, with the data that it has not read yet.
        let open = connection.open_streams();
        let mut streams: BTreeMap<u32, RemoteStream> =
            open.map(|id| (id, RemoteStream::default())).collect();
        for (stream, inbound) in std::mem::take(&mut state.carried_over) {
            if let Some(mirror) = streams.get_mut(&stream) {
                mirror.inbound = inbound;
            }
        }

        let remote = RemoteConnection { id, sender, streams, held: None };
        let location = std::mem::replace(&mut state.location, Location::Remote(remote));
        // Capacity is measured differently for a remote connection, so the writers poll again.
        for waiting in state.waiting.values_mut() {
            waiting.wake(Wake::Writer);
        }

        match location {
            Location::Local(connection) => Some(*connection),
            _ => None,
        }
    }

    /// Recalls the connection to this thread.
    pub(crate) fn recall(&self) {
        if let Location::Remote(remote) = &mut self.state.borrow_mut().location
            && remote.held.is_none()
        {
            remote.send_command(ConnectionCommand::Return);
            remote.held = Some(Vec::new());
        }
    }

    /// Takes the state machine back and executes the commands issued in the meantime.
    pub(crate) fn reattach(&self, mut connection: Connection, now: Time) {
        let mut state = self.state.borrow_mut();
        let Location::Remote(remote) = std::mem::replace(&mut state.location, Location::Closed)
        else {
            return;
        };

        for command in remote.held.into_iter().flatten() {
            execute_command(&mut connection, command, now);
        }

        let unread = remote.streams.into_iter().filter(|(_, mirror)| !mirror.inbound.is_empty());
        state.carried_over = unread.map(|(stream, mirror)| (stream, mirror.inbound)).collect();
        state.location = Location::Local(Box::new(connection));

        for waiting in state.waiting.values_mut() {
            waiting.wake(Wake::Both);
        }
        state.wake_tasks();
    }

    /// Handles an event from the thread that owns the connection.
    pub(crate) fn handle_event(&self, event: ConnectionEvent) {
        let mut state = self.state.borrow_mut();
        let Location::Remote(remote) = &mut state.location else { return };

        let (stream, which) = match event {
            ConnectionEvent::Request { stream, data, is_read, .. } => {
                let inbound =
                    if data.is_empty() { VecDeque::new() } else { VecDeque::from([data]) };
                let mirror = RemoteStream { inbound, is_read, ..Default::default() };
                remote.streams.insert(stream, mirror);
                return;
            }
            ConnectionEvent::Data { stream, data, is_read } => {
                let Some(mirror) = remote.streams.get_mut(&stream) else { return };
                if !data.is_empty() {
                    mirror.inbound.push_back(data);
                }
                mirror.is_read = is_read;
                (stream, Wake::Reader)
            }
            ConnectionEvent::Writable { stream } => {
                let Some(mirror) = remote.streams.get_mut(&stream) else { return };
                mirror.in_flight = 0;
                (stream, Wake::Writer)
            }
            ConnectionEvent::Cancelled { stream } => {
                remote.streams.remove(&stream);
                (stream, Wake::Both)
            }
            ConnectionEvent::Closed
            | ConnectionEvent::Returned(_)
            | ConnectionEvent::ReadBarrier { .. }
            | ConnectionEvent::Answered(_) => return,
        };

        state.wake(stream, which);
    }

    /// The next part of a request's body.
    pub(crate) fn poll_data(&self, stream: u32, task: &Waker) -> Poll<Inbound> {
        let mut state = self.state.borrow_mut();
        if let Some(data) = state.carried_over.get_mut(&stream).and_then(VecDeque::pop_front) {
            return Poll::Ready(Inbound::Data(data));
        }

        let next = match &mut state.location {
            Location::Local(connection) => connection.read_data(stream),
            Location::Remote(remote) => remote.read_data(stream),
            Location::Closed => Inbound::Closed,
        };

        if next == Inbound::Pending {
            state.waiting.entry(stream).or_default().data = Some(task.clone());
            return Poll::Pending;
        }

        state.wake_tasks();
        Poll::Ready(next)
    }

    /// Lets the client send this much more of a request's body, because it will be read.
    pub(super) fn release_ahead(&self, stream: u32, bytes: usize) {
        if let Location::Remote(remote) = &mut self.state.borrow_mut().location
            && let Some(mirror) = remote.streams.get_mut(&stream)
        {
            mirror.released_ahead += bytes;
        }

        self.run_or_send(
            stream,
            false,
            bytes,
            |connection, bytes| connection.release_ahead(stream, bytes),
            |bytes| ConnectionCommand::Took { stream, bytes },
        );
    }

    /// Resolves to `Ok` when the stream has send capacity, or to `Err` when it is closed.
    pub(crate) fn poll_capacity(&self, stream: u32, task: &Waker) -> Poll<Result<(), ()>> {
        let mut state = self.state.borrow_mut();
        let has_capacity = match &mut state.location {
            Location::Local(connection) => connection.is_flushed(stream),
            Location::Remote(remote) => {
                let is_short = self
                    .account()
                    .is_some_and(|account| account.budget().has_many_stalled_streams());
                let bytes_max = if is_short { IN_FLIGHT_BYTES_MIN } else { IN_FLIGHT_BYTES_MAX };
                remote.streams.get(&stream).map(|mirror| mirror.in_flight < bytes_max)
            }
            Location::Closed => None,
        };

        match has_capacity {
            None => Poll::Ready(Err(())),
            Some(true) => Poll::Ready(Ok(())),
            Some(false) => {
                state.waiting.entry(stream).or_default().capacity = Some(task.clone());
                Poll::Pending
            }
        }
    }

    /// Resolves when the stream is closed.
    pub(crate) fn poll_closed(&self, stream: u32, task: &Waker) -> Poll<()> {
        self.poll_closed_with(stream, task, |wakers| &mut wakers.capacity)
    }

    /// Like [`poll_closed`](Self::poll_closed), for the task that reads the request.
    pub(super) fn poll_closed_as_reader(&self, stream: u32, task: &Waker) -> Poll<()> {
        self.poll_closed_with(stream, task, |wakers| &mut wakers.data)
    }

    fn poll_closed_with(
        &self,
        stream: u32,
        task: &Waker,
        slot: fn(&mut StreamWakers) -> &mut Option<Waker>,
    ) -> Poll<()> {
        let mut state = self.state.borrow_mut();
        let is_open = match &state.location {
            Location::Local(connection) => connection.is_open(stream),
            Location::Remote(remote) => remote.streams.contains_key(&stream),
            Location::Closed => false,
        };
        if !is_open {
            return Poll::Ready(());
        }

        *slot(state.waiting.entry(stream).or_default()) = Some(task.clone());
        Poll::Pending
    }

    /// Sends the only message of a call, and the status OK.
    pub(crate) fn send_unary(&self, stream: u32, message: Bytes) {
        self.run_or_send(
            stream,
            true,
            charge_unary(self.account(), message),
            |connection, message| send_unary(connection, stream, message),
            |message| ConnectionCommand::Message { stream, message },
        );
    }

    pub(crate) fn respond(&self, stream: u32, status: u16, fields: &[Field<'_>], end_stream: bool) {
        self.run_or_send(
            stream,
            end_stream,
            fields,
            |connection, fields| connection.send_headers(stream, status, fields, end_stream),
            |fields| ConnectionCommand::Respond {
                stream,
                status,
                fields: to_owned_fields(fields),
                is_over: end_stream,
            },
        );
    }

    pub(crate) fn send(&self, stream: u32, data: Bytes) {
        if let Location::Remote(remote) = &mut self.state.borrow_mut().location
            && let Some(mirror) = remote.streams.get_mut(&stream)
        {
            mirror.in_flight += data.len();
        }

        self.run_or_send(
            stream,
            false,
            data,
            |connection, data| connection.send(stream, data),
            |data| ConnectionCommand::Send { stream, data },
        );
    }

    pub(crate) fn finish(&self, stream: u32, trailers: &[Field<'_>]) {
        self.run_or_send(
            stream,
            true,
            trailers,
            |connection, trailers| connection.finish(stream, trailers),
            |trailers| ConnectionCommand::Finish { stream, trailers: to_owned_fields(trailers) },
        );
    }

    pub(crate) fn reset(&self, stream: u32, reason: Reason) {
        self.run_or_send(
            stream,
            true,
            reason,
            |connection, reason| reset(connection, stream, reason),
            |reason| ConnectionCommand::Reset { stream, reason },
        );
    }

    /// Cancels a stream whose response will not be completed.
    pub(crate) fn cancel_if_unfinished(&self, stream: u32) {
        let mut state = self.state.borrow_mut();
        // A task that is still reading the request must see that it is closed.
        if let Some(mut waiting) = state.waiting.remove(&stream) {
            waiting.wake(Wake::Reader);
        }
        state.carried_over.remove(&stream);
        drop(state);

        self.run_or_send(
            stream,
            true,
            (),
            |connection, ()| connection.cancel_if_unfinished(stream),
            |()| ConnectionCommand::GiveUp { stream },
        );
    }

    /// Starts a graceful shutdown of the connection.
    pub(crate) fn graceful_shutdown(&self, now: Time) {
        let mut state = self.state.borrow_mut();
        match &mut state.location {
            Location::Local(connection) => connection.graceful_shutdown(now),
            Location::Remote(remote) => remote.send_command(ConnectionCommand::Leave),
            Location::Closed => {}
        }
        state.wake_tasks();
    }

    /// Runs `act` on a local stream, or sends `command` to the thread of a remote stream. Either of
    /// them gets `argument`. `is_last` is true if the action ends the stream.
    fn run_or_send<T>(
        &self,
        stream: u32,
        is_last: bool,
        argument: T,
        act: impl FnOnce(&mut Connection, T),
        command: impl FnOnce(T) -> ConnectionCommand,
    ) {
        let mut state = self.state.borrow_mut();
        match &mut state.location {
            Location::Local(connection) => act(connection, argument),
            Location::Remote(remote) if remote.streams.contains_key(&stream) => {
                if is_last {
                    remote.streams.remove(&stream);
                }
                remote.send_command(command(argument));
            }
            Location::Remote(_) | Location::Closed => return,
        }
        state.wake_tasks();
    }
}

impl RemoteConnection {
    fn read_data(&mut self, stream: u32) -> Inbound {
        let Some(mirror) = self.streams.get_mut(&stream) else { return Inbound::Closed };
        match mirror.inbound.pop_front() {
            Some(data) => {
                // Bytes that were released ahead must not be reported a second time.
                let bytes = data.len().saturating_sub(mirror.released_ahead);
                mirror.released_ahead -= data.len() - bytes;
                if !mirror.is_read && bytes > 0 {
                    self.send_command(ConnectionCommand::Took { stream, bytes });
                }
                Inbound::Data(data)
            }
            None if mirror.is_read => Inbound::End,
            None => Inbound::Pending,
        }
    }
}
