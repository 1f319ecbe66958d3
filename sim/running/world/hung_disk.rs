//! Hung disks: writes neither complete nor fail, while the process keeps running.

use super::World;
use crate::tracing::history::{Failure, OpRequest};
use crate::tracing::record::EventKind;

/// ID of the lease that is renewed while the leader's disk hangs.
const LEASE: i64 = 78;
/// The lease's TTL in election timeouts, on top of two seconds: enough to notice the stall and
/// elect a successor.
const LEASE_TIMEOUTS: u64 = 6;
const RENEWALS_PER_TTL: u64 = 8;
/// Duration of the hang, in lease TTLs.
const HANGS_FOR_TTLS: u64 = 2;

impl World {
    pub(super) fn hang_disk(&mut self, node: usize, for_us: u64) {
        self.trace.record_with_detail(self.now, EventKind::Log { node }, || {
            format!("disk hangs for {for_us} us")
        });
        self.hung = Some((node, self.now + for_us));
    }

    /// Hangs the leader's disk. The other members are a healthy majority, so they must make
    /// progress: a renewed lease stays alive, and a write is acknowledged.
    pub(super) fn renew_with_hung_leader_disk(&mut self) {
        let Some((leader, other)) = self.leader_and_follower() else { return };
        let members: Vec<_> = self.current_members().collect();
        // An in-flight membership change may remove a member that the drill needs.
        let is_intact = |world: &World| {
            world.current_members().eq(members.iter().copied())
                && members.iter().all(|(node, _)| world.members[*node].host.is_some())
        };
        let ttl_us =
            (LEASE_TIMEOUTS * self.options.election_us()).next_multiple_of(1_000_000) + 2_000_000;
        self.submit_op(
            leader,
            &OpRequest::Grant { id: LEASE, ttl: (ttl_us / 1_000_000).cast_signed() },
        );
        self.run_until(self.now + ttl_us / RENEWALS_PER_TTL);
        if !self.raft.model.leases.contains_key(&LEASE) || !is_intact(self) {
            return;
        }
        self.hang_disk(leader, HANGS_FOR_TTLS * ttl_us);
        self.served[other] = false;
        for number in 0..HANGS_FOR_TTLS * RENEWALS_PER_TTL {
            self.put(other, format!("beside-a-hung-disk-{number}"));
            // Forward the renewal as a follower would: to the member that it believes is the
            // leader.
            let host = self.members[other].host.as_ref();
            let known = host.and_then(|host| self.by_id.get(&host.node().raft().leader().0));
            if let Some(leader) = known.copied() {
                self.submit_op(leader, &OpRequest::KeepAlive { id: LEASE });
            }
            self.run_until(self.now + ttl_us / RENEWALS_PER_TTL);
        }
        let is_alive = self.raft.model.leases.contains_key(&LEASE);
        if is_intact(self) && !(is_alive && self.served[other]) {
            let detail = format!(
                "the disk of n{} hangs; lease alive: {is_alive}; write through n{}: {}",
                leader + 1,
                other + 1,
                self.served[other]
            );
            self.fail(Failure::new(
                "A majority with working disks keeps renewed leases alive and accepts writes.",
                detail,
            ));
        }
        self.submit_op(other, &OpRequest::Revoke { id: LEASE });
        self.run_until(self.now + ttl_us / RENEWALS_PER_TTL);
    }
}
