//! Sends messages to the other members, over one connection to each. Raft repeats what is lost, so
//! a message is dropped if its member cannot be reached or its queue is full.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use norn_replica::NodeId;
use norn_replica::member::{Identity, PeerMessage};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use crate::error::ConnectionError;
use crate::tls::Tls;
use crate::wire::{self, Connection, Hello};

const QUEUED_MESSAGES_MAX: usize = 1024;
/// A link without a message for this long is closed, such as that to a member which was removed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Peers {
    identity: Identity,
    tls: Option<Tls>,
    retry_pause: Duration,
    links: HashMap<NodeId, (mpsc::Sender<PeerMessage>, AbortOnDropHandle<()>)>,
}

impl Peers {
    pub(super) fn new(identity: &Identity, tls: Option<Tls>, retry_pause: Duration) -> Peers {
        Peers { identity: identity.clone(), tls, retry_pause, links: HashMap::new() }
    }

    pub(super) fn send(&mut self, to: NodeId, address: &str, message: PeerMessage) {
        if self.links.get(&to).is_none_or(|(queue, _)| queue.is_closed()) {
            self.links.retain(|_, (queue, _)| !queue.is_closed());
            self.open_link(to, address);
        }

        let _ = self.links[&to].0.try_send(message);
    }

    fn open_link(&mut self, to: NodeId, address: &str) {
        let (sender, queue) = mpsc::channel(QUEUED_MESSAGES_MAX);
        let link = Link {
            identity: self.identity.clone(),
            to,
            address: address.to_owned(),
            tls: self.tls.clone(),
            queue,
            messages: Vec::new(),
        };

        let task = tokio::spawn(link.run(self.retry_pause).in_current_span());
        self.links.insert(to, (sender, AbortOnDropHandle::new(task)));
    }
}

struct Link {
    identity: Identity,
    to: NodeId,
    address: String,
    tls: Option<Tls>,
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
                    if last_error.take().is_some() {
                        tracing::info!(peer = self.address, "reached a member again");
                    }
                    if let Err(error) = self.send_messages(connection).await {
                        tracing::debug!(peer = self.address, %error, "a connection has ended");
                    }
                }
                Err(error) => {
                    // A member that is down or starting fails in several ways, which say the same.
                    let kind = Some(error.is_permanent());
                    if kind != last_error {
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
            let encoded = self.messages.drain(..).map(|message| wire::encode(&message));
            wire::send_all(&mut connection, encoded).await?;

            tokio::select! {
                has_messages = self.wait_for_messages() => if !has_messages {
                    return Ok(());
                },
                // The other side sends nothing, so this is the end. Without noticing it now, the
                // next message would be lost, which may be a vote.
                _ = connection.next() => return Err(ConnectionError::Closed),
            }
        }
    }
}
