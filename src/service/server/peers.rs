//! Sends messages to the other members. Each gets two connections, so that heartbeats and votes
//! never wait behind entries. Raft repeats what is lost, so a message is dropped if its member
//! cannot be reached or its queue is full.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use norn_replica::NodeId;
use norn_replica::member::{Identity, LARGE_BYTES, PeerMessage};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use crate::error::ConnectionError;
use crate::tls::Tls;
use crate::wire::{self, Connection, Hello, frames};

const QUEUED_MESSAGES_MAX: usize = 1024;
/// A link without a message for this long is closed, such as that to a member which was removed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Peers {
    identity: Identity,
    tls: Option<Tls>,
    retry_pause: Duration,
    has_moved: Arc<AtomicBool>,
    /// By member, and by whether the link is for bulk messages.
    links: HashMap<(NodeId, bool), (mpsc::Sender<PeerMessage>, AbortOnDropHandle<()>)>,
}

impl Peers {
    pub(super) fn new(
        identity: &Identity,
        tls: Option<Tls>,
        retry_pause: Duration,
        has_moved: Arc<AtomicBool>,
    ) -> Peers {
        Peers { identity: identity.clone(), tls, retry_pause, has_moved, links: HashMap::new() }
    }

    pub(super) fn send(&mut self, to: NodeId, address: &str, message: PeerMessage) {
        self.send_on((to, message.is_bulk()), address, message);
    }

    /// Keeps both links to a member open. An election must not depend on new connections, which
    /// may have to wait behind those of many clients.
    pub(super) fn keep_open(&mut self, to: NodeId, address: &str) {
        for is_bulk in [false, true] {
            self.send_on((to, is_bulk), address, PeerMessage::Probe);
        }
    }

    fn send_on(&mut self, key: (NodeId, bool), address: &str, message: PeerMessage) {
        if self.links.get(&key).is_none_or(|(queue, _)| queue.is_closed()) {
            self.links.retain(|_, (queue, _)| !queue.is_closed());
            self.open_link(key, address);
        }

        let _ = self.links[&key].0.try_send(message);
    }

    fn open_link(&mut self, key @ (to, is_bulk): (NodeId, bool), address: &str) {
        let (sender, queue) = mpsc::channel(QUEUED_MESSAGES_MAX);
        let link = Link {
            identity: self.identity.clone(),
            to,
            is_logged: !is_bulk,
            address: address.to_owned(),
            tls: self.tls.clone(),
            has_moved: self.has_moved.clone(),
            queue,
            messages: Vec::new(),
        };

        let task = tokio::spawn(link.run(self.retry_pause).in_current_span());
        self.links.insert(key, (sender, AbortOnDropHandle::new(task)));
    }
}

struct Link {
    identity: Identity,
    to: NodeId,
    /// Both links to a member fail together, so only one says so.
    is_logged: bool,
    address: String,
    tls: Option<Tls>,
    has_moved: Arc<AtomicBool>,
    queue: mpsc::Receiver<PeerMessage>,
    /// Messages that were taken from the queue, and are not sent yet.
    messages: Vec<PeerMessage>,
}

impl Link {
    async fn run(mut self, retry_pause: Duration) {
        let mut last_error = None;

        while self.wait_for_messages().await {
            match self.connect().await {
                Ok(connection) => {
                    if last_error.take().is_some() && self.is_logged {
                        tracing::info!(peer = self.address, "reached a member again");
                    }
                    if let Err(error) = self.send_messages(connection).await {
                        tracing::debug!(peer = self.address, %error, "a connection has ended");
                    }
                }
                Err(error) => {
                    // A member that is down or starting fails in several ways, which say the same.
                    let kind = Some(error.is_permanent());
                    if kind != last_error && self.is_logged {
                        tracing::warn!(peer = self.address, %error, "cannot reach a member");
                    }
                    last_error = kind;

                    while self.queue.try_recv().is_ok() {}
                    tokio::time::sleep(retry_pause).await;
                }
            }
            self.messages.clear();
        }
    }

    /// False if the link is idle.
    async fn wait_for_messages(&mut self) -> bool {
        let received = self.queue.recv_many(&mut self.messages, QUEUED_MESSAGES_MAX);

        matches!(tokio::time::timeout(IDLE_TIMEOUT, received).await, Ok(1..))
    }

    async fn connect(&self) -> Result<Connection, ConnectionError> {
        let Identity { member, group } = &self.identity;
        let hello = Hello::Member { group: group.id, from: member.clone(), to: self.to };

        let (connection, welcome) = wire::connect(&self.address, self.tls.as_ref(), &hello).await?;

        if welcome.group != group.id {
            Err(ConnectionError::OtherGroup)
        } else if welcome.member != self.to {
            Err(ConnectionError::OtherMember)
        } else {
            Ok(connection)
        }
    }

    async fn send_messages(&mut self, mut connection: Connection) -> Result<(), ConnectionError> {
        loop {
            self.messages.dedup_by(|message, earlier| message.repeats(earlier));

            let encoded = self.messages.drain(..).map(|message| {
                frames::encode_with(message.encoded_len(), |frame| message.encode(frame))
            });
            let on_progress =
                |len| _ = self.has_moved.fetch_or(len >= LARGE_BYTES, Ordering::Relaxed);
            connection.writer.send_all(encoded, on_progress).await?;

            tokio::select! {
                has_messages = self.wait_for_messages() => if !has_messages {
                    return Ok(());
                },
                // The other side sends nothing, so this is the end. Without noticing it now, the
                // next message would be lost, which may be a vote.
                _ = connection.reader.length(0) => return Err(ConnectionError::Closed),
            }
        }
    }
}
