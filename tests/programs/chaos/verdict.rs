//! Compares a step of the server under test with the same step of etcd. `docs/internals/testing.md`
//! states the rule.
//!
//! Steps are compared one by one, and each has at most one cause for an election. Sums over a
//! schedule would add up the randomness of several elections, and would let a fast failover hide an
//! outage.

use std::fmt::{self, Display};
use std::time::{Duration, Instant};

use crate::chaos::schedule::ELECTION_TIMEOUT;

/// The longest time between two responses while a cluster serves: some of the probe's requests go
/// to faulty members.
pub(crate) const RESOLUTION: Duration = Duration::from_millis(300);
/// The shortest silence of a leader after which an election timer may expire: the timeout, less a
/// heartbeat interval since the last heartbeat, and one for the phase of the follower's clock.
const SILENCE_MIN: Duration = Duration::from_millis(800);
/// A few per cent of the elections have a split vote. More than two in a row are not chance.
const SPLIT_VOTES_MAX: u32 = 2;

/// What a step did to the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Impact {
    #[default]
    None,
    /// It was cut off from a quorum for this time, as measured.
    Silent(Duration),
    /// It was stopped, or its disk was full, hung or slow for seconds.
    LeaderFault,
    /// A majority was faulty for seconds.
    QuorumLoss,
}

/// The measurements of one step. It ends when the cluster has a leader and serves.
#[derive(Clone, Debug, Default)]
pub(crate) struct Step {
    pub name: String,
    pub impact: Impact,
    pub length: Duration,
    /// Time without service.
    pub outage: Duration,
    /// The increase of the term.
    pub elections: u32,
    /// The elections without a winner.
    pub split_votes: u32,
    /// Time for which the machine did not run the test itself.
    pub stall: Duration,
    /// Time from the kill of the leader to the next acknowledged write.
    pub failover: Option<Duration>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Difference {
    Outage { step: String, subject: Duration, reference: Duration, limit: Duration },
    Elections { step: String, subject: u32, reference: u32 },
}

impl Step {
    fn has_leader_fault(&self) -> bool {
        match self.impact {
            Impact::None => self.stall >= SILENCE_MIN,
            Impact::Silent(time) => time + self.stall >= SILENCE_MIN,
            Impact::LeaderFault | Impact::QuorumLoss => true,
        }
    }

    /// The part of the outage that may be due to chance, and not to the server.
    fn allowance(&self) -> Duration {
        if self.elections == 0 || !self.has_leader_fault() {
            return self.stall;
        }

        // Two election timers that start together differ by less than one timeout. When a quorum
        // returns, they have been running, and expire after anything up to two.
        let timers = u32::from(self.impact == Impact::QuorumLoss)
            + 2 * self.split_votes.min(SPLIT_VOTES_MAX);
        self.stall + RESOLUTION + ELECTION_TIMEOUT * timers
    }
}

/// The steps in which `subject` did worse than `reference`.
pub(crate) fn differences(subject: &[Step], reference: &[Step]) -> Vec<Difference> {
    let mut found = Vec::new();
    // A leader may resign for its slow disk just as that step ends.
    let mut is_election_due = false;

    for (ours, theirs) in subject.iter().zip(reference) {
        assert_eq!(ours.name, theirs.name, "the schedule alone determines the steps");

        let limit = theirs.outage + ELECTION_TIMEOUT + ours.allowance();
        if ours.outage > limit {
            found.push(Difference::Outage {
                step: ours.name.clone(),
                subject: ours.outage,
                reference: theirs.outage,
                limit,
            });
        }

        let elections_max = theirs.elections + u32::from(is_election_due);
        if ours.elections > elections_max && !ours.has_leader_fault() {
            found.push(Difference::Elections {
                step: ours.name.clone(),
                subject: ours.elections,
                reference: theirs.elections,
            });
        }

        is_election_due = ours.impact == Impact::LeaderFault && ours.elections == 0;
    }
    found
}

/// The time without service from `start` to `end`, given the times of all successful responses in
/// ascending order.
pub(crate) fn outage(start: Instant, end: Instant, responses: &[Instant]) -> Duration {
    let within = responses.iter().copied().filter(|at| (start..end).contains(at));
    let times: Vec<Instant> = [start].into_iter().chain(within).chain([end]).collect();
    times.windows(2).map(|pair| (pair[1] - pair[0]).saturating_sub(RESOLUTION)).sum()
}

impl Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Difference::Outage { step, subject, reference, limit } => write!(
                f,
                "step {step}: no service for {subject:.2?}, etcd {reference:.2?}, limit {limit:.2?}"
            ),
            Difference::Elections { step, subject, reference } => write!(
                f,
                "step {step}: {subject} elections without a fault of the leader, etcd {reference}"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn step(impact: Impact, outage_ms: u64, elections: u32) -> Step {
        Step { impact, outage: ms(outage_ms), elections, ..Step::default() }
    }

    fn passes(subject: &Step, reference: &Step) -> bool {
        differences(std::slice::from_ref(subject), std::slice::from_ref(reference)).is_empty()
    }

    #[test]
    fn outage_limit_is_etcds_plus_a_timeout_and_the_allowance() {
        let killed = step(Impact::LeaderFault, 0, 1);
        for (subject, limit_ms) in [
            (step(Impact::None, 0, 0), 1_900),
            (step(Impact::QuorumLoss, 0, 0), 1_900),
            (Step { stall: ms(150), ..step(Impact::None, 0, 0) }, 2_050),
            (Step { split_votes: 1, ..step(Impact::None, 0, 1) }, 1_900),
            (killed.clone(), 2_200),
            (step(Impact::QuorumLoss, 0, 1), 3_200),
            (Step { elections: 2, split_votes: 1, ..killed.clone() }, 4_200),
            (Step { elections: 9, split_votes: 8, ..killed }, 6_200),
        ] {
            let etcd = step(Impact::LeaderFault, 900, 1);
            assert!(
                passes(&Step { outage: ms(limit_ms), ..subject.clone() }, &etcd),
                "{subject:?}"
            );
            assert!(!passes(&Step { outage: ms(limit_ms + 1), ..subject }, &etcd), "{limit_ms}");
        }
    }

    #[test]
    fn extra_election_needs_a_fault_of_the_leader() {
        let quiet = Step::default();
        for (impact, stall_ms, is_allowed) in [
            (Impact::None, 0, false),
            (Impact::None, 800, true),
            (Impact::Silent(ms(600)), 0, false),
            (Impact::Silent(ms(600)), 200, true),
            (Impact::Silent(ms(2_500)), 0, true),
            (Impact::LeaderFault, 0, true),
            (Impact::QuorumLoss, 0, true),
        ] {
            let subject = Step { stall: ms(stall_ms), ..step(impact, 0, 1) };
            assert_eq!(passes(&subject, &quiet), is_allowed, "{subject:?}");
        }
        assert!(passes(&step(Impact::None, 0, 1), &step(Impact::None, 0, 1)));
        assert!(!passes(&step(Impact::None, 0, 2), &step(Impact::None, 0, 1)));
    }

    /// Schedule 8820.
    #[test]
    fn one_election_may_follow_a_fault_of_the_leader_late() {
        let reference = [step(Impact::LeaderFault, 0, 0), Step::default()];
        for (during, after, is_allowed) in [(0, 1, true), (1, 1, false), (0, 2, false)] {
            let subject = [step(Impact::LeaderFault, 0, during), step(Impact::None, 0, after)];
            assert_eq!(differences(&subject, &reference).is_empty(), is_allowed, "{subject:?}");
        }
    }

    #[test]
    fn fast_failover_does_not_offset_another_step() {
        let subject = [step(Impact::LeaderFault, 0, 1), step(Impact::None, 1_500, 0)];
        let reference = [step(Impact::LeaderFault, 1_800, 1), step(Impact::None, 0, 0)];
        assert!(matches!(differences(&subject, &reference)[..], [Difference::Outage { .. }]));
    }

    #[test]
    fn outage_sums_the_gaps_within_the_step() {
        let zero = Instant::now();
        let between = |start, end, responses: &[u64]| {
            let responses: Vec<Instant> = responses.iter().map(|at| zero + ms(*at)).collect();
            outage(zero + ms(start), zero + ms(end), &responses)
        };
        assert_eq!(between(0, 500, &[100, 300, 400]), ms(0));
        assert_eq!(between(0, 2_000, &[100, 800, 900, 1_900]), ms(400 + 700));
        assert_eq!(between(1_000, 2_000, &[100, 5_000]), ms(700));
    }
}
