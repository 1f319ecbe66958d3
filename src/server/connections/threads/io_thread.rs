//! An I/O thread: reads and writes connections whose requests the node thread serves.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Waker;

use bytes::Bytes;
use norn_grpc::{Backpressure, Connection, Inbound, RequestHead, StreamEvent};
use norn_knobs::Knob;
use norn_node::Error;

use super::reads::{LocalReads, ReadResponder, ReceivedCall};
use super::shared_node::SharedNode;
use crate::admission::account::Account;
use crate::admission::budget::Use;
use crate::connections::http2_driver::{ConnectionOwner, DriveOutcome, drive};
use crate::connections::http2_link::{self, charge_unary, execute_command, send_unary};
use crate::connections::http2_stream::{header_fields, status_headers};
use crate::connections::mailbox::{BatchSender, Mailbox};
use crate::connections::messages::{
    ConnectionCommand, ConnectionEvent, ConnectionId, MigratingConnection,
};
use crate::connections::tls::MaybeTlsStream;
use crate::platform::runtime::task;
use crate::platform::runtime::time::Instant;

/// Response bytes after which the node thread is notified of free capacity. That thread may always
/// send this much without a notification.
const NOTIFY_AFTER_BYTES: Knob<usize> = Knob::new(http2_link::IN_FLIGHT_BYTES_MIN, 16..=500);
/// Request body bytes per stream that may be in flight to the node thread. Flow control holds back
/// the rest.
const BODY_IN_FLIGHT_BYTES_MAX: Knob<usize> = Knob::new(256 << 10, 16..=500);
/// The limit under backpressure, which lets one frame of any size be in flight.
const THROTTLED_BODY_BYTES_MAX: usize = 1;

/// The accounts of connections that are migrating to an I/O thread.
#[derive(Clone, Default)]
pub(super) struct ArrivingAccounts(Arc<Mutex<BTreeMap<ConnectionId, Arc<Account>>>>);

impl ArrivingAccounts {
    pub(super) fn insert(&self, id: ConnectionId, account: Arc<Account>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(id, account);
    }

    fn take(&self, id: ConnectionId) -> Option<Arc<Account>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&id)
    }
}

/// Executes the node thread's commands until that thread ends, which closes all connections. `node`
/// allows serving reads on this thread.
pub(super) async fn run_io_thread(
    commands: Arc<Mailbox<(ConnectionId, ConnectionCommand)>>,
    events: Arc<Mailbox<(ConnectionId, ConnectionEvent)>>,
    node: Option<Arc<SharedNode>>,
    accounts: ArrivingAccounts,
) {
    let sender = Rc::new(BatchSender::new(events));
    let delivery = Rc::clone(&sender);
    task::spawn_local(async move { delivery.run().await });

    let reads = node.map(|node| LocalReads::new(node, Rc::clone(&sender)));
    let connections: Rc<RefCell<BTreeMap<ConnectionId, Rc<HostedConnection>>>> = Rc::default();
    let mut batch = Vec::new();
    while commands.recv_batch(&mut batch).await {
        for (id, command) in batch.drain(..) {
            match command {
                ConnectionCommand::Host(moved) => {
                    let MigratingConnection { connection, mut wire, began } = *moved;
                    let hosted = HostedConnection::new(
                        id,
                        &wire,
                        accounts.take(id),
                        connection,
                        began,
                        Rc::clone(&sender),
                        reads.clone(),
                    );

                    // The next command may be for one of the connection's streams.
                    hosted.adopt_open_streams();
                    connections.borrow_mut().insert(id, Rc::clone(&hosted));
                    let connections = Rc::clone(&connections);
                    task::spawn_local(async move {
                        // If the socket cannot be registered with this thread's reactor, its
                        // previous thread keeps delivering its readiness events.
                        let _ = wire.register_here();
                        let outcome =
                            drive(&*hosted, &mut wire, began, hosted.account.as_ref()).await;
                        connections.borrow_mut().remove(&id);
                        hosted.finish(outcome, wire);
                    });
                }
                ConnectionCommand::Reads { round, allowed } => {
                    if let Some(reads) = &reads {
                        reads.handle_barrier_result(round, allowed);
                    }
                }
                command => {
                    let hosted = connections.borrow().get(&id).cloned();
                    if let Some(hosted) = hosted {
                        hosted.execute(command);
                    }
                }
            }
        }
    }
}

/// A connection whose requests another thread serves.
struct HostedConnection {
    /// A weak reference to this value, for calls that are served here.
    weak_self: Weak<HostedConnection>,
    id: ConnectionId,
    sender: Rc<BatchSender<(ConnectionId, ConnectionEvent)>>,
    began: Instant,
    connection: RefCell<Connection>,
    writer: Cell<Option<Waker>>,
    /// Bytes of each request body that the node thread has not consumed. Negative if it has
    /// reserved memory for more.
    body_in_flight: RefCell<BTreeMap<u32, isize>>,
    /// Bytes of each response sent since the last capacity notification.
    unreported: RefCell<BTreeMap<u32, usize>>,
    is_recalled: Cell<bool>,
    remote: Option<SocketAddr>,
    certificate: Option<Arc<str>>,
    account: Option<Arc<Account>>,
    reads: Option<Rc<LocalReads>>,
    /// Number of calls being served here. The connection only migrates when there are none.
    local_calls: Cell<usize>,
}

impl ReadResponder for HostedConnection {
    fn remote_address(&self) -> Option<SocketAddr> {
        self.remote
    }

    fn certificate(&self) -> Option<Arc<str>> {
        self.certificate.clone()
    }

    fn id(&self) -> ConnectionId {
        self.id
    }

    fn account(&self) -> Option<&Arc<Account>> {
        self.account.as_ref()
    }

    fn respond(&self, stream: u32, message: Result<Bytes, Error>) {
        self.with(|connection| match message {
            Ok(message) => {
                send_unary(connection, stream, charge_unary(self.account.as_ref(), message));
            }
            Err(error) => {
                let headers = status_headers(&error.into());
                connection.send_headers(stream, 200, &header_fields(&headers), true);
            }
        });
        self.finish_local_call();
    }

    fn forward(&self, stream: u32, head: Arc<RequestHead>, data: Bytes) {
        self.emit(ConnectionEvent::Request { stream, head, data, is_read: true });
        self.finish_local_call();
    }
}

impl HostedConnection {
    fn new(
        id: ConnectionId,
        wire: &MaybeTlsStream,
        account: Option<Arc<Account>>,
        connection: Connection,
        began: Instant,
        sender: Rc<BatchSender<(ConnectionId, ConnectionEvent)>>,
        reads: Option<Rc<LocalReads>>,
    ) -> Rc<HostedConnection> {
        Rc::new_cyclic(|itself| HostedConnection {
            weak_self: Weak::clone(itself),
            reads,
            local_calls: Cell::new(0),
            id,
            sender,
            began,
            connection: RefCell::new(connection),
            writer: Cell::default(),
            body_in_flight: RefCell::default(),
            unreported: RefCell::default(),
            is_recalled: Cell::new(false),
            remote: wire.remote_address(),
            certificate: wire.peer_common_name(),
            account,
        })
    }

    /// Serves a call on this thread if possible, or returns it.
    fn try_serve_locally(
        &self,
        stream: u32,
        head: Arc<RequestHead>,
        data: Bytes,
    ) -> Option<(Arc<RequestHead>, Bytes)> {
        let (Some(hosted), Some(reads)) = (self.weak_self.upgrade(), &self.reads) else {
            return Some((head, data));
        };
        if self.is_recalled.get() {
            return Some((head, data));
        }

        self.local_calls.set(self.local_calls.get() + 1);
        let ReceivedCall { head, data, .. } =
            reads.try_accept(ReceivedCall { from: hosted, stream, head, data })?;

        // The call was not accepted, so it does not count.
        self.local_calls.set(self.local_calls.get() - 1);
        Some((head, data))
    }

    fn finish_local_call(&self) {
        self.local_calls.set(self.local_calls.get() - 1);
        if self.should_migrate() {
            self.wake_writer();
        }
    }

    /// Wakes the task that drives the connection, unless it is running or already woken.
    fn wake_writer(&self) {
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }

    /// Reports to the node thread that the connection has closed, or hands it back.
    fn finish(self: Rc<HostedConnection>, outcome: DriveOutcome, wire: MaybeTlsStream) {
        let id = self.id;
        let sender = Rc::clone(&self.sender);
        let event = match (outcome, Rc::into_inner(self)) {
            (DriveOutcome::Migrating, Some(hosted)) => {
                let connection = hosted.connection.into_inner();
                let migrating = MigratingConnection { connection, wire, began: hosted.began };
                ConnectionEvent::Returned(Box::new(migrating))
            }
            _ => ConnectionEvent::Closed,
        };
        sender.send((id, event));
    }

    fn remove_stream(&self, stream: u32) {
        self.body_in_flight.borrow_mut().remove(&stream);
        self.unreported.borrow_mut().remove(&stream);
    }

    fn emit(&self, mut event: ConnectionEvent) {
        // The connection no longer counts this data, and the node thread may not read it soon.
        if let ConnectionEvent::Request { data, is_read: false, .. }
        | ConnectionEvent::Data { data, .. } = &mut event
            && let Some(account) = &self.account
        {
            *data = account.charge_buffer(Use::Unread, std::mem::take(data));
        }
        self.sender.send((self.id, event));
    }

    /// Forwards the bodies of streams that were already open when the connection arrived.
    fn adopt_open_streams(&self) {
        let mut connection = self.connection.borrow_mut();
        let streams: Vec<u32> = connection.open_streams().collect();
        for stream in streams {
            self.body_in_flight.borrow_mut().insert(stream, 0);
            self.forward_body(&mut connection, stream);
        }
    }

    /// Forwards a request body, as far as the node thread has consumed what came before.
    fn forward_body(&self, connection: &mut Connection, stream: u32) {
        let mut by_stream = self.body_in_flight.borrow_mut();
        let Some(in_flight) = by_stream.get_mut(&stream) else { return };

        let bytes_max = match connection.backpressure() {
            Backpressure::Off => BODY_IN_FLIGHT_BYTES_MAX.get(),
            _ => THROTTLED_BODY_BYTES_MAX,
        };

        while *in_flight < bytes_max as isize {
            let (data, is_read) = match connection.read_data(stream) {
                Inbound::Data(data) => (data, false),
                Inbound::End => (Bytes::new(), true),
                Inbound::Pending => return,
                Inbound::Closed => {
                    by_stream.remove(&stream);
                    return;
                }
            };

            *in_flight += data.len() as isize;
            self.emit(ConnectionEvent::Data { stream, data, is_read });
            if is_read {
                by_stream.remove(&stream);
                return;
            }
        }
    }

    fn execute(&self, command: ConnectionCommand) {
        if let ConnectionCommand::Return = command {
            self.is_recalled.set(true);
            // The task that drives the connection must notice the recall.
            self.wake_writer();
            return;
        }

        self.with(|connection| {
            if let Some(stream) = command.ended_stream() {
                self.remove_stream(stream);
            }
            match command {
                ConnectionCommand::Took { stream, bytes } => {
                    if let Some(in_flight) = self.body_in_flight.borrow_mut().get_mut(&stream) {
                        *in_flight -= bytes as isize;
                        // Memory that is reserved beyond the forwarded bytes lets the client send
                        // more.
                        let ahead = (-*in_flight).clamp(0, bytes as isize);
                        connection.release_ahead(stream, ahead as usize);
                    }
                    self.forward_body(connection, stream);
                }
                // The stream closed while this command was in flight.
                ConnectionCommand::Send { stream, .. } if !connection.is_open(stream) => {}
                ConnectionCommand::Send { stream, data } => {
                    let mut unreported = self.unreported.borrow_mut();
                    let bytes = unreported.entry(stream).or_default();
                    *bytes += data.len();
                    connection.send(stream, data);
                    // If the stream has no capacity now, a later stream event reports when it has.
                    if *bytes >= NOTIFY_AFTER_BYTES.get()
                        && connection.has_send_capacity(stream) == Some(true)
                    {
                        *bytes = 0;
                        self.emit(ConnectionEvent::Writable { stream });
                    }
                }
                command => execute_command(connection, command, self.began.elapsed()),
            }
        });
    }
}

impl ConnectionOwner for HostedConnection {
    fn with<R>(&self, change: impl FnOnce(&mut Connection) -> R) -> R {
        let mut connection = self.connection.borrow_mut();
        let result = change(&mut connection);

        let changes: Vec<StreamEvent> = connection.drain_events().collect();
        for change in changes {
            match change {
                StreamEvent::Readable(stream) => self.forward_body(&mut connection, stream),
                StreamEvent::Writable(stream) => {
                    self.unreported.borrow_mut().remove(&stream);
                    self.emit(ConnectionEvent::Writable { stream });
                }
                StreamEvent::Reset(stream) => {
                    self.remove_stream(stream);
                    self.emit(ConnectionEvent::Cancelled { stream });
                }
            }
        }

        if !connection.output().is_empty() {
            self.wake_writer();
        }
        result
    }

    fn set_writer(&self, writer: Option<Waker>) {
        self.writer.set(writer);
    }

    fn should_migrate(&self) -> bool {
        self.is_recalled.get() && self.local_calls.get() == 0
    }

    fn dispatch_requests(&self) -> bool {
        let mut connection = self.connection.borrow_mut();
        let mut has_any = false;
        while let Some((stream, head)) = connection.next_request() {
            has_any = true;
            // Most requests have arrived completely.
            let (data, next) = match connection.read_data(stream) {
                Inbound::Data(data) => (data, connection.read_data(stream)),
                other => (Bytes::new(), other),
            };
            let is_read = next == Inbound::End;
            let (head, data) = if is_read {
                let Some(declined) = self.try_serve_locally(stream, head, data) else { continue };
                declined
            } else {
                (head, data)
            };

            let len = data.len() as isize;
            self.emit(ConnectionEvent::Request { stream, head, data, is_read });
            if is_read {
                continue;
            }

            self.body_in_flight.borrow_mut().insert(stream, len);
            if let Inbound::Data(data) = next {
                *self.body_in_flight.borrow_mut().entry(stream).or_default() += data.len() as isize;
                self.emit(ConnectionEvent::Data { stream, data, is_read: false });
                self.forward_body(&mut connection, stream);
            }
        }
        has_any
    }
}
