//! Evidence that a member is down, true and false, and drills for the failover that it triggers.

use bytes::Bytes;
use norn_node::Input;
use norn_raft::{Message, MessageKind};

use super::{ScheduledEvent, World};
use crate::rng::mix;
use crate::tracing::history::{Failure, OpRequest, Outcome};

/// ID of the lease that a deposed leader renews.
const LEASE: i64 = 79;
/// Requests to a deposed leader per election timeout.
const REQUESTS_PER_TIMEOUT: u64 = 8;
/// Network and disk delays that an election and a write take at most, with one repeated pre-vote.
const FAILOVER_DELAYS: u64 = 40;
/// Share of seeds that have one of these drills: four in this many.
const SEEDS_PER_ROUND: u64 = 6;

impl World {
    /// Tells `observer` that its connections from `peer` were reset, and a new one refused.
    pub(super) fn report_down(&mut self, observer: usize, peer: usize) {
        let latency_us = self.options.latency_us;
        let delay = latency_us + mix(self.now + observer as u64) % (4 * latency_us + 1);
        let input = Input::peer_down(self.members[peer].id);
        let incarnation = self.members[observer].incarnation;
        self.schedule(delay, ScheduledEvent::Input { node: observer, incarnation, input });
    }

    /// Whether this message is lost because it is large, and its sender's large packets are lost.
    pub(super) fn is_black_holed(&self, from: usize, message: &Message) -> bool {
        self.black_hole == Some(from)
            && message.kind == MessageKind::App
            && !message.entries.is_empty()
    }

    pub(super) fn run_failover_drill(&mut self) {
        let drill: fn(&mut World, usize, usize) =
            match mix(self.options.seed ^ 0x4661_696c) % SEEDS_PER_ROUND {
                0 => World::mislead_a_minority,
                1 => World::mislead_all_followers,
                2 => World::kill_the_leader,
                3 => World::lose_large_packets,
                _ => return,
            };
        // Late messages and earlier drills may still cause an election.
        self.run_until(self.now + 2_000_000 + 4 * self.options.election_us());
        self.run_until_converged();
        let Some((leader, other)) = self.leader_and_follower() else { return };
        if self.failure.is_none() {
            drill(self, leader, other);
            self.run_until_converged();
        }
    }

    fn term_of(&self, node: usize) -> Option<u64> {
        self.members[node].host.as_ref().map(|host| host.node().raft().term().0)
    }

    fn other_voters(&self, node: usize) -> Vec<usize> {
        let voters = self.current_members().filter(|(other, votes)| *votes && *other != node);
        voters.map(|(other, _)| other).collect()
    }

    /// The time that a failover needs once the failure is known, if that is clearly less than an
    /// election timeout.
    fn fast_failover_us(&self) -> Option<u64> {
        let delays_us = FAILOVER_DELAYS * (self.options.latency_us + self.options.disk_us);
        let needed_us = delays_us + 3_000 * self.options.tick_ms;
        (needed_us < self.options.election_us() * 3 / 4).then_some(needed_us)
    }

    fn submit_put(&mut self, node: usize, value: &'static str) -> usize {
        let (key, value) = (Bytes::from_static(b"failover"), Bytes::from_static(value.as_bytes()));
        self.submit_op(node, &OpRequest::Put { key, value, lease: 0 })
    }

    /// Gives false evidence to as many followers as are still a minority.
    fn mislead_a_minority(&mut self, leader: usize, _: usize) {
        let (term, voters) = (self.term_of(leader), self.other_voters(leader));
        for node in &voters[..voters.len() / 2] {
            self.report_down(*node, leader);
        }
        self.run_until(self.now + self.options.election_us());
        if self.term_of(leader) != term && self.other_voters(leader) == voters {
            let detail = format!("n{} led term {term:?}", leader + 1);
            self.fail(Failure::new("A minority does not depose a healthy leader.", detail));
        }
    }

    /// A firewall rejects all connections to the leader, which does not notice. It gets renewals
    /// and reads while its successor takes writes. The checkers of leases and of linearizability
    /// judge the responses.
    fn mislead_all_followers(&mut self, leader: usize, other: usize) {
        let election_us = self.options.election_us();
        let ttl = (4 * election_us / 1_000_000 + 2).cast_signed();
        self.submit_op(leader, &OpRequest::Grant { id: LEASE, ttl });
        self.run_until(self.now + election_us);
        self.submit_op(leader, &OpRequest::KeepAlive { id: LEASE });
        self.run_until(self.now + mix(self.now) % election_us);
        for node in (0..self.members.len()).filter(|node| *node != leader) {
            self.network.cut([(leader, node), (node, leader)]);
            self.report_down(node, leader);
        }
        self.submit_put(other, "beside a deposed leader");
        for _ in 0..2 * REQUESTS_PER_TIMEOUT {
            self.run_until(self.now + election_us / REQUESTS_PER_TIMEOUT);
            self.submit_op(leader, &OpRequest::KeepAlive { id: LEASE });
        }
        self.submit_op(leader, &OpRequest::Get { key: "failover".into(), serializable: false });
        self.restore_links();
        // Another election would extend the lease, and hide an early expiry.
        self.run_until(self.now + ttl.cast_unsigned() * 1_000_000 + 2 * election_us);
    }

    /// Kills the leader's process while a forwarded write is in flight.
    fn kill_the_leader(&mut self, leader: usize, other: usize) {
        let Some(within_us) = self.fast_failover_us() else { return };
        let voters = self.other_voters(leader);
        let op = self.submit_put(other, "in flight during a crash");
        self.run_until(self.now + mix(self.now) % (4 * self.options.latency_us));
        self.crash(leader, false, self.options.election_us());
        self.run_until(self.now + within_us);
        if self.other_voters(leader) == voters {
            self.expect_success(op, "Writes resume at once when the leader's process ends.");
        }
    }

    fn lose_large_packets(&mut self, leader: usize, other: usize) {
        let Some(within_us) = self.fast_failover_us() else { return };
        let voters = self.other_voters(leader);
        // A member that has resigned before waits longer.
        let has_resigned = self.members[leader].host.as_ref().is_none_or(|host| {
            let mut reasons = host.node().leader_changes_by_reason();
            reasons.any(|(name, count)| count > 0 && matches!(name, "appends-lost" | "disk-slow"))
        });
        let term = self.term_of(leader);
        self.black_hole = Some(leader);
        self.submit_put(other, "too large");
        self.run_until(self.now + 2 * self.options.election_us() + within_us);
        self.black_hole = None;
        if self.term_of(other) == term && !has_resigned && self.other_voters(leader) == voters {
            let detail = format!("n{} leads term {term:?}", leader + 1);
            self.fail(Failure::new("A leader whose appends are lost resigns.", detail));
        }
    }

    fn expect_success(&mut self, op: usize, invariant: &'static str) {
        if !matches!(self.ops[op].outcome, Outcome::Ok { .. }) {
            self.fail(Failure::new(invariant, format!("{:?}", self.ops[op])));
        }
    }
}
