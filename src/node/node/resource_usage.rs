//! Resource usage: everything that a node buffers on behalf of others, with its limits. The
//! simulator checks the limits after every turn.

use norn_raft::Inflights;

use crate::Node;

/// The current amount and the limit of one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResourceUsage {
    pub what: &'static str,
    pub count: usize,
    /// The limit at which the amount stops growing. A byte count may exceed it by one request.
    /// Responses may exceed it by those that a client requested.
    pub limit: usize,
    pub is_bytes: bool,
}

impl Node {
    /// The usage and limit of every bounded resource.
    pub fn resource_usage(&self) -> [ResourceUsage; 15] {
        let mut all = self.usage_in_items().into_iter().chain(self.usage_in_bytes());
        std::array::from_fn(|_| all.next().expect("the lengths add up"))
    }

    fn usage_in_items(&self) -> [ResourceUsage; 8] {
        let limits = &self.turn.config.limits;
        let count = |what, count, limit| ResourceUsage { what, count, limit, is_bytes: false };
        let (rounds, postponed) = self.log.raft.waiting_reads();
        let in_flight = || self.log.raft.progress().map(|(_, progress)| &progress.inflights);
        let (responses, _) = self.watchers.max_in_flight();
        let watch = self.watchers.limits();

        [
            count("held proposals", self.calls.proposals.queued_count(), limits.held_proposals),
            count("rounds of reads", rounds, limits.reads),
            count("rounds of reads before the first commit", postponed, limits.reads),
            count(
                "messages on their way to a member",
                in_flight().map(Inflights::count).max().unwrap_or(0),
                limits.inflight_messages,
            ),
            // The limit is doubled, because the parts of a large response are counted separately
            // from the responses queued behind it, and those are all sent right after the last
            // part.
            count(
                "responses of a watch stream",
                responses,
                watch.responses_in_flight.saturating_mul(2),
            ),
            count(
                "received databases",
                self.snapshots.received.waiting.len(),
                crate::snapshot::received::WAITING_MAX,
            ),
            count("exports", self.snapshots.exports.len(), crate::snapshot::export::QUEUE_MAX + 1),
            count(
                "hashes of compactions",
                self.state.store.compaction_hash_count(),
                norn_mvcc::COMPACTION_HASHES_MAX,
            ),
        ]
    }

    fn usage_in_bytes(&self) -> [ResourceUsage; 7] {
        let limits = &self.turn.config.limits;
        let bytes = |what, count, limit| ResourceUsage { what, count, limit, is_bytes: true };
        let in_flight = || self.log.raft.progress().map(|(_, progress)| &progress.inflights);
        let (_, response_bytes) = self.watchers.max_in_flight();
        let watch = self.watchers.limits();

        [
            bytes(
                "uncommitted proposals",
                to_usize(self.log.raft.uncommitted_bytes()),
                // One proposal message is always accepted if there are no others.
                to_usize(limits.uncommitted_bytes).max(crate::calls::PROPOSAL_BYTES.get()),
            ),
            bytes(
                "entries on their way to a member",
                to_usize(in_flight().map(Inflights::bytes).max().unwrap_or(0)),
                // The last message may exceed the limit by almost its whole size.
                to_usize(self.turn.config.inflight_bytes() + self.turn.config.message_bytes_max),
            ),
            bytes(
                "entries that have not left for a member",
                to_usize(self.outbox.max_queued_bytes()),
                to_usize(self.turn.config.inflight_bytes() + self.turn.config.message_bytes_max),
            ),
            bytes(
                "responses of a watch stream, in bytes",
                response_bytes,
                // The last response may hold a whole catch-up step, with previous values.
                watch.bytes_in_flight.saturating_add(watch.catch_up_bytes).saturating_mul(2),
            ),
            bytes(
                "applied changes not on disk",
                self.state.backend.unwritten_bytes(),
                limits.unwritten_bytes,
            ),
            bytes(
                "applied entries in memory",
                to_usize(self.log.applied_bytes(self.state.applied)),
                limits.log_bytes,
            ),
            bytes(
                "cached blocks",
                self.state.backend.log.cached_bytes(),
                self.turn.config.cache_bytes,
            ),
        ]
    }

    /// Number of pending calls that can be cancelled. Ordinary proposals do not count, because they
    /// are in the log or on their way to it.
    pub fn waiting_calls(&self) -> usize {
        self.reads.len()
            + self.membership.changes.len()
            + self.calls.transfers.callers().count()
            + self.tasks.compaction.callers().len()
            + self.tasks.reclaim.waiting_count()
            + self.leases.waiting_count()
    }
}

fn to_usize(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}
