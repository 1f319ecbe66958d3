//! Whole sequences of faults that single steps would seldom form: logs that diverge or lag by more
//! than a snapshot, and leaders that return without a restart.

use norn_node::Method;
use norn_proto::etcdserverpb as pb;

use super::FaultyCluster;

/// More entries than a member retains, in most cases.
const BURST_WRITES_MAX: u64 = 16;
/// Enough for a few elections.
const ELECTION_TICKS_MAX: usize = 30;

impl FaultyCluster<'_> {
    /// The leader is cut off and keeps appending, while its successor commits other entries.
    pub(super) fn depose_leader(&mut self) {
        let Some(deposed) = self.leader().filter(|_| self.members.len() > 2) else { return };

        self.isolate(deposed);

        // Its log may end up longer than its successor's snapshot.
        self.write_burst(deposed);
        self.write_burst(deposed);

        for _ in 0..ELECTION_TICKS_MAX {
            self.tick();
            self.deliver_all();

            if let Some(successor) = self.leader().filter(|leader| *leader != deposed) {
                self.write_burst(successor);
                break;
            }
        }

        self.former_leader = Some(deposed);
        self.reconnect(deposed);
    }

    /// A follower misses some writes.
    pub(super) fn leave_behind(&mut self, member: u64) {
        let Some(leader) = self.leader().filter(|leader| *leader != member) else { return };

        self.isolate(member);
        self.write_burst(leader);
        self.reconnect(member);
    }

    /// Moves the leadership back to the member that has lost it last, or else to `other`.
    pub(super) fn move_leader(&mut self, member: u64, other: u64) {
        let former = self.former_leader.filter(|former| *former != member);
        let target_id = former.filter(|_| self.rng.chance_permille(700)).unwrap_or(other);

        self.record("move leader to", target_id);
        self.former_leader = self.leader();

        // As in etcd, this call waits for as long as its client does.
        self.call(member, Method::MoveLeader, &pb::MoveLeaderRequest { target_id });
    }

    /// Writes a key that no model knows.
    fn write_burst(&mut self, member: u64) {
        let value = vec![0; *self.rng.pick(&[1, 1, 400])].into();
        let put = pb::PutRequest { key: "burst".into(), value, ..Default::default() };

        for _ in 0..self.rng.between(0, BURST_WRITES_MAX) {
            self.call_unchecked(member, Method::Put, &put);
            self.deliver_all();
        }
    }

    /// The member may catch up on a slow disk, so that later steps meet it in the middle.
    fn reconnect(&mut self, member: u64) {
        self.cluster.blocked_links.retain(|(from, to)| *from != member && *to != member);
        self.report_connections(member, true);

        if self.rng.chance_permille(500) {
            self.slow_down_disk(member);
        }
        self.tick();
    }
}
