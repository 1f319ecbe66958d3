//! Checks availability during outages. While a majority is healthy and connected, whatever the
//! rest does:
//!
//! - it elects a leader from its own members, and keeps it;
//! - from then on, every request to it succeeds or is rejected for a valid reason;
//! - a request that was in flight meanwhile ends with the failover, not at its timeout;
//! - it raises no alarm;
//! - leases that are renewed through it stay alive.

mod degradation;

use bytes::Bytes;
use norn_harness::disruption::Disruption;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::Rng;
use norn_node::{Error, Limits};
use norn_proto::etcdserverpb as pb;

use super::calls::CallGenerator;
use super::outage_clients::OutageClients;
use super::{Cluster, MemberStatus, MemberView, rules};
use crate::event_log::history::{OpRequest, Outcome};
use crate::run_plan::options::Options;
use crate::run_plan::outage::{self, Outage};
use crate::workload;

/// Until its last measurement of a full disk has expired, a member may consider itself full.
pub(crate) const FREE_SPACE_DELAY_US: u64 = 5_200_000;
/// Outlasts every outage.
const FOREVER_US: u64 = 1 << 40;
/// Time for a majority to take writes again. A leader that has resigned before waits for up to 64
/// election timeouts, and votes may split repeatedly.
const RECOVERY_TIMEOUT_US: u64 = 80_000_000;
/// Time for a response from a healthy majority: a member's own request timeout, and a margin.
const RESPONSE_TIMEOUT_US: u64 = 10_000_000;
/// Twice the time after which a member repeats its request for a read index.
const READ_RETRY_US: u64 = 1_000_000;
/// Longer than the interval at which members compare their data.
const PERIODIC_CHECKS_US: u64 = 1_200_000;
/// Network and disk delays that an election and a write take at most, with one repeated pre-vote.
const FAILOVER_DELAYS: u64 = 40;
/// Requests of a client per election timeout.
const STEPS_PER_ELECTION: u64 = 5;
/// Election timeouts for which a stable leader is observed.
const STABLE_ELECTIONS: u64 = 3;
/// The leases' TTL in election timeouts, on top of two seconds: enough to replace a leader.
const LEASE_ELECTIONS: u64 = 6;
const RENEWALS_PER_TTL: u64 = 8;
/// Election timeouts for which a disrupted leader still gets requests.
const DEPOSED_ELECTIONS: u64 = 2;
const KEY: &str = "outage";
/// ID of the first lease. Each outage has two.
const FIRST_LEASE: i64 = 1_000;

/// Why an outage ends early.
enum Abort {
    Violation(Failure),
    /// The majority was not healthy after all: a member met corruption from the fault phase and
    /// restarted, or an earlier membership change took effect. Also if the run has failed.
    Disturbed,
}

type Checked<T = ()> = Result<T, Abort>;

fn violation<T>(invariant: &'static str, detail: String) -> Checked<T> {
    Err(Abort::Violation(Failure::new(invariant, detail)))
}

/// Runs the outages of a seed. `healed_us`: when the fault phase ended.
pub(crate) async fn run_all(cluster: &mut impl Cluster, mut healed_us: u64) -> CheckResult {
    let outages = outage::draw(cluster.options());
    if outages.is_empty() {
        return Ok(());
    }

    let mut clients = OutageClients::new(cluster);
    let mut follows_full_disk = false;

    for (nth, plan) in outages.into_iter().enumerate() {
        cluster.settle(healed_us).await;
        let Some(leader) = converge(cluster).await? else { return Ok(()) };

        let lease = FIRST_LEASE + 2 * nth as i64;
        let mut run = OutageRun::new(cluster, &mut clients, &plan, leader, lease);
        run.follows_full_disk = follows_full_disk;

        let checked = run.check().await;
        let victims = run.victims;
        follows_full_disk = victims.iter().any(|(_, how)| matches!(how, Disruption::FillDisk));

        cluster.end_session();
        if let Err(Abort::Violation(mut failure)) = checked {
            failure.detail += &format!("\nvictims, counted from 0: {victims:?}");
            return Err(failure);
        }

        if plan.ends_compacted {
            compact_history(cluster).await;
        }

        cluster.lose_next_snapshot(plan.loses_snapshot);
        for (node, how) in victims {
            cluster.end_disruption(node, how);
        }
        healed_us = cluster.now_us();

        let leader = converge(cluster).await?;
        cluster.lose_next_snapshot(false);

        if plan.ends_compacted {
            cluster.run_for(PERIODIC_CHECKS_US).await;
        }
        if let Some(leader) = leader {
            cluster.submit(leader, OpRequest::Revoke { id: lease });
        }
    }

    if let Some(leader) = cluster.leader() {
        clients.revoke_leases(cluster, leader);
    }
    Ok(())
}

/// Compacts at the newest revision, if there is a leader.
async fn compact_history(cluster: &mut impl Cluster) {
    let Some(leader) = cluster.leader() else { return };
    let step_us = cluster.options().election_us() / STEPS_PER_ELECTION;
    cluster.run_for(step_us).await;

    let revision = cluster.with_model(|model| model.revision);
    cluster.submit(leader, OpRequest::Compact { revision });
    cluster.run_for(step_us).await;
}

/// Waits until all members follow one leader and have applied the same entries, and no alarm is
/// active. Returns the leader, or `None` if the run has failed.
pub(crate) async fn converge(cluster: &mut impl Cluster) -> Result<Option<usize>, Failure> {
    let from_us = cluster.now_us();

    while !cluster.has_failed() {
        let members = cluster.members();
        // Only a leader sends snapshots, so equal statuses also mean that none is in flight.
        let is_level = members.iter().all(|member| member.status == members[0].status);
        if let Some((leader, _)) = common_leader(&members)
            && is_level
            && cluster.with_model(|model| model.alarms.is_empty())
        {
            return Ok(Some(leader));
        }

        if cluster.now_us() - from_us > RECOVERY_TIMEOUT_US {
            return Err(Failure::new("A lagging member catches up.", format!("{members:?}")));
        }
        cluster.run_for(cluster.options().election_us() / STEPS_PER_ELECTION).await;
    }
    Ok(None)
}

/// The machine and the term of the leader, if it is one of `members` and all of them follow it.
fn common_leader(members: &[MemberView]) -> Option<(usize, u64)> {
    let MemberStatus { term, leader, .. } = members.first()?.status?;
    let follows = |member: &MemberView| {
        member.status.is_some_and(|status| (status.term, status.leader) == (term, leader))
    };

    let leader = members.iter().find(|member| member.id == leader)?;
    members.iter().all(follows).then_some((leader.node, term))
}

/// A time that is clearly less than an election timeout, if a failover needs no more than that once
/// the failure is known.
fn fast_failover_us(options: &Options) -> Option<u64> {
    let delays_us = FAILOVER_DELAYS * (options.latency_us + options.disk_us);
    let needed_us = delays_us + 3_000 * options.tick_ms;
    let within_us = options.election_us() * 3 / 4;

    (needed_us < within_us).then_some(within_us)
}

/// Time after which a client sends its next request. With a shorter one, the clients would overload
/// members that replicate one entry per round trip.
fn client_timeout_us(options: &Options) -> u64 {
    options.election_us().max(2 * FAILOVER_DELAYS * (options.latency_us + options.disk_us))
}

/// Whether members may reject valid requests, because their limits are small enough to be reached.
fn has_small_limits(options: &Options) -> bool {
    options.limits != Limits::default()
}

fn linearizable_read() -> OpRequest {
    OpRequest::Query(pb::RangeRequest { key: KEY.into(), ..Default::default() })
}

struct OutageRun<'a, C> {
    cluster: &'a mut C,
    clients: &'a mut OutageClients,
    plan: &'a Outage,
    rng: Rng,
    /// All members, at the start.
    members: Vec<MemberView>,
    leader: usize,
    victims: Vec<(usize, Disruption)>,
    /// The voters that are not victims.
    healthy: Vec<usize>,
    /// A member that has been restarted on purpose, and may not run yet.
    returning: Option<usize>,
    /// Whether the previous outage has filled a disk. Its member notices the free space only later.
    follows_full_disk: bool,
    /// Renewed through the healthy members. The next ID is renewed only through the first leader,
    /// which must not promise more than a successor keeps.
    lease: i64,
    ttl_us: u64,
    renewed_us: u64,
    inspected_us: u64,
    disrupted_us: u64,
}

impl<'a, C: Cluster> OutageRun<'a, C> {
    fn new(
        cluster: &'a mut C,
        clients: &'a mut OutageClients,
        plan: &'a Outage,
        leader: usize,
        lease: i64,
    ) -> Self {
        let members = cluster.members();
        let healthy =
            members.iter().filter(|member| member.is_voter).map(|member| member.node).collect();

        let election_us = cluster.options().election_us();
        let ttl_us = (LEASE_ELECTIONS * election_us).next_multiple_of(1_000_000) + 2_000_000;

        OutageRun {
            cluster,
            clients,
            plan,
            rng: Rng::new(plan.seed),
            members,
            leader,
            victims: Vec::new(),
            healthy,
            returning: None,
            follows_full_disk: false,
            lease,
            ttl_us,
            renewed_us: 0,
            inspected_us: 0,
            disrupted_us: 0,
        }
    }

    async fn check(&mut self) -> Checked {
        let election_us = self.cluster.options().election_us();
        self.grant_leases();
        self.cluster.start_session(self.ttl_us);

        let Some((_, first_term)) = self.healthy_leader() else { return Err(Abort::Disturbed) };
        self.check_stable(first_term, election_us).await?;

        if let Some(degradation) = self.degradation() {
            return self.check_degradation(degradation).await;
        }

        let had_lease = self.has_lease();
        self.disrupted_us = self.cluster.now_us();
        let hits_leader = self.disrupt_minority();
        let in_flight = self.submit_first_requests();

        let mut term = first_term;
        if hits_leader {
            term = self.check_failover(term).await?;
        }
        self.check_stable(term, STABLE_ELECTIONS * election_us).await?;
        self.check_ended(&in_flight).await?;

        if let Some(victim) = self.unfit_transfer_target() {
            rules::move_leader(self.cluster, victim);
            self.run_for(2 * election_us).await?;

            let invariant = "A leader resumes serving after a failed leadership transfer.";
            term = self.wait_for_writes(invariant).await?;
        }

        if self.plan.is_long {
            let until_us = self.disrupted_us + self.ttl_us + (DEPOSED_ELECTIONS + 2) * election_us;
            self.check_stable(term, until_us.saturating_sub(self.cluster.now_us())).await?;
        }

        if had_lease && !self.has_lease() {
            return violation(
                "A lease that is renewed through a healthy majority stays alive.",
                format!("lease {}", self.lease),
            );
        }

        // An election may take longer than a client can be certain of its lease.
        let has_lost_session = self.cluster.end_session();
        if has_lost_session && term == first_term && !self.plan.moves_leader_to_victim {
            return violation("A session outlives the failure of a follower.", String::new());
        }

        if self.plan.moves_leader { self.check_transfer().await } else { Ok(()) }
    }

    fn grant_leases(&mut self) {
        let ttl = (self.ttl_us / 1_000_000).cast_signed();

        for id in [self.lease, self.lease + 1] {
            self.cluster.submit(self.leader, OpRequest::Grant { id, ttl });
        }
    }

    /// Sends the requests that are in flight when the outage begins, and returns their operations.
    fn submit_first_requests(&mut self) -> Vec<usize> {
        let node = *self.rng.pick(&self.healthy);
        let read = self.cluster.submit(node, linearizable_read());
        let write = self.submit_write();

        let mut ops = vec![read, write];
        if self.cluster.forwards_to_leader() {
            ops.push(self.cluster.submit(node, OpRequest::KeepAlive { id: self.lease }));
        }
        ops
    }

    /// A victim that cannot lead, if the plan transfers the leadership to one.
    fn unfit_transfer_target(&self) -> Option<usize> {
        let cannot_lead =
            |how: Disruption| how.is_unreachable() || matches!(how, Disruption::FillDisk);
        let &(victim, _) = self.victims.iter().find(|(_, how)| cannot_lead(*how))?;

        // A victim that rejects only this leader could succeed it, and would leave it unserved.
        let has_rival = self.victims.iter().any(|(_, how)| matches!(how, Disruption::RejectLeader));

        (self.plan.moves_leader_to_victim && !has_rival).then_some(victim)
    }

    /// Checks requests from before a failover, some time after later ones were served.
    async fn check_ended(&mut self, ops: &[usize]) -> Checked {
        let until_us = self.cluster.now_us() + READ_RETRY_US;

        while let Some(op) = ops.iter().copied().find(|op| self.cluster.outcome(*op).is_none()) {
            if has_small_limits(self.cluster.options()) {
                break;
            }
            if self.cluster.now_us() > until_us {
                return violation(
                    "A request in flight ends with the failover.",
                    self.cluster.describe(op),
                );
            }
            self.step().await?;
        }
        Ok(())
    }

    /// Checks that a transfer to a healthy member needs no election timeout.
    async fn check_transfer(&mut self) -> Checked {
        let options = self.cluster.options();
        // Without pre-votes, a victim's higher term deposes the first leader that reaches it.
        let has_pre_votes =
            options.pre_vote && !options.is_heterogeneous && !options.hardships.has_mixed_flags;
        let is_safe = has_pre_votes || self.victims.is_empty();
        let within_us = fast_failover_us(options).filter(|_| is_safe && !has_small_limits(options));

        let target = *self.rng.pick(&self.healthy);
        let has_other_leader = self.healthy_leader().is_some_and(|(node, _)| node != target);
        let Some(within_us) = within_us.filter(|_| has_other_leader) else { return Ok(()) };

        rules::move_leader(self.cluster, target);
        self.run_for(within_us).await?;

        match self.healthy_leader() {
            Some((node, _)) if node == target => Ok(()),
            _ => violation(
                "A transfer to a healthy member succeeds.",
                format!("to n{}: {:?}", target + 1, self.cluster.members()),
            ),
        }
    }

    /// Disrupts the victims. Returns whether the leader is one of them.
    fn disrupt_minority(&mut self) -> bool {
        let minority = (self.healthy.len() - 1) / 2;

        for (nth, how) in self.plan.disruptions.iter().copied().take(minority).enumerate() {
            let how = match how {
                _ if !self.cluster.supports(how) => Disruption::Kill,
                // Without that leader, the victim would be healthy.
                Disruption::RejectLeader if !self.healthy.contains(&self.leader) => {
                    Disruption::Reject
                }
                _ => how,
            };

            let followers = self.healthy_followers();
            let follower = *self.rng.pick(&followers);
            let hits_leader =
                nth == 0 && self.plan.hits_leader && !matches!(how, Disruption::RejectLeader);
            let node = if hits_leader { self.leader } else { follower };
            self.add_victim(node, how);
        }

        !self.healthy.contains(&self.leader)
    }

    /// The healthy voters other than the first leader.
    fn healthy_followers(&self) -> Vec<usize> {
        self.healthy.iter().copied().filter(|node| *node != self.leader).collect()
    }

    fn add_victim(&mut self, node: usize, how: Disruption) {
        self.healthy.retain(|other| *other != node);
        self.victims.push((node, how));

        self.cluster.note(node, || format!("outage: {how:?}"));
        self.cluster.disrupt(node, how, FOREVER_US);
    }

    /// Waits until the healthy members have replaced the leader of `term`, and returns their term.
    async fn check_failover(&mut self, term: u64) -> Checked<u64> {
        let fast_us = fast_failover_us(self.cluster.options());

        // With more victims, they may keep each other from noticing or vote for each other.
        match (self.victims.as_slice(), fast_us) {
            ([(_, Disruption::Kill)], Some(within_us)) => {
                self.check_writes_resume(within_us).await?;
            }
            ([(_, Disruption::LoseAppends)], Some(within_us))
                if self.members.iter().all(|member| self.cluster.is_healthy(member.node)) =>
            {
                self.check_leader_resigns(term, within_us).await?;
            }
            _ => {}
        }

        self.wait_for_writes("A healthy majority elects a leader and accepts writes.").await
    }

    /// Checks that a write succeeds within `within_us` after the leader's process has ended.
    async fn check_writes_resume(&mut self, within_us: u64) -> Checked {
        let op = self.submit_write();
        self.run_for(within_us).await?;

        // A request that requires a leader is refused during the election, and so is the read that
        // precedes a new token.
        let failed_with = |error: Error| self.cluster.describe(op).contains(&error.to_string());
        let was_refused = failed_with(Error::NoLeader) || failed_with(Error::LeaderChanged);
        let was_early = was_refused && self.healthy_leader().is_some();

        if self.has_succeeded(op) || was_early || has_small_limits(self.cluster.options()) {
            return Ok(());
        }
        violation(
            "Writes resume at once when the leader's process ends.",
            self.cluster.describe(op),
        )
    }

    /// Checks that the leader of `term`, whose appends are lost, is replaced within two election
    /// timeouts and one failover.
    async fn check_leader_resigns(&mut self, term: u64, failover_us: u64) -> Checked {
        let election_us = self.cluster.options().election_us();
        self.submit_write();
        self.run_for(2 * election_us + failover_us).await?;

        if self.healthy_leader().is_none_or(|(_, current_term)| current_term == term) {
            let detail = format!("{:?}", self.cluster.members());
            return violation("A leader whose appends are lost resigns.", detail);
        }
        Ok(())
    }

    /// Waits until a write succeeds that was sent under a healthy leader, and returns its term.
    async fn wait_for_writes(&mut self, invariant: &'static str) -> Checked<u64> {
        let from_us = self.cluster.now_us();

        loop {
            let leader = self.healthy_leader();
            let op = self.submit_write();

            let retry_us = self.cluster.now_us() + client_timeout_us(self.cluster.options());
            while self.cluster.outcome(op).is_none() && self.cluster.now_us() < retry_us {
                self.step().await?;
            }

            if let Some((_, term)) = leader
                && self.has_succeeded(op)
                && leader == self.healthy_leader()
            {
                return Ok(term);
            }

            if self.cluster.now_us() - from_us > RECOVERY_TIMEOUT_US {
                let detail = format!("{}\n{:?}", self.cluster.describe(op), self.cluster.members());
                return violation(invariant, detail);
            }
            self.step().await?;
        }
    }

    /// Checks for a while that the leader of `term` stays, and that every request gets a result.
    async fn check_stable(&mut self, term: u64, for_us: u64) -> Checked {
        let first_call = self.cluster.with_calls(CallGenerator::next_number);
        let ops = self.run_for(for_us).await?;
        let calls = first_call..self.cluster.with_calls(CallGenerator::next_number);

        let may_reject = has_small_limits(self.cluster.options());
        let unserved = |cluster: &C| cluster.with_calls(|all| all.first_unserved(calls.clone()));
        let is_waiting = |cluster: &C| {
            ops.iter().any(|op| cluster.outcome(*op).is_none())
                || (!may_reject && unserved(cluster).is_some())
        };

        let from_us = self.cluster.now_us();
        while is_waiting(self.cluster) && self.cluster.now_us() - from_us < RESPONSE_TIMEOUT_US {
            self.step().await?;
        }

        if self.healthy_leader().is_none_or(|(_, current_term)| current_term != term) {
            let detail = format!("after term {term}: {:?}", self.cluster.members());
            return violation("A minority does not depose a healthy leader.", detail);
        }

        let has_failed = |op: &usize| match self.cluster.outcome(*op) {
            None => true,
            Some(outcome) => matches!(outcome, Outcome::Unknown) && !may_reject,
        };
        let failed = ops.into_iter().find(has_failed).map(|op| self.cluster.describe(op));

        match failed.or_else(|| unserved(self.cluster).filter(|_| !may_reject)) {
            Some(detail) => violation("A healthy majority serves every request.", detail),
            None => Ok(()),
        }
    }

    /// Lets the clients work. Returns their operations.
    async fn run_for(&mut self, us: u64) -> Checked<Vec<usize>> {
        let until_us = self.cluster.now_us() + us;
        let mut ops = Vec::new();
        while self.cluster.now_us() < until_us {
            ops.extend(self.step().await?);
        }
        Ok(ops)
    }

    /// Sends the requests that are due, and advances the time. Returns the operations of healthy
    /// members.
    async fn step(&mut self) -> Checked<Vec<usize>> {
        let now_us = self.cluster.now_us();
        let election_us = self.cluster.options().election_us();
        let timeout_us = client_timeout_us(self.cluster.options());

        let mut ops =
            self.clients.step(self.cluster, &self.healthy, now_us.saturating_sub(timeout_us));

        if now_us >= self.renewed_us + self.ttl_us / RENEWALS_PER_TTL && self.has_lease() {
            self.renewed_us = now_us;
            let node = *self.rng.pick(&self.healthy);
            ops.push(self.cluster.submit(node, OpRequest::KeepAlive { id: self.lease }));
        }

        if now_us >= self.inspected_us + timeout_us / STEPS_PER_ELECTION {
            self.inspected_us = now_us;
            let node = *self.rng.pick(&self.healthy);
            self.cluster.inspect(node);
        }

        // A deposed leader learns of its successor late, or never.
        let is_leader_victim = !self.healthy.contains(&self.leader);
        if is_leader_victim && now_us < self.disrupted_us + DEPOSED_ELECTIONS * election_us {
            self.cluster.submit(self.leader, OpRequest::KeepAlive { id: self.lease + 1 });
            self.cluster.submit(self.leader, linearizable_read());
        }

        let step_us = self.rng.between(1, 2 * election_us / STEPS_PER_ELECTION);
        self.cluster.run_for(step_us).await;

        if !self.is_undisturbed() || self.cluster.has_failed() {
            return Err(Abort::Disturbed);
        }

        match self.cluster.with_model(|model| model.alarms.first().copied()) {
            Some(_) if self.follows_full_disk => Err(Abort::Disturbed),
            Some(alarm) if !self.interrupts_quorum() => {
                violation("A minority of full disks raises no alarm.", format!("{alarm:x?}"))
            }
            _ => Ok(ops),
        }
    }

    /// Whether the membership is still that of the start, and every member is up or down as
    /// planned.
    fn is_undisturbed(&self) -> bool {
        let is_same = |(before, now): (&MemberView, &MemberView)| {
            let is_as_planned = match self.victims.iter().find(|(node, _)| *node == now.node) {
                // A restart that was scheduled earlier may revive it.
                Some((_, Disruption::Kill | Disruption::PowerLoss)) => now.status.is_none(),
                Some(_) => true,
                None if self.returning == Some(now.node) => true,
                None => before.incarnation == now.incarnation && now.status.is_some(),
            };

            (before.node, before.is_voter) == (now.node, now.is_voter) && is_as_planned
        };

        let members = self.cluster.members();
        members.len() == self.members.len() && self.members.iter().zip(&members).all(is_same)
    }

    fn submit_write(&mut self) -> usize {
        let value = Bytes::from(format!("outage-{:x}", self.rng.next()));
        let node = *self.rng.pick(&self.healthy);
        self.cluster.submit(node, OpRequest::Write(workload::put(&KEY.into(), &value, 0)))
    }

    fn has_succeeded(&self, op: usize) -> bool {
        matches!(self.cluster.outcome(op), Some(Outcome::Ok { .. }))
    }

    fn has_lease(&self) -> bool {
        self.cluster.with_model(|model| model.leases.contains_key(&self.lease))
    }

    fn healthy_leader(&self) -> Option<(usize, u64)> {
        let mut members = self.cluster.members();
        members.retain(|member| self.healthy.contains(&member.node));
        common_leader(&members)
    }
}
