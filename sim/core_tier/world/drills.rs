//! Drills: after the cluster has recovered, a single fault is injected at a chosen moment, so that
//! no later fault can mask its consequences.

use bytes::Bytes;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_storage::DiskOp;
use prost::Message as _;

use super::traffic::LAG_US;
use super::{CallPurpose, World};
use crate::driver::{Cluster as _, outage};
use crate::event_log::history::{Failure, OpRequest, Outcome};
use crate::rng::mix;
use crate::workload;

/// Share of seeds that have a given drill: one in this many.
const SEEDS_PER_DRILL: u64 = 4;
/// Time allowed for the cluster to recover from a drill.
const RECOVERY_TIMEOUT_US: u64 = 30_000_000;
/// Time between two checks.
const POLL_INTERVAL_US: u64 = 200_000;
/// Number of compactions during garbage collection, writes to the key before each one, and the
/// sequence number of the first write.
const ROUNDS: u64 = 8;
const OVERWRITES_PER_ROUND: u64 = 6;
const FIRST_OVERWRITE: u64 = 1_000_000;
/// Duration of a garbage collection, in multiples of the disk latency.
const GC_DISK_DELAYS: u64 = 40;
/// Time allowed for a write through an undisturbed leader.
const WRITE_TIMEOUT_US: u64 = 3_000_000;
const LEASE_ID: i64 = 77;
/// Election timeouts within which a leader notices that it has no quorum: two, plus one for a slow
/// clock.
const STEP_DOWN_TIMEOUTS: u64 = 3;
/// Total size of the writes that hit a full disk. WAL segments are preallocated, so the drill needs
/// segments smaller than this.
const OVERFLOWING_BYTES: u64 = 6_000;
/// Length of each value. A record that spans many sectors nearly always ends up torn.
const VALUE_BYTES: usize = 300;
/// Time within which a member retries a write that hit a full disk.
const WRITE_RETRY_US: u64 = 800_000;
/// Number of writes while the disk is stalled, and the length of their values.
const STALLED_WRITES: usize = 25;
const STALLED_VALUE_BYTES: usize = 4_000;
/// Number of points during a removal at which `--force-new-cluster` is tried on a copy.
const RECOVERY_ATTEMPTS: usize = 3;

impl World {
    pub fn run_drills(&mut self) {
        if !self.options.has_drills {
            return;
        }
        if mix(self.options.seed ^ 0x4c61_7465).is_multiple_of(SEEDS_PER_DRILL) {
            self.compact_during_gc();
        }
        match mix(self.options.seed ^ 0x526f_6f6d) % SEEDS_PER_DRILL {
            0 => self.isolate_leader_with_learners(),
            _ if self.options.full_every_us > 0
                && self.options.wal_segment_bytes < OVERFLOWING_BYTES =>
            {
                self.lose_power_during_write_retry();
            }
            _ if self.options.quota_bytes > 0 => self.exceed_one_quota(),
            _ => self.read_after_late_read_index(),
        }
        if self.failure.is_some() {
            return;
        }
        match self.options.seed % SEEDS_PER_DRILL {
            0 => self.renew_expired_lease(),
            2 => self.shrink_to_one_member(),
            _ => {}
        }
    }

    /// The leader and another voter. `None` for clusters with fewer than three running voters.
    fn leader_and_follower(&self) -> Option<(usize, usize)> {
        let leader = self.leader()?;
        let voters = self.current_members().filter(|(_, votes)| *votes).map(|(node, _)| node);
        let runs = |node: &usize| *node != leader && self.members[*node].host.is_some();
        let others: Vec<usize> = voters.filter(runs).collect();
        // Without the other voter, the rest must still be a majority.
        (others.len() > 1).then(|| (leader, others[0]))
    }

    fn put_numbered(&mut self, node: usize, number: u64) {
        self.put(node, format!("drill-{number}"));
    }

    fn put(&mut self, node: usize, value: String) {
        let value = Bytes::from(value);
        let body = workload::put(&Bytes::from_static(b"probe"), &value, 0).encode_to_vec();
        self.call(node, CallPurpose::Probe, Method::Put, body.into());
    }

    /// Partitions the leader and the learners from all other voters. Responses from learners must
    /// not count towards a quorum.
    fn isolate_leader_with_learners(&mut self) {
        // A late message from a voter would count.
        let now = self.now;
        super::driven::complete(self.settle(now));
        let Some((leader, _)) = self.leader_and_follower() else { return };
        if self.current_members().all(|(_, votes)| votes) {
            let add = self.new_machine(true).encode_to_vec();
            // The other members' quotas have been raised since they started.
            let (new, quota) = (self.members.len() - 1, self.members[leader].config.quota_bytes);
            self.members[new].config.quota_bytes = quota;
            self.call(leader, CallPurpose::Change, Method::MemberAdd, add.into());
            self.run_until(self.now + WRITE_TIMEOUT_US);
        }
        let Some((leader, _)) = self.leader_and_follower() else { return };
        let learners = self.current_members().filter(|(_, votes)| !votes).map(|(node, _)| node);
        let side: Vec<usize> = learners.chain([leader]).collect();
        let others = (0..self.members.len()).filter(|node| !side.contains(node));
        let links = others.flat_map(|a| side.iter().flat_map(move |b| [(a, *b), (*b, a)]));
        let for_us = STEP_DOWN_TIMEOUTS * self.options.election_us() + POLL_INTERVAL_US;
        self.partition(links.collect(), for_us + 1);
        let key = Bytes::from_static(b"probe");
        let value = Bytes::from_static(b"among learners");
        let requests = [
            OpRequest::Get { key: key.clone(), serializable: false },
            OpRequest::Put { key, value, lease: 0 },
        ];
        let ops = requests.map(|request| self.submit_op(leader, &request));
        self.run_until(self.now + for_us);
        let done = ops
            .map(|op| &self.ops[op])
            .into_iter()
            .find(|op| matches!(op.outcome, Outcome::Ok { .. }));
        let leads = self.members[leader].host.as_ref().is_some_and(|host| host.node().is_leader());
        if (leads || done.is_some()) && self.failure.is_none() {
            let detail = format!("n{}: is leader: {leads}, completed: {done:?}", leader + 1);
            return self.fail(Failure::new("Learners do not count toward a quorum.", detail));
        }
        self.run_until_converged();
    }

    /// Fills a member's disk in the middle of a write, then cuts the power while the member retries
    /// that write.
    fn lose_power_during_write_retry(&mut self) {
        for round in 0..ROUNDS / 2 {
            let Some((leader, other)) = self.leader_and_follower() else { break };
            let free_bytes = self.rng.below(OVERFLOWING_BYTES / 4);
            let disk = &self.members[other].disk.inner;
            disk.limit_bytes(Some(disk.used_bytes() + free_bytes));
            for number in 0..OVERFLOWING_BYTES / VALUE_BYTES as u64 {
                self.put(leader, format!("{round}-{number:.<VALUE_BYTES$}"));
            }
            self.run_until(self.now + POLL_INTERVAL_US);
            let member = &mut self.members[other];
            member.disk.inner.limit_bytes(None);
            member.disk.inner.freeze_at_sync(1 + round % 2);
            member.may_fail = true;
            self.run_until(self.now + WRITE_RETRY_US);
            // The member has not reached that sync.
            if self.members[other].may_fail {
                self.crash(other, true, POLL_INTERVAL_US);
            }
            self.run_until_converged();
        }
    }

    /// Runs until all members follow the same leader, have the same applied index, and have no
    /// alarm.
    fn run_until_converged(&mut self) {
        if let Err(failure) = super::driven::complete(outage::converge(self)) {
            self.fail(failure);
        }
    }

    /// Compacts while the garbage of earlier compactions is being collected. What the new
    /// compactions remove must be gone too.
    fn compact_during_gc(&mut self) {
        let Some(leader) = self.leader() else { return };
        for round in 0..ROUNDS {
            for number in 0..OVERWRITES_PER_ROUND {
                self.put_numbered(leader, FIRST_OVERWRITE + round * OVERWRITES_PER_ROUND + number);
            }
            self.run_until(self.now + POLL_INTERVAL_US);
            self.call(leader, CallPurpose::Change, Method::Defragment, Bytes::new());
            let latest =
                self.now + self.rng.below(POLL_INTERVAL_US + GC_DISK_DELAYS * self.options.disk_us);
            while self.now < latest && self.failure.is_none() && !self.is_replacing_segment(leader)
            {
                self.run_until(self.now + self.options.disk_us.div_ceil(4));
            }
            self.stalled = Some((leader, self.now + POLL_INTERVAL_US));
            let revision = self.raft.model.revision;
            let compact = pb::CompactionRequest { revision, physical: false }.encode_to_vec();
            self.call(leader, CallPurpose::Change, Method::Compact, compact.into());
            self.run_until(self.now + POLL_INTERVAL_US);
        }
        self.compare_members();
        if self.options.limits.unwritten_bytes < STALLED_WRITES * STALLED_VALUE_BYTES {
            self.write_to_a_stalled_disk(leader);
        }
    }

    /// Writes more than a member may buffer in memory while its disk is stalled.
    fn write_to_a_stalled_disk(&mut self, leader: usize) {
        for number in 0..STALLED_WRITES {
            self.stalled = Some((leader, self.now + POLL_INTERVAL_US));
            self.put(leader, format!("{number:.<STALLED_VALUE_BYTES$}"));
            self.run_until(self.now + POLL_INTERVAL_US / 4);
        }
        self.run_until_converged();
    }

    /// Whether the last step of a garbage collection is in flight on a member's disk.
    fn is_replacing_segment(&self, node: usize) -> bool {
        let batches =
            self.members[node].host.iter().flat_map(|host| host.node().writes_in_flight());
        let mut ops = batches.flat_map(|batch| &batch.ops);
        ops.any(|op| matches!(op, DiskOp::Rename { to, .. } if to.as_str().ends_with(".seg")))
    }

    /// Delays a ReadIndex response until the member retries. The first response is too stale for a
    /// read that arrived in the meantime.
    fn read_after_late_read_index(&mut self) {
        let Some((leader, other)) = self.leader_and_follower() else { return };
        self.lagging = Some((other, u64::MAX));
        let key = Bytes::from_static(b"late");
        let get = OpRequest::Get { key: key.clone(), serializable: false };
        let put = OpRequest::Put { key, value: Bytes::from_static(b"between two reads"), lease: 0 };
        for (node, request) in [(other, &get), (leader, &put), (other, &get)] {
            self.submit_op(node, request);
            self.run_until(self.now + POLL_INTERVAL_US);
        }
        self.run_until(self.now + LAG_US);
        self.lagging = None;
        self.run_until_converged();
    }

    /// Makes a write that fits the quota of all members but one. That member must apply it too.
    fn exceed_one_quota(&mut self) {
        let Some((leader, other)) = self.leader_and_follower() else { return };
        for quota in [1, -1] {
            self.members[other].config.quota_bytes = quota;
            self.crash(other, false, 1_000);
            self.put(leader, format!("beside a quota of {quota}"));
            self.run_until(self.now + 2 * POLL_INTERVAL_US);
        }
        self.run_until_converged();
    }

    /// Removes all members but the leader, one by one. The final write arrives during the last
    /// removal, and nothing follows it. The quorum that it needs shrinks while it is in flight.
    fn shrink_to_one_member(&mut self) {
        let Some(leader) = self.leader() else { return };
        let others = |world: &World| -> Vec<usize> {
            world.current_members().map(|(node, _)| node).filter(|node| *node != leader).collect()
        };
        while others(self).len() > 1 {
            let before = others(self);
            self.remove_member(leader, before[0]);
            self.run_until(self.now + 2 * self.options.election_us());
            // Removals are rejected if a member has only just reconnected.
            if others(self).len() == before.len() || self.leader() != Some(leader) {
                return;
            }
        }
        let Some(last) = others(self).first().copied() else { return };
        let incarnation = self.members[leader].incarnation;
        self.remove_member(leader, last);
        let pause = self.rng.below(2 * self.options.latency_us);
        self.run_until(self.now + pause);
        let value = Bytes::from_static(b"the last one");
        let op = self.submit_op(
            leader,
            &OpRequest::Put { key: Bytes::from_static(b"probe"), value, lease: 0 },
        );
        // Either of the two could be the last survivor, with a removal at the end of its log.
        for _ in 0..RECOVERY_ATTEMPTS {
            self.run_until(self.now + self.options.disk_us + self.options.latency_us);
            if let Err(failure) = self.check_disaster_recovery() {
                return self.fail(failure);
            }
        }
        self.run_until(self.now + WRITE_TIMEOUT_US);
        let is_alone = others(self).is_empty() && self.leader() == Some(leader);
        let is_done = matches!(self.ops[op].outcome, Outcome::Ok { .. });
        // An injected fsync failure may still be pending from the fault phase.
        let has_restarted = self.members[leader].incarnation != incarnation;
        if is_alone && !is_done && !has_restarted && self.failure.is_none() {
            let detail = format!("n{}: {:?}", leader + 1, self.ops[op]);
            self.fail(Failure::new("A write completes even if a member is removed.", detail));
        }
    }

    fn remove_member(&mut self, leader: usize, node: usize) {
        let body = pb::MemberRemoveRequest { id: self.members[node].id }.encode_to_vec();
        self.call(leader, CallPurpose::Change, Method::MemberRemove, body.into());
    }

    pub(super) fn submit_op(&mut self, node: usize, request: &OpRequest) -> usize {
        let (method, body) = workload::encode(request);
        let op = self.ops.len();
        self.record_op(self.clients.len(), node, request.clone());
        self.call(node, CallPurpose::Aside(op), method, body);
        op
    }

    /// Renews a lease that expired while the leader had no quorum to revoke it. Then another member
    /// is elected.
    fn renew_expired_lease(&mut self) {
        let Some((leader, _)) = self.leader_and_follower() else { return };
        self.submit_op(leader, &OpRequest::Grant { id: LEASE_ID, ttl: 1 });
        self.run_until(self.now + POLL_INTERVAL_US);
        let others: Vec<usize> = (0..self.members.len()).filter(|node| *node != leader).collect();
        let election_us = self.options.election_us();
        // A leader without followers steps down after an election timeout, so the others are paused
        // only half a timeout before the expiry.
        self.run_until_lease_expiry(leader, election_us / 2);
        others.iter().for_each(|node| self.pause(*node, RECOVERY_TIMEOUT_US));
        self.run_until_lease_expiry(leader, 0);
        let op = self.submit_op(leader, &OpRequest::KeepAlive { id: LEASE_ID });
        self.pause(leader, 3 * election_us);
        for node in others {
            self.members[node].paused_until = self.now;
            self.resume(node);
        }
        // A sync failure from the fault phase may still restart the member.
        let (from, incarnation) = (self.now, self.members[leader].incarnation);
        while self.ops[op].returned.is_none()
            && self.failure.is_none()
            && self.members[leader].incarnation == incarnation
        {
            if self.now - from > RECOVERY_TIMEOUT_US {
                let detail = format!("n{}: {:?}", leader + 1, self.ops[op]);
                return self.fail(Failure::new("A late lease renewal gets a response.", detail));
            }
            self.run_until(self.now + POLL_INTERVAL_US);
        }
    }

    /// Runs until `margin_us` before the next lease expires.
    fn run_until_lease_expiry(&mut self, leader: usize, margin_us: u64) {
        let is_due = |world: &World| {
            let host = world.members[leader].host.as_ref();
            host.is_none_or(|host| {
                let (node, now) =
                    (host.node(), world.members[leader].clock.time_at(world.now + margin_us));
                node.lessor().next_due().is_none_or(|due| due < now)
            })
        };
        while !is_due(self) && self.failure.is_none() {
            self.run_until(self.now + 2_000);
        }
    }
}
