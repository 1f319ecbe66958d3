//! Linearizable reads without log entries (thesis section 6.4).
//!
//! A read is safe at the commit index that the leader has when the request arrives, provided that
//! it is still the leader then. With [`ReadOnly::Safe`], a quorum must confirm that.

use bytes::Bytes;
use norn_knobs::sometimes;

use crate::config::ReadOnly;
use crate::message::{Message, MessageKind};
use crate::raft::Raft;
use crate::read_queue::PendingRead;
use crate::sink::note;
use crate::types::{Entry, Index, NodeId, ReadState};

impl Raft {
    /// Leader: handles a read request, its own or that of a follower. A request that finds its
    /// queue full is dropped.
    pub(crate) fn on_read_index(&mut self, message: Message) {
        // Before its first commit, a new leader may not know what is committed. etcd lets a sole
        // voter respond immediately. We do not, because the commit index on disk may trail what was
        // acknowledged before a crash.
        sometimes!("a read precedes its leader's first commit", !self.has_committed_in_term());
        if !self.has_committed_in_term() {
            if self.reads.postponed_count() < self.config.reads_max {
                self.reads.postpone(message);
            }
            return;
        }

        let postponed = self.reads.postponed_count();
        assert!(postponed == 0, "{postponed} older reads wait for a commit that already happened");

        let committed = self.log.committed();
        let Message { from, entries, .. } = message;
        let is_alone = self.tracker.membership.is_sole_voter(self.id);
        // A transferee campaigns regardless of leases, so our lease proves nothing during a
        // transfer.
        let trusts_clock = self.config.read_only == ReadOnly::LeaseBased;
        let has_lease = trusts_clock && self.leader_transferee.is_none();
        sometimes!("a lease read arrives during a leadership transfer", trusts_clock && !has_lease);
        sometimes!(
            "a removed leader gets a read while one voter is left",
            !is_alone && self.tracker.membership.voters.incoming.len() == 1 && !self.is_voter()
        );
        if is_alone || has_lease {
            self.respond_to_read(from, entries, committed);
            return;
        }

        // The responses to the next heartbeats confirm the leadership.
        if self.reads.unconfirmed_count() >= self.config.reads_max {
            return;
        }
        self.reads.push(self.id, PendingRead { from, entries, index: committed });
        self.broadcast_heartbeat();
    }

    /// Leader: handles the heartbeat context echoed by `from`.
    pub(crate) fn on_read_ack(&mut self, from: NodeId, context: &Bytes) {
        // The context of a read is its number, in eight bytes. Ignore any other context.
        let Ok(number) = <[u8; 8]>::try_from(context.as_ref()) else {
            return;
        };

        self.reads.ack(from, u64::from_le_bytes(number));
        self.release_reads();
    }

    /// Responds to the reads that a quorum has confirmed. Also called after a membership change,
    /// which changes the quorum.
    pub(crate) fn release_reads(&mut self) {
        for read in self.reads.release(&self.tracker.membership.voters) {
            self.respond_to_read(read.from, read.entries, read.index);
        }
    }

    /// Leader: handles the postponed requests, once an entry of its term is committed.
    pub(crate) fn release_postponed_reads(&mut self) {
        if !self.has_committed_in_term() {
            return;
        }

        for message in self.reads.take_postponed() {
            self.on_read_index(message);
        }
    }

    /// Delivers a read index: in the next Ready if the request is local, and otherwise in a
    /// message. The first of `entries` holds the request's context.
    fn respond_to_read(&mut self, from: NodeId, entries: Vec<Entry>, index: Index) {
        if from.is_none() || from == self.id {
            let context = entries.into_iter().next().unwrap_or_default().data;
            self.read_states.push(ReadState { index, context });
        } else {
            let kind = MessageKind::ReadIndexResp;
            self.send(Message { kind, to: from, index, entries, ..Message::default() });
        }
    }

    /// Follower: passes a read request on to the leader.
    pub(crate) fn forward_read(&mut self, message: Message) {
        if self.leader.is_none() {
            note!(
                self.sink,
                Info,
                "{} no leader at term {}; dropping index reading msg",
                self.id,
                self.term
            );
            return;
        }

        self.send(Message { to: self.leader, ..message });
    }

    /// Follower: handles the leader's response to a read request.
    pub(crate) fn on_read_index_resp(&mut self, message: Message) {
        let Ok([entry]) = <[Entry; 1]>::try_from(message.entries) else {
            note!(
                self.sink,
                Error,
                "{} invalid format of MsgReadIndexResp from {}",
                self.id,
                message.from
            );
            return;
        };

        self.read_states.push(ReadState { index: message.index, context: entry.data });
    }
}
