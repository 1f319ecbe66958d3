//! Rules: "when X happens on a member, do Y". Many bugs need a fault or a request inside a window
//! of microseconds, which faults at random times almost never hit.
//!
//! Trigger, target, action and delay are drawn independently, so every combination can occur.

use norn_harness::disruption::Disruption;
use norn_harness::fault::Direction;
use norn_harness::rng::Rng;

use crate::run_plan::focus::Focus;
use crate::run_plan::options::Options;
use crate::run_plan::profile::Profile;
use crate::run_plan::reductions::{EPISODES, keeps};

/// A change in a member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    Started,
    Campaigning,
    NewTerm,
    Elected,
    /// Every turn of a leader.
    Leading,
    SteppedDown,
    TransferringLeadership,
    /// A follower has the first entry of a new term, which may have replaced others.
    EntryOfNewTerm,
    UncommittedEntries,
    WaitingRead,
    LogCompacted,
    Exporting,
    InstallingSnapshot,
    MembershipChanging,
    MembershipChanged,
    CompactionStarted,
    CompactionFinished,
    /// A write that ends by renaming a file is in flight.
    ReplacingFile,
    /// The collector copies the live records of a segment.
    CopyingSegment,
    LeaseAboutToExpire,
    LeaseEnded,
    AlarmChanged,
}

/// Three retries of a write that lacks space. Their interval does not scale with the election
/// timeout, as the length of other faults does.
const WRITE_RETRIES_US: u64 = 1_500_000;

const TRIGGERS: [Trigger; 22] = [
    Trigger::Started,
    Trigger::Campaigning,
    Trigger::NewTerm,
    // Logs diverge when leaders fail in quick succession, so this is the most frequent trigger.
    Trigger::Elected,
    Trigger::Elected,
    Trigger::Elected,
    Trigger::SteppedDown,
    Trigger::TransferringLeadership,
    Trigger::EntryOfNewTerm,
    Trigger::UncommittedEntries,
    Trigger::WaitingRead,
    Trigger::LogCompacted,
    Trigger::Exporting,
    Trigger::InstallingSnapshot,
    Trigger::MembershipChanging,
    Trigger::MembershipChanged,
    Trigger::CompactionStarted,
    Trigger::CompactionFinished,
    Trigger::ReplacingFile,
    Trigger::LeaseAboutToExpire,
    Trigger::LeaseEnded,
    Trigger::AlarmChanged,
];

/// The members that an action applies to, relative to the one that fired the trigger.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    Same,
    Leader,
    /// One of the others, selected by this number.
    Other(usize),
    AllOthers,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    Disrupt {
        how: Disruption,
        for_us: u64,
    },
    /// Concurrent writes.
    Write {
        count: u64,
    },
    /// A linearizable read.
    Read,
    /// A lease with the shortest TTL.
    GrantLease,
    RenewLease,
    /// A compaction at the current revision.
    Compact,
    Defragment,
    /// Asks the leader to transfer its leadership to the target.
    MoveLeader,
    /// Only in runs with an operator.
    ChangeMembership,
    /// Only in the cluster tier. The number selects the scenario.
    StartScenario {
        draw: u64,
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    /// Time since the trigger fired.
    pub after_us: u64,
    pub target: Target,
    pub action: Action,
}

#[derive(Clone, Debug)]
pub(crate) struct Rule {
    /// Time before which the trigger is ignored.
    pub from_us: u64,
    pub trigger: Trigger,
    /// How often the rule fires at most.
    pub times: u64,
    /// Time after a firing for which the trigger is ignored.
    pub interval_us: u64,
    /// The steps of successive firings, which are used in rotation.
    pub firings: Vec<Vec<Step>>,
}

/// Enough writes for a log to move past what the smallest settings retain.
const WRITES_MAX: u64 = 40;
/// Different firings of a rule that recurs throughout the fault phase. Few fire more often.
const FIRINGS: usize = 16;

/// Draws the rules of a run, and returns those that it keeps and the number of all. To the
/// shrinker they are faults, numbered from `first_fault`.
pub(crate) fn draw(options: &Options, first_fault: usize) -> (Vec<Rule>, usize) {
    let whole = options.unreduced();
    let mut rng = Rng::new(options.seed ^ 0x0052_756c_6573);

    let count = match options.profile {
        Profile::Calm | Profile::Busy => 0,
        _ if options.focus() == Focus::Overlap => 0,
        Profile::Swarm if rng.chance_permille(400) => 0,
        Profile::Swarm | Profile::Storm | Profile::Client => rng.between(1, 6),
        Profile::Ruin => rng.between(4, 12),
    } as usize;
    let mut rules: Vec<Rule> = (0..count).map(|_| draw_rule(&whole, &mut rng)).collect();
    rules.extend(draw_recurring_rules(&whole, &mut rng));
    let drawn_count = rules.len();

    let is_kept = |(number, rule): &(usize, Rule)| {
        let is_off = rule.trigger == Trigger::InstallingSnapshot
            && rule.interval_us > 0
            && options.snapshot_crash_permille != whole.snapshot_crash_permille;
        options.has_drills && !is_off && keeps(options.less.faults.as_ref(), *number)
    };
    let kept = (first_fault..).zip(rules).filter(is_kept).map(|(_, rule)| rule).collect();

    (kept, drawn_count)
}

/// Draws the rules that recur throughout the fault phase.
fn draw_recurring_rules(options: &Options, rng: &mut Rng) -> Vec<Rule> {
    let snapshot_crash_every_us =
        100_000_000_u64.checked_div(options.snapshot_crash_permille).unwrap_or(0);
    let intervals = [
        (Trigger::Elected, options.election_fault_every_us),
        (Trigger::Leading, options.leader_pause_every_us),
        (Trigger::InstallingSnapshot, snapshot_crash_every_us),
        (Trigger::CopyingSegment, options.full_every_us),
    ];

    let mut rules = Vec::new();
    for (trigger, interval_us) in intervals.into_iter().filter(|(_, every_us)| *every_us > 0) {
        let firings = (0..FIRINGS).map(|_| draw_disruption(options, rng, trigger)).collect();
        let from_us = rng.below(interval_us);
        rules.push(Rule { from_us, trigger, times: u64::MAX, interval_us, firings });
    }
    rules
}

/// Draws the episodes that the recovered cluster has while it is idle. They have no trigger.
pub(crate) fn draw_episodes(options: &Options) -> Vec<Vec<Step>> {
    let whole = options.unreduced();
    let mut rng = options.rng_for("episodes");
    let count = match options.focus() {
        _ if !options.has_drills || options.profile.is_fault_free() => 0,
        _ if options.less.off.contains(&EPISODES) => 0,
        Focus::Watches | Focus::Requests | Focus::Overlap => 0,
        Focus::Leases => rng.between(1, 3),
        _ => rng.below(3),
    };

    // The lease is work that the cluster must finish on its own, whatever the steps do.
    let grant = Step { after_us: 0, target: Target::Same, action: Action::GrantLease };
    (0..count).map(|_| [vec![grant], draw_steps(&whole, &mut rng)].concat()).collect()
}

fn draw_rule(options: &Options, rng: &mut Rng) -> Rule {
    use Trigger::*;

    let triggers: &[Trigger] = match options.focus() {
        Focus::Consensus => &TRIGGERS[..11],
        Focus::Membership => &[MembershipChanging, MembershipChanged, Elected, InstallingSnapshot],
        Focus::Storage => &[
            CompactionStarted,
            CompactionFinished,
            ReplacingFile,
            ReplacingFile,
            Exporting,
            InstallingSnapshot,
            Started,
        ],
        Focus::Leases => &[LeaseAboutToExpire, LeaseEnded, Elected],
        _ => &TRIGGERS,
    };

    let mut steps = draw_steps(options, rng);

    // In addition to the other steps, so that the core tier loses none.
    let one_in = if matches!(options.focus(), Focus::Requests | Focus::Watches) { 2 } else { 6 };
    if rng.below(one_in) == 0 {
        let after_us = draw_delay_us(options, rng);
        let action = Action::StartScenario { draw: rng.next() };
        steps.push(Step { after_us, target: rng.pick(&steps).target, action });
    }

    Rule {
        firings: vec![steps],
        from_us: rng.below(options.safety_us * 3 / 4),
        trigger: *rng.pick(triggers),
        times: *rng.pick(&[1, 1, 2, 5]),
        interval_us: 0,
    }
}

/// One firing of a recurring rule: the member is disrupted within a few delays.
fn draw_disruption(options: &Options, rng: &mut Rng, trigger: Trigger) -> Vec<Step> {
    use Disruption::{FillDisk, HangDisk, Isolate, Pause, PowerLoss};

    let (kinds, half_elections): (&[Disruption], _) = match trigger {
        // It is deposed meanwhile, and does not know it.
        Trigger::Leading => (&[Pause, Pause, Pause, HangDisk], 2..10),
        Trigger::InstallingSnapshot => (&[PowerLoss], 0..1),
        Trigger::CopyingSegment => (&[FillDisk, FillDisk, PowerLoss], 2..12),
        _ => (
            &[
                PowerLoss,
                Pause,
                Isolate(Direction::Both),
                Isolate(Direction::Out),
                Isolate(Direction::In),
            ],
            1..8,
        ),
    };

    let half_us = options.election_us() / 2;
    let for_us = rng.between(half_elections.start * half_us + 1, half_elections.end * half_us);
    let after_us = rng.below(3 * (options.latency_us + options.disk_us));

    let how = *rng.pick(kinds);
    let for_us = for_us + if matches!(how, FillDisk) { WRITE_RETRIES_US } else { 0 };

    let step = |after_us, action| Step { after_us, target: Target::Same, action };
    let mut steps = vec![step(after_us, Action::Disrupt { how, for_us })];
    if trigger == Trigger::Elected {
        // It overlaps with a change that the former leader has left unfinished.
        steps.push(step(after_us / 2, Action::ChangeMembership));
    }
    steps
}

fn draw_steps(options: &Options, rng: &mut Rng) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut after_us = 0;

    for _ in 0..rng.between(1, 4) {
        after_us += draw_delay_us(options, rng);
        let target = draw_target(rng);

        for action in draw_actions(options, rng) {
            steps.push(Step { after_us, target, action });
        }
    }

    steps
}

fn draw_target(rng: &mut Rng) -> Target {
    let other = Target::Other(rng.below(8) as usize);

    *rng.pick(&[Target::Same, Target::Same, Target::Same, Target::Leader, other, Target::AllOthers])
}

/// Draws actions that have the same time and target.
fn draw_actions(options: &Options, rng: &mut Rng) -> Vec<Action> {
    // A leader that survives a disruption takes other paths than one that is replaced.
    let longest_us = *rng.pick(&[1, 4, 4]) * options.election_us();
    let for_us = rng.between(options.election_us() / 4, longest_us);
    let disrupt = |how| Action::Disrupt { how, for_us };
    let write = Action::Write { count: rng.between(1, WRITES_MAX) };

    // Half of the steps are typical of the focus.
    match (options.focus(), rng.below(32)) {
        (Focus::Storage, 16..22) => vec![disrupt(Disruption::HangBackgroundWrites), write],
        (Focus::Storage, 22..25) => vec![disrupt(Disruption::FillDisk), write],
        (Focus::Storage, 25..) => vec![Action::Compact, Action::Defragment],
        (Focus::Membership, 16..) => vec![Action::ChangeMembership, write],
        (Focus::Leases, 16..19) => vec![Action::GrantLease],
        // More than a leader revokes at once.
        (Focus::Leases, 19..22) => vec![Action::GrantLease; 12],
        (Focus::Leases, 22..26) => vec![Action::RenewLease],
        (Focus::Leases, 26..) => vec![disrupt(Disruption::Pause)],
        (_, draw) => match draw % 16 {
            0..6 => vec![disrupt(*rng.pick(&Disruption::MASKED))],
            6 | 7 => vec![disrupt(*rng.pick(&Disruption::SLOWING))],
            // On a leader, these two make a log that diverges from its successor's.
            8 => vec![disrupt(Disruption::Isolate(Direction::Both)), write],
            9 => vec![disrupt(Disruption::Isolate(Direction::Out)), write],
            10 => vec![write],
            11 => vec![Action::Read],
            12 => vec![*rng.pick(&[Action::GrantLease, Action::RenewLease])],
            13 => vec![*rng.pick(&[Action::Compact, Action::Compact, Action::Defragment])],
            14 => vec![Action::MoveLeader],
            _ => vec![Action::ChangeMembership],
        },
    }
}

/// No delay, a few network and disk delays, or about an election.
fn draw_delay_us(options: &Options, rng: &mut Rng) -> u64 {
    let io_us = 3 * (options.latency_us + options.disk_us);
    let most_us = *rng.pick(&[1, 1, io_us, io_us, 2 * options.election_us()]);
    rng.below(most_us)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run_plan::reductions::Reductions;

    #[test]
    fn removing_a_rule_keeps_the_others() {
        let mut options = Options::draw(1, Profile::Ruin, None);
        let (all, count) = draw(&options, 10);
        assert_eq!(all.len(), count);
        Reductions::parse("faults=3,11:us=1000:nodes=1").unwrap().apply(&mut options);
        let (kept, drawn) = draw(&options, 10);
        assert_eq!((format!("{kept:?}"), drawn), (format!("{:?}", &all[1..2]), count));
    }
}
