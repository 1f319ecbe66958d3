//! What responses depend on besides the log: the members' flags, limits and clocks.

use std::collections::{BTreeMap, BTreeSet};

use norn_node::Node;

use crate::run_plan::options::{Options, TOKEN_TTL_S};

#[derive(Default)]
pub(crate) struct Deployment {
    /// The values of the shortest lease TTL, and of the request size limit, that members have had.
    pub(crate) ttl_minimums: BTreeSet<i64>,
    pub(crate) request_limits: BTreeSet<usize>,
    /// The smallest limit on queued proposals that a member has had.
    pub(crate) queued_proposals_max: Option<usize>,
    /// The smallest limit on waiting rounds of reads that a member has had.
    pub(crate) read_rounds_max: Option<usize>,
    pub(crate) election_ms_max: u64,
    pub(crate) token_ttl_us: u64,
    pub(crate) drift_ppm: u64,
    /// The limit on the keys under the [limited prefix](crate::run_plan::options::LIMITED_PREFIX).
    pub(crate) keys_max: Option<usize>,
    /// By member: its machine.
    pub(crate) machines: BTreeMap<u64, usize>,
    /// By member: the index from which on it has applied every entry since its start.
    pub(crate) bases: BTreeMap<u64, u64>,
    /// The members whose raft has accepted a snapshot that is not their state yet.
    pub(crate) installing: BTreeSet<u64>,
    /// By member: the last term that it has led.
    pub leaders: BTreeMap<u64, u64>,
    /// Number of terms that have had a leader.
    pub(crate) term_count: usize,
    /// By member: its quota, if it has had one.
    pub(crate) quotas: BTreeMap<u64, Quota>,
}

pub(crate) struct Quota {
    pub bytes: u64,
    /// The length of the log when the member's store last took half of the quota or more. Requests
    /// in flight may take the rest.
    pub half_used_at: Option<u64>,
}

impl Deployment {
    /// Derives from a run's options which limits and clocks may explain an error.
    pub(crate) fn configure(&mut self, options: &Options) {
        self.token_ttl_us = TOKEN_TTL_S * 1_000_000;
        self.drift_ppm = options.drift_ppm;
        self.keys_max = options.keys_max();
    }

    /// Records a member after a turn. `log_len` is the newest index that any member has applied.
    pub(crate) fn observe(&mut self, node: &Node, log_len: u64) {
        if node.is_leader() {
            let term = node.raft().term().0;
            if self.leaders.insert(node.id(), term) != Some(term) {
                self.term_count += 1;
            }
        }

        if node.raft().first_index().prev().0 > node.applied() {
            self.installing.insert(node.id());
        } else {
            self.installing.remove(&node.id());
        }

        if let Some(bytes) = node.config().quota() {
            let quota = self.quotas.entry(node.id()).or_insert(Quota { bytes, half_used_at: None });
            quota.bytes = bytes;
            if 2 * node.db_bytes().0 >= bytes {
                quota.half_used_at = Some(log_len);
            }
        }
    }

    /// Records a member that has started, or has installed a snapshot.
    pub(crate) fn observe_new_state(&mut self, node: &Node) {
        let config = node.config();

        self.bases.insert(node.id(), node.applied());
        self.ttl_minimums.insert(config.lease_ttl_min());
        self.request_limits.insert(config.request_bytes_max);
        self.election_ms_max = self.election_ms_max.max(config.election_ms());

        let limit = config.limits.held_proposals;
        self.queued_proposals_max = Some(self.queued_proposals_max.unwrap_or(limit).min(limit));

        let limit = config.limits.reads;
        self.read_rounds_max = Some(self.read_rounds_max.unwrap_or(limit).min(limit));
    }

    /// The most that a member's clock may advance in a real duration, unless it jumps. Members
    /// count in whole milliseconds.
    pub(super) fn longest_reading_us(&self, real_us: u64) -> u64 {
        real_us + real_us * self.drift_ppm / 1_000_000 + 2_000
    }
}
