//! Sends clients to other members while this one cannot apply entries.
//!
//! A stall may end at any moment, so only calls and streams are rejected during one. A full disk
//! and wrong data are lasting conditions, and a gRPC channel keeps using a connection for as long
//! as it is open, so the connections are closed too.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use norn_node::{Error, Method, Node, NodeInput, Time};

use super::driver::EventLoop;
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
pub(crate) struct Availability {
    /// Whether the node could not apply entries at the end of the last turn.
    is_unavailable: Cell<bool>,
    /// Whether the node is unavailable for a lasting reason, and other voters exist.
    closes_channels: watch::Sender<bool>,
    /// The connections whose streams that require a leader were ended recently.
    ended: RefCell<BTreeMap<Option<SocketAddr>, EndedStreams>>,
}

/// When the first and the last of a connection's streams were ended.
struct EndedStreams {
    first: Time,
    last: Time,
}

impl Availability {
    /// Whether a call is refused at the HTTP/2 level. Clients retry a read after `Unavailable`, but
    /// a write only if its stream was refused.
    pub(super) fn must_redirect(&self, method: Method) -> bool {
        use Method::{
            DeleteRange, LeaseGrant, LeaseRevoke, MemberAdd, MemberRemove, MemberUpdate, Put, Txn,
        };
        self.is_unavailable.get()
            && (matches!(method, Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke)
                || matches!(method, MemberAdd | MemberRemove | MemberUpdate))
    }

    pub(crate) fn closes_channels(&self) -> bool {
        *self.closes_channels.borrow()
    }

    /// Completes when the connection from `remote` is to be closed. A client that keeps retrying a
    /// watch is first told that there is no leader.
    pub(crate) async fn wait_until_channel_closes(
        &self,
        event_loop: &EventLoop,
        remote: Option<SocketAddr>,
    ) {
        let mut changes = self.closes_channels.subscribe();
        while changes.changed().await.is_ok() {
            let tick_ms = event_loop.node().read(|node| node.config().tick_ms);
            let election_ms = event_loop.node().read(|node| node.config().election_ms());
            let is_retrying = |streams: &EndedStreams| {
                event_loop.now().since(streams.first)
                    < RETRY_FOR_TIMEOUTS * election_ms + RETRY_GAP_MS
            };
            while self.ended.borrow().get(&remote).is_some_and(is_retrying) {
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
    pub(super) fn update(&self, event_loop: &EventLoop, node: &Node, outputs: &mut TurnOutputs) {
        let is_unavailable = !node.serves_clients();
        let was_unavailable = self.is_unavailable.replace(is_unavailable);
        let needs_update = was_unavailable || is_unavailable;
        if !needs_update {
            return;
        }

        let is_lasting = node.lacks_disk_space() || node.is_contradicted();
        let closes = is_unavailable && is_lasting && node.members().voters().count() > 1;
        self.closes_channels.send_if_modified(|before| std::mem::replace(before, closes) != closes);

        let now = node.now();
        let mut ended = self.ended.borrow_mut();
        if !is_unavailable {
            ended.clear();
            return;
        }
        ended.retain(|_, streams| now.since(streams.last) <= RETRY_GAP_MS);

        // The server's own watches serve locks and elections, whose clients cannot resume them. So
        // those watches stay, unless the connections are closed too.
        let (own, others) = std::mem::take(&mut outputs.streams)
            .into_iter()
            .partition(|(_, sender)| !closes && event_loop.is_server(&sender.client));
        outputs.streams = own;

        for (stream, sender) in others {
            // The close must follow the stream's requests, so it goes through their queue.
            event_loop.push(&sender.client, NodeInput::WatchClose { stream });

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
