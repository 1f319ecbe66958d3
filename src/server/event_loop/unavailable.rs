//! Sends clients to other members while this one cannot apply entries.
//!
//! A stall may end at any moment, so only calls and streams are rejected during one. A full disk is
//! a lasting condition, and a gRPC channel keeps using a connection for as long as it is open, so
//! the connections are closed too.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use norn_node::{Error, Method, Node, NodeInput, Reader, Time};

use super::Core;
use super::outputs::TurnOutputs;
use crate::platform::runtime::sync::watch;
use crate::platform::runtime::time;

/// A client that returns within this time after its watch was ended has found no other member.
/// Official clients back off for at most 400 ms.
const RETRY_GAP_MS: u64 = 1_000;
/// Number of election timeouts for which a client may retry a watch that requires a leader on a
/// member whose disk is full. The watch then ends for good, as it does on a member without a
/// leader. After a stall the watch resumes, as with etcd.
const RETRY_FOR_TIMEOUTS: u64 = 3;

#[derive(Default)]
pub(super) struct Unavailability {
    /// Whether the node could not apply entries at the end of the last turn.
    is_active: Cell<bool>,
    /// Whether the node cannot apply entries for lack of disk space, and other voters exist.
    closes_channels: watch::Sender<bool>,
    /// The connections whose streams that require a leader were ended recently.
    ended: RefCell<BTreeMap<Option<SocketAddr>, EndedStreams>>,
}

/// When the first and the last of a connection's streams were ended.
struct EndedStreams {
    first: Time,
    last: Time,
}

impl Core {
    /// Whether a call is refused at the HTTP/2 level. Clients retry a read after `Unavailable`, but
    /// a write only if its stream was refused.
    pub(super) fn must_redirect(&self, method: Method) -> bool {
        use Method::{
            DeleteRange, LeaseGrant, LeaseRevoke, MemberAdd, MemberRemove, MemberUpdate, Put, Txn,
        };
        self.unavailability.is_active.get()
            && (matches!(method, Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke)
                || matches!(method, MemberAdd | MemberRemove | MemberUpdate))
    }

    pub(crate) fn closes_channels(&self) -> bool {
        *self.unavailability.closes_channels.borrow()
    }

    /// Completes when the connection from `remote` is to be closed. A client that keeps retrying a
    /// watch is first told that there is no leader.
    pub(crate) async fn wait_until_channel_closes(&self, remote: Option<SocketAddr>) {
        let Unavailability { closes_channels, ended, .. } = &self.unavailability;
        let mut changes = closes_channels.subscribe();
        while changes.changed().await.is_ok() {
            let tick_ms = self.with_node(|node| node.config().tick_ms);
            let election_ms = self.with_node(|node| node.config().election_ms());
            let is_retrying = |streams: &EndedStreams| {
                self.now().since(streams.first) < RETRY_FOR_TIMEOUTS * election_ms + RETRY_GAP_MS
            };
            while ended.borrow().get(&remote).is_some_and(is_retrying) {
                time::sleep(Duration::from_millis(tick_ms)).await;
            }

            if self.closes_channels() {
                return;
            }
        }
    }

    /// Updates the availability at the end of a turn. Watch streams would stay silent on an
    /// unavailable member, so they are ended. etcd's client resumes them on its next endpoint after
    /// any `Unavailable` except "no leader".
    pub(super) fn update_availability<R: Reader>(&self, node: &Node<R>, outputs: &mut TurnOutputs) {
        let Unavailability { is_active, closes_channels, ended } = &self.unavailability;
        let is_unavailable = !node.serves_clients();
        let was_unavailable = is_active.replace(is_unavailable);
        let needs_update = was_unavailable || is_unavailable;
        if !needs_update {
            return;
        }

        let closes =
            is_unavailable && node.lacks_disk_space() && node.members().voters().count() > 1;
        closes_channels.send_if_modified(|before| std::mem::replace(before, closes) != closes);

        let now = node.now();
        let mut ended = ended.borrow_mut();
        if !is_unavailable {
            ended.clear();
            return;
        }
        ended.retain(|_, streams| now.since(streams.last) <= RETRY_GAP_MS);

        // The server's own watches serve locks and elections, whose clients cannot resume them. So
        // those watches stay, unless the connections are closed too.
        let server = self.client_at(None);
        let (own, others) = std::mem::take(&mut outputs.streams)
            .into_iter()
            .partition(|(_, sender)| !closes && Rc::ptr_eq(&sender.client, &server));
        outputs.streams = own;

        for (stream, sender) in others {
            // The close must follow the stream's requests, so it goes through their queue.
            self.input_from(&sender.client, NodeInput::WatchClose { stream });

            let mut error = Error::TimeoutWaitAppliedIndex;
            // A client that keeps coming back has found no other member, and a full disk lasts. If
            // it requires a leader, it wants to learn that its watch is cut off. So it finally gets
            // "no leader", which ends its retries.
            if sender.requires_leader && closes {
                let streams = ended
                    .entry(sender.client.remote)
                    .or_insert(EndedStreams { first: now, last: now });
                streams.last = now;
                if now.since(streams.first) >= RETRY_FOR_TIMEOUTS * node.config().election_ms() {
                    error = Error::NoLeader;
                }
            }
            sender.end(error.into());
        }
    }
}
