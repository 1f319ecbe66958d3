//! Accepts connections, and passes what they send to the event loop. Any fault closes only the
//! connection that has it.

mod clients;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use norn_replica::member::{Identity, LARGE_BYTES, Peer, PeerMessage, Status};
use rustix::process::{Resource, getrlimit};
use rustls::pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::Instrument as _;

use crate::budget::Budget;
use crate::config::{Config, split_address};
use crate::error::ConnectionError;
use crate::input::Input;
use crate::tls::Tls;
use crate::wire::{self, Connection, FRAME_BYTES_MAX, Hello, Surroundings, Welcome, frames};

/// Clients beyond this are turned away, and go to another member.
const CLIENTS_MAX: usize = 10_000;
/// Connections beside those of clients: those of members, and those that are greeted or refused.
const OTHER_CONNECTIONS_MAX: usize = 128;
/// Open files that are left for the log, the snapshots, the links to members, and the program.
const RESERVED_FILES: usize = 192;
/// The most of those that clients have which are turned away, and get time to read why.
const LINGERING_CLIENTS_MAX: usize = 32;
/// With the members, this many addresses fit into a greeting.
const GREETED_PEERS_MAX: usize = 15;
/// Bytes of the members' large messages. Clients have a budget of their own, so they cannot use it.
const MEMBER_BYTES_MAX: usize = 64 << 20;
/// The pause after a failed `accept`, such as when the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// A cause that repeats is logged once in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Listener {
    identity: Identity,
    request_timeout: Duration,
    peers: Vec<String>,
    tls: Option<Tls>,
    inputs: mpsc::Sender<Input>,
    status: watch::Receiver<Status>,
    clients_max: usize,
    clients: Semaphore,
    lingering_clients: Semaphore,
    member_bytes: Arc<Semaphore>,
    pub(super) budget: Budget,
    /// Set whenever bytes of a large message move between this member and another.
    pub(super) has_moved: Arc<AtomicBool>,
    /// When the event loop has last had a tick. While it hangs, clients must not wait for it.
    ticked_at: Mutex<Instant>,
    last_warning: Mutex<Option<(String, Instant)>>,
}

impl Listener {
    pub(super) fn new(
        identity: Identity,
        request_timeout: Duration,
        config: &Config,
        inputs: mpsc::Sender<Input>,
        status: watch::Receiver<Status>,
    ) -> Listener {
        let clients_max = clients_max(getrlimit(Resource::Nofile).current);

        Listener {
            identity,
            request_timeout,
            peers: config.peers.iter().take(GREETED_PEERS_MAX).cloned().collect(),
            tls: config.tls.clone(),
            inputs,
            status,
            clients_max,
            clients: Semaphore::new(clients_max),
            lingering_clients: Semaphore::new(LINGERING_CLIENTS_MAX),
            member_bytes: Arc::new(Semaphore::new(MEMBER_BYTES_MAX)),
            budget: Budget::default(),
            has_moved: Arc::default(),
            ticked_at: Mutex::new(Instant::now()),
            last_warning: Mutex::default(),
        }
    }

    pub(super) fn client_count(&self) -> usize {
        self.clients_max - self.clients.available_permits()
    }

    pub(super) fn on_tick(&self) {
        *self.ticked_at.lock().expect("no holder of this lock panics") = Instant::now();
    }

    pub(super) async fn run(self: Arc<Self>, socket: TcpListener) {
        let mut connections = JoinSet::new();

        loop {
            // Further connections wait in the kernel, where they take no descriptor.
            while connections.try_join_next().is_some() {}
            if connections.len() >= self.clients_max + OTHER_CONNECTIONS_MAX {
                connections.join_next().await;
            }

            let (stream, remote) = match socket.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            let listener = self.clone();
            let serve = async move {
                match listener.serve(stream).await {
                    Err(error) if error.is_permanent() && listener.is_news(&error) => {
                        tracing::warn!(%remote, %error, "closed a connection");
                    }
                    Err(error) => tracing::debug!(%remote, %error, "a connection has ended"),
                    Ok(()) => {}
                }
            };
            connections.spawn(serve.in_current_span());
        }
    }

    /// Whether a cause differs from the last one that was logged, or that is long ago.
    fn is_news(&self, cause: &impl ToString) -> bool {
        let cause = cause.to_string();
        let mut last = self.last_warning.lock().expect("no holder of this lock panics");

        let is_repeated =
            |(own, at): &(String, Instant)| *own == cause && at.elapsed() < WARNING_INTERVAL;
        if last.as_ref().is_some_and(is_repeated) {
            return false;
        }

        *last = Some((cause, Instant::now()));
        true
    }

    async fn serve(&self, stream: TcpStream) -> Result<(), ConnectionError> {
        let welcome = self.welcome();
        let (connection, hello) = wire::accept(stream, self.tls.as_ref(), &welcome).await?;

        match hello {
            Hello::Client => self.serve_client(connection, welcome.silence_max()).await,
            Hello::EarlierMember { from, .. } => Err(ConnectionError::EarlierRelease(from.address)),
            Hello::Member { from, .. }
                if !self.may_be_member(&connection.certificates, &from.address) =>
            {
                Err(ConnectionError::NoMemberCertificate(from.address))
            }
            Hello::Member { group, from, .. } if group != welcome.group => {
                self.pass_on(Input::OtherGroup(from.address)).await?;
                Err(ConnectionError::OtherGroup)
            }
            Hello::Member { to, .. } if to != welcome.member => Err(ConnectionError::OtherMember),
            Hello::Member { from, .. } => self.serve_member(connection, from).await,
        }
    }

    /// Whether the holder of these certificates could run a member at `address`.
    fn may_be_member(&self, certificates: &[CertificateDer], address: &str) -> bool {
        let host = split_address(address).map_or("", |(host, _)| host);

        self.tls.as_ref().is_none_or(|tls| tls.is_valid_for_server(certificates, host))
    }

    fn welcome(&self) -> Welcome {
        let status = self.status.borrow();

        Welcome {
            group: self.identity.group.id,
            member: self.identity.member.id,
            addresses: status.members.iter().map(|member| member.address.clone()).collect(),
            request_timeout: self.request_timeout,
            surroundings: Surroundings {
                peers: self.peers.clone(),
                has_leader: status.leader.is_some(),
            },
        }
    }

    async fn serve_member(
        &self,
        mut connection: Connection,
        from: Peer,
    ) -> Result<(), ConnectionError> {
        loop {
            let len = connection.reader.length(FRAME_BYTES_MAX).await?;
            let is_large = len >= LARGE_BYTES;

            let mut permit = None;
            if is_large {
                permit = self.member_bytes.clone().acquire_many_owned(len as u32).await.ok();
            }

            let on_progress = || _ = self.has_moved.fetch_or(is_large, Ordering::Relaxed);
            let body = Bytes::from(connection.reader.read(len, on_progress).await?);
            let content = body.slice_ref(frames::verify(&body)?);

            // A later release may send messages that this one does not know.
            let Some(message) = PeerMessage::decode(&content) else { continue };
            self.pass_on(Input::Message(Box::new((from.clone(), message)), permit)).await?;
        }
    }

    async fn pass_on(&self, input: Input) -> Result<(), ConnectionError> {
        self.inputs.send(input).await.map_err(|_| ConnectionError::Closed)
    }
}

/// The number of clients that leaves the member its files. `None` is no limit.
fn clients_max(open_files: Option<u64>) -> usize {
    let files = open_files.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    let left = files.saturating_sub(OTHER_CONNECTIONS_MAX + RESERVED_FILES);

    left.max(files / 8).min(CLIENTS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_limited_by_the_open_files() {
        assert_eq!([Some(256), Some(1024), None].map(clients_max), [32, 704, CLIENTS_MAX]);
    }
}
