//! Every kind of call succeeds at every voter of a recovered cluster. The model checks each result
//! in full, so this only has to make calls that cannot fail.
//!
//! The protocol lists the methods. A run fails if it leaves one out without a reason.

mod boundaries;
mod steps;

use std::collections::BTreeSet;

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_node::Error;

use super::calls::{CallGenerator, Caller};
use super::outage::{FREE_SPACE_DELAY_US, converge};
use super::{Cluster, MemberView};
use crate::run_plan::profile::Profile;
use crate::workload::rpc::{METHODS, Request};

const INVARIANT: &str = "Every kind of call succeeds on a recovered cluster.";
/// Time for one call, and for its retries. A member with tiny steps of background work needs long
/// for a compaction or a snapshot.
const CALL_TIMEOUT_US: u64 = 60_000_000;
const RETRY_PAUSE_US: u64 = 500_000;

/// Refusals that end by themselves. A member must have been connected for five seconds before the
/// membership may change, and a learner must have caught up.
const TRANSIENT_REFUSALS: [Error; 5] = [
    Error::Unhealthy,
    Error::MemberNotEnoughStarted,
    Error::LearnerNotReady,
    Error::TooManyRequests,
    Error::ProposalDropped,
];

/// Why the calls end early.
enum Abort {
    /// Something has happened that may make a call fail, such as the late effect of a fault.
    Disturbed,
    Violation(Failure),
}

type Step<T = ()> = Result<T, Abort>;

struct Drill<'a, C> {
    cluster: &'a mut C,
    /// The machine that gets the calls.
    node: usize,
    /// The methods that have succeeded or were left out for a reason, in lower case.
    covered: BTreeSet<String>,
}

/// Makes the calls in all seeds that have users or no faults, and in half of the others.
pub(crate) async fn run(cluster: &mut impl Cluster) -> CheckResult {
    let options = cluster.options();
    let has_users = cluster.with_calls(CallGenerator::may_enable_authentication);
    let is_calm = options.profile == Profile::Calm;
    let is_drawn = has_users || is_calm || options.rng_for("every call").below(2) == 0;
    let is_possible =
        options.has_drills && options.overlap().is_none() && options.profile != Profile::Busy;
    if !is_drawn || !is_possible || cluster.with_log(|log| log.lost_at.is_some()) {
        return Ok(());
    }

    let now_us = cluster.now_us();
    cluster.run_for(FREE_SPACE_DELAY_US).await;
    cluster.settle(now_us).await;

    let mut drill = Drill { cluster, node: 0, covered: BTreeSet::new() };
    match drill.call_all().await {
        Ok(()) => check_all_covered(&drill.covered)?,
        Err(Abort::Disturbed) => {}
        Err(Abort::Violation(failure)) => return Err(failure),
    }

    converge(drill.cluster).await.map(drop)
}

fn check_all_covered(covered: &BTreeSet<String>) -> CheckResult {
    match METHODS.iter().find(|method| !covered.contains(*method)) {
        Some(method) => Err(Failure::new(INVARIANT, format!("{method} is never called"))),
        None => Ok(()),
    }
}

impl<C: Cluster> Drill<'_, C> {
    async fn call_all(&mut self) -> Step {
        self.converge().await?;
        let voters: Vec<MemberView> =
            self.cluster.members().into_iter().filter(|member| member.is_voter).collect();
        let chosen = self.cluster.options().rng_for("every call's member").pick(&voters).node;

        for voter in &voters {
            self.node = voter.node;
            self.use_keys().await?;
            self.use_leases().await?;
            self.use_lock_services().await?;
            self.use_maintenance().await?;
            self.manage_users().await?;

            // These take seconds, so each seed makes them at one member.
            if voter.node == chosen {
                self.reach_key_limit().await?;
                self.share_large_events().await?;
                self.use_authentication().await?;
                self.change_membership().await?;
            }
            self.take_leadership(voter.id).await?;
        }
        Ok(())
    }

    /// Returns the leader, once all members have applied the same entries.
    async fn converge(&mut self) -> Step<usize> {
        converge(self.cluster).await.map_err(Abort::Violation)?.ok_or(Abort::Disturbed)
    }

    /// Records methods that this run cannot call.
    fn leave_out(&mut self, methods: &[&str]) {
        self.covered.extend(methods.iter().map(|method| method.to_lowercase()));
    }

    async fn call(&mut self, request: Request) -> Step<Bytes> {
        self.call_at(self.node, request, Caller::Root).await
    }

    /// Makes a call that must succeed.
    async fn call_at(&mut self, node: usize, request: Request, caller: Caller) -> Step<Bytes> {
        match self.try_call(node, &request, caller).await? {
            Ok(body) => {
                self.covered.insert(request.method_name().to_lowercase());
                Ok(body)
            }
            Err(error) => Err(violation(node, &request, &format!("{error:?}"))),
        }
    }

    /// Makes a call, and repeats it after a transient refusal. An error is returned only if nothing
    /// has disturbed the cluster meanwhile.
    async fn try_call(
        &mut self,
        node: usize,
        request: &Request,
        caller: Caller,
    ) -> Step<Result<Bytes, Error>> {
        let deadline_us = self.cluster.now_us() + CALL_TIMEOUT_US;
        let before = self.leadership();

        loop {
            let result = self.send_and_wait(node, request, caller.clone(), deadline_us).await;
            let Err(error) = &result else { return Ok(result) };

            if self.is_disturbed(&before, error) {
                return Err(Abort::Disturbed);
            }
            if !TRANSIENT_REFUSALS.contains(error) || self.cluster.now_us() >= deadline_us {
                return Ok(result);
            }
            self.cluster.run_for(RETRY_PAUSE_US).await;
        }
    }

    /// A server builds these services from other calls, so the tier makes and checks their calls.
    async fn use_lock_services(&mut self) -> Step {
        let before = self.leadership();

        match self.cluster.call_lock_services(self.node).await {
            Ok(()) => Ok(()),
            Err(error) if self.is_disturbed(&before, &error) => Err(Abort::Disturbed),
            Err(error) => {
                let detail = format!("n{}: the Lock or Election service: {error:?}", self.node + 1);
                Err(Abort::Violation(Failure::new(INVARIANT, detail)))
            }
        }
    }

    async fn send_and_wait(
        &mut self,
        node: usize,
        request: &Request,
        caller: Caller,
        deadline_us: u64,
    ) -> Result<Bytes, Error> {
        let number = self.cluster.with_calls(CallGenerator::next_number);
        self.cluster.send_call(node, |calls, _, target| {
            calls.call_to_await(target, request.clone(), caller)
        });

        // Polls become rarer, so that a slow call costs few of them.
        let options = self.cluster.options();
        let mut pause_us = options.latency_us + options.disk_us;
        while self.cluster.now_us() < deadline_us && !self.cluster.has_failed() {
            if let Some(result) = self.cluster.with_calls(|calls| calls.awaited_result(number)) {
                return result;
            }
            self.cluster.run_for(pause_us).await;
            pause_us += pause_us / 2;
        }
        Err(Error::DeadlineExceeded)
    }

    /// The incarnation and the term of each voter. They change if a fault strikes late, such as a
    /// failed sync that was armed during the fault phase.
    fn leadership(&self) -> Vec<(u64, Option<u64>)> {
        let voters = self.cluster.members().into_iter().filter(|member| member.is_voter);

        voters.map(|voter| (voter.incarnation, voter.status.map(|status| status.term))).collect()
    }

    /// Whether an error has a cause. `before` is the leadership from before the call.
    fn is_disturbed(&self, before: &[(u64, Option<u64>)], error: &Error) -> bool {
        self.cluster.has_failed() || self.leadership() != before || self.is_excused(error)
    }

    /// Whether the run's own limits, or damage that a member has not repaired yet, explain an
    /// error. The model has already demanded a cause for it.
    fn is_excused(&self, error: &Error) -> bool {
        let options = self.cluster.options();
        let has_short_timeout = options.limits.request_ms < norn_node::Limits::default().request_ms;
        let may_have_damage = options.rot_every_us + options.stray_every_us > 0;

        match error {
            Error::Timeout | Error::TimeoutWaitAppliedIndex | Error::TransferTimeout => {
                has_short_timeout
            }
            Error::Storage(_) | Error::Corrupt | Error::Stopped => may_have_damage,
            _ => false,
        }
    }
}

fn violation(node: usize, request: &Request, problem: &str) -> Abort {
    Abort::Violation(Failure::new(INVARIANT, format!("n{}: {request:?}\n{problem}", node + 1)))
}
