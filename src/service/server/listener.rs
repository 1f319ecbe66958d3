//! Accepts connections, and passes what they send to the event loop. Any fault closes only the
//! connection that has it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use norn_replica::Service;
use norn_replica::member::{Identity, Member, Peer, Refusal, Reply, Request, Response, Status};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tracing::Instrument as _;

use crate::error::ConnectionError;
use crate::input::{Input, Responder, Ticket};
use crate::tls::Tls;
use crate::wire::{self, Connection, Hello, Welcome};

/// Clients beyond this are turned away, and go to another member.
const CLIENTS_MAX: usize = 10_000;
/// Connections beyond this are closed at once. The rest is for members and for handshakes.
const CONNECTIONS_MAX: usize = CLIENTS_MAX + 1_000;
/// Requests of one connection without a response. Beyond them, it is not read.
const REQUESTS_PER_CONNECTION_MAX: usize = 1024;
/// Bytes of all clients' requests and responses, and separately of the members' messages.
const BUFFERED_BYTES_MAX: usize = 256 << 20;
/// A client that does not read its responses for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed `accept`, such as when the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Listener {
    identity: Identity,
    request_timeout: Duration,
    tls: Option<Tls>,
    inputs: mpsc::Sender<Input>,
    status: watch::Receiver<Status>,
    clients: Semaphore,
    client_bytes: Arc<Semaphore>,
    member_bytes: Arc<Semaphore>,
}

impl Listener {
    pub(super) fn new<S: Service>(
        member: &Member<S, Responder>,
        tls: Option<Tls>,
        inputs: &mpsc::Sender<Input>,
        status: &watch::Sender<Status>,
    ) -> Listener {
        Listener {
            identity: member.identity().clone(),
            request_timeout: member.request_timeout(),
            tls,
            inputs: inputs.clone(),
            status: status.subscribe(),
            clients: Semaphore::new(CLIENTS_MAX),
            client_bytes: Arc::new(Semaphore::new(BUFFERED_BYTES_MAX)),
            member_bytes: Arc::new(Semaphore::new(BUFFERED_BYTES_MAX)),
        }
    }

    pub(super) async fn run(self: Arc<Self>, socket: TcpListener) {
        let mut connections = JoinSet::new();

        loop {
            let accepted = socket.accept().await;
            while connections.try_join_next().is_some() {}

            match accepted {
                Ok((_, remote)) if connections.len() >= CONNECTIONS_MAX => {
                    tracing::warn!(%remote, limit = CONNECTIONS_MAX, "too many connections");
                }
                Ok((stream, remote)) => {
                    let listener = self.clone();
                    let serve = async move {
                        match listener.serve(stream).await {
                            Err(error) if error.is_permanent() => {
                                tracing::warn!(%remote, %error, "closed a connection");
                            }
                            Err(error) => {
                                tracing::debug!(%remote, %error, "a connection has ended");
                            }
                            Ok(()) => {}
                        }
                    };
                    connections.spawn(serve.in_current_span());
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve(&self, stream: TcpStream) -> Result<(), ConnectionError> {
        let welcome = self.welcome();
        let (connection, hello) = wire::accept(stream, self.tls.as_ref(), &welcome).await?;

        match hello {
            Hello::Client => self.serve_client(connection).await,
            Hello::Member { group, from, .. } if group != welcome.group => {
                self.pass_on(Input::OtherGroup(from.address)).await?;
                Err(ConnectionError::OtherGroup)
            }
            Hello::Member { to, .. } if to != welcome.member => Err(ConnectionError::OtherMember),
            Hello::Member { from, .. } => self.serve_member(connection, Arc::new(from)).await,
        }
    }

    fn welcome(&self) -> Welcome {
        let status = self.status.borrow();

        Welcome {
            group: self.identity.group.id,
            member: self.identity.member.id,
            addresses: status.members.iter().map(|member| member.address.clone()).collect(),
            request_timeout: self.request_timeout,
        }
    }

    async fn serve_member(
        &self,
        mut connection: Connection,
        from: Arc<Peer>,
    ) -> Result<(), ConnectionError> {
        loop {
            let (message, len) = wire::receive(&mut connection).await?;
            let bytes = acquire(&self.member_bytes, len).await;

            self.pass_on(Input::Message(from.clone(), message, bytes)).await?;
        }
    }

    async fn serve_client(&self, connection: Connection) -> Result<(), ConnectionError> {
        let Ok(_client) = self.clients.try_acquire() else {
            tracing::warn!(limit = CLIENTS_MAX, "too many clients");
            return Ok(());
        };

        let (mut sink, mut frames) = connection.split();
        let (responses, mut queue) = mpsc::unbounded_channel();
        let slots = Arc::new(Semaphore::new(REQUESTS_PER_CONNECTION_MAX));

        let read_requests = async {
            loop {
                let slot = acquire(&slots, 1).await;
                let ((number, request), len) = wire::receive::<(u64, Request)>(&mut frames).await?;

                let bytes = acquire(&self.client_bytes, len).await;
                let ticket = Ticket { number, _slot: slot, bytes };

                let responder = Responder::Remote { responses: responses.clone(), ticket };
                self.pass_on(Input::Request(request, responder)).await?;
            }
        };

        let write_responses = async {
            let mut batch: Vec<(Ticket, Response)> = Vec::new();

            loop {
                queue.recv_many(&mut batch, REQUESTS_PER_CONNECTION_MAX).await;

                let encoded =
                    batch.drain(..).map(|(ticket, body)| wire::encode(&(ticket.number, body)));
                let sent = tokio::time::timeout(WRITE_TIMEOUT, wire::send_all(&mut sink, encoded));
                sent.await.map_err(|_| ConnectionError::Silent)??;
            }
        };

        tokio::select! {
            result = read_requests => result,
            result = write_responses => result,
        }
    }

    async fn pass_on(&self, input: Input) -> Result<(), ConnectionError> {
        self.inputs.send(input).await.map_err(|_| ConnectionError::Closed)
    }

    /// A result that does not fit into the buffers is dropped. The client then asks again.
    pub(super) fn respond(&self, responder: Responder, mut response: Response) {
        let (responses, mut ticket) = match responder {
            Responder::Local(sender) => return drop(sender.send(response)),
            Responder::Remote { responses, ticket } => (responses, ticket),
        };

        if let Ok(Reply::Value(value)) = &response.result
            && let Some(missing) = value.len().checked_sub(ticket.bytes.num_permits())
        {
            match self.client_bytes.clone().try_acquire_many_owned(missing as u32) {
                Ok(more) => ticket.bytes.merge(more),
                Err(_) => response.result = Err(Refusal::Busy),
            }
        }

        let _ = responses.send((ticket, response));
    }
}

async fn acquire(semaphore: &Arc<Semaphore>, count: usize) -> OwnedSemaphorePermit {
    let permits = semaphore.clone().acquire_many_owned(count as u32);

    permits.await.expect("no semaphore is ever closed")
}
