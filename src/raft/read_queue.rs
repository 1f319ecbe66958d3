//! Reads that wait for a quorum to confirm the leader.
//!
//! Reads are numbered, each heartbeat carries the number of the newest one, and an echo of number n
//! confirms all reads up to n. Numbers, unlike request contexts, cannot be confused when two
//! requests use the same context or an echo is late.

use std::collections::VecDeque;

use bytes::Bytes;
use norn_knobs::sometimes;
use serde::{Deserialize, Serialize};

use crate::message::Message;
use crate::quorum::Voters;
use crate::types::{Entry, Index, NodeId};

/// Pending ReadIndex requests. The queue is discarded when the leader steps down.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReadQueue {
    /// Number of reads released so far. Read number n (from 1) is at `queue[n - 1 - confirmed]`.
    confirmed: u64,
    queue: VecDeque<PendingRead>,
    /// The highest number each member has echoed.
    acks: Vec<(NodeId, u64)>,
    /// Requests that came before any entry of this term was committed.
    postponed: Vec<Message>,
}

/// A read request, with the commit index at which it may be served.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PendingRead {
    pub(crate) from: NodeId,
    pub(crate) entries: Vec<Entry>,
    pub(crate) index: Index,
}

impl ReadQueue {
    /// The number of the newest read, whether it still waits or was released.
    fn newest(&self) -> u64 {
        self.confirmed + self.queue.len() as u64
    }

    /// Context of the next heartbeats: the number of the newest read. Empty if no read waits.
    pub(crate) fn heartbeat_context(&self) -> Bytes {
        if self.queue.is_empty() {
            return Bytes::new();
        }

        Bytes::copy_from_slice(&self.newest().to_le_bytes())
    }

    /// Numbers of reads that wait: for a quorum, and for the first commit of the term.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        (self.unconfirmed_count(), self.postponed_count())
    }

    /// Number of reads that wait for a quorum.
    pub(crate) fn unconfirmed_count(&self) -> usize {
        self.queue.len()
    }

    /// Number of reads that wait for the first commit of the term.
    pub(crate) fn postponed_count(&self) -> usize {
        self.postponed.len()
    }

    /// Adds a read, which the leader `id` itself confirms at once.
    pub(crate) fn push(&mut self, id: NodeId, read: PendingRead) {
        let last = self.queue.back().map_or(Index::ZERO, |last| last.index);
        assert!(last <= read.index, "a read at {} after one at {last}", read.index);

        self.queue.push_back(read);
        self.ack(id, self.newest());
    }

    /// Notes that `id` has echoed `number`.
    pub(crate) fn ack(&mut self, id: NodeId, number: u64) {
        // Only a corrupt echo can have a number that we have not used yet.
        let number = number.min(self.newest());

        sometimes!(
            "a heartbeat response is older than every waiting read",
            number <= self.confirmed && !self.queue.is_empty()
        );
        match self.acks.iter_mut().find(|(member, _)| *member == id) {
            Some((_, highest)) => *highest = number.max(*highest),
            None => self.acks.push((id, number)),
        }
    }

    /// Takes out the reads that a quorum has confirmed.
    pub(crate) fn release(&mut self, voters: &Voters) -> Vec<PendingRead> {
        // Read numbers are counted like log indexes: find the highest that a quorum has reached.
        let acked = |id| {
            let (_, number) = self.acks.iter().find(|(member, _)| *member == id)?;
            Some(Index(*number))
        };
        let quorum = voters.committed(acked).0;

        let ready = quorum.saturating_sub(self.confirmed).min(self.queue.len() as u64);
        self.confirmed += ready;
        self.queue.drain(..ready as usize).collect()
    }

    pub(crate) fn postpone(&mut self, request: Message) {
        self.postponed.push(request);
    }

    pub(crate) fn take_postponed(&mut self) -> Vec<Message> {
        std::mem::take(&mut self.postponed)
    }
}
