//! The log ID: a hash of the first request in a cluster's log.
//!
//! Member IDs and the cluster ID come from flags, so members that lose their disks can bootstrap a
//! second log under the same IDs. Raft would merge the two, because it compares entries only by
//! index and term. A request has a unique ID, so two logs differ in their first one.
//!
//! The log ID travels where etcd ignores it: in the `vote` field of messages, and in the data of
//! snapshots once the entry is compacted. etcd and Norn 0.2 drop it, so it may be unknown, but it
//! is never outdated.

use norn_raft::{EntryKind, Index, Message, MessageKind, NodeId, RawNode};
use serde::Deserialize;
use sha1::{Digest, Sha1};

use crate::log::BOOTSTRAP_TERM;
use crate::members::id_from_digest;

/// The ID of the committed log. `None` until its first request is committed, or if it is unknown.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, Deserialize)]
pub(crate) struct LogId {
    #[serde(rename = "NornLogID")]
    committed: Option<u64>,
}

impl LogId {
    pub(crate) fn from_snapshot_data(json: &[u8]) -> LogId {
        serde_json::from_slice(json).unwrap_or_default()
    }

    /// Adds the ID to the JSON object that is a snapshot's data.
    pub(crate) fn add_to_snapshot_data(self, json: &mut String) {
        if let Some(id) = self.committed {
            json.insert_str(json.len() - 1, &format!(",\"NornLogID\":{id}"));
        }
    }

    /// Takes the ID from a leader's snapshot, if it has one.
    pub(crate) fn inherit(&mut self, snapshot_data: &[u8]) {
        let inherited = LogId::from_snapshot_data(snapshot_data);
        self.committed = inherited.committed.or(self.committed);
    }

    /// Derives the ID as soon as its entry is committed. Returns whether that has just happened.
    pub(crate) fn update(&mut self, raft: &RawNode) -> bool {
        if self.committed.is_some() {
            return false;
        }

        self.committed = hash_first_request(raft, raft.committed());
        self.committed.is_some()
    }

    /// Writes the ID into the `vote` field of a message for a peer, or 0 if it is unknown.
    pub(crate) fn stamp(self, raft: &RawNode, message: &mut Message) {
        message.vote = NodeId(self.in_role(raft, is_from_leader(message.kind)).unwrap_or(0));
    }

    /// Whether a message is known to come from this log.
    pub(crate) fn is_stamped_on(self, message: &Message) -> bool {
        self.committed == Some(message.vote.0)
    }

    /// Whether a message of this kind with this stamp comes from another log.
    pub(crate) fn conflicts(self, raft: &RawNode, kind: MessageKind, stamp: NodeId) -> bool {
        // An unknown ID conflicts with none. This member has the opposite role of the sender.
        !stamp.is_none()
            && self.in_role(raft, !is_from_leader(kind)).is_some_and(|id| id != stamp.0)
    }

    /// The ID as a leader or as a follower sees it. A follower's uncommitted entries may be
    /// overwritten, so they do not count. Those of a leader or candidate do: if they differ from
    /// what a peer has committed, this member must not lead.
    fn in_role(self, raft: &RawNode, leads: bool) -> Option<u64> {
        match self.committed {
            None if leads => hash_first_request(raft, raft.last_index()),
            committed => committed,
        }
    }
}

/// Whether only a leader or a candidate sends this kind of message.
fn is_from_leader(kind: MessageKind) -> bool {
    use MessageKind::{App, Heartbeat, PreVote, ReadIndexResp, Snap, TimeoutNow, Vote};
    matches!(kind, App | Heartbeat | PreVote | ReadIndexResp | Snap | TimeoutNow | Vote)
}

/// The hash of the log's first request. `None` if there is no request up to `last`, or if the log
/// no longer has its beginning.
fn hash_first_request(raft: &RawNode, last: Index) -> Option<u64> {
    // Only leaders append requests, and their terms are above `BOOTSTRAP_TERM`. If the last
    // compacted entry has such a term, the first request may have been compacted too.
    let first = raft.first_index();
    if raft.term_at(first.prev())? > BOOTSTRAP_TERM {
        return None;
    }

    let mut entries = (first.0..=last.0).filter_map(|index| raft.entry(Index(index)));
    let request =
        entries.find(|entry| entry.kind == EntryKind::Normal && !entry.data.is_empty())?;
    Some(id_from_digest(&Sha1::digest(&request.data)))
}
