//! The decisions of the health model, as pure functions. `docs/internals/failover.md` shows them as
//! tables.

use std::cmp::Reverse;

use norn_raft::{Index, NodeId};

use super::condition::Condition;
use crate::members::quorum;
use crate::peers::failover::Reason;

/// Election timeouts after which a stalled member rejects clients. Shorter stalls are common with
/// network disks, and end before a client's deadline.
const REJECT_AFTER_TIMEOUTS: u32 = 3;

#[derive(Clone, Copy, Debug)]
pub(super) struct Leader {
    pub(super) id: NodeId,
    /// What is wrong with its disk or its data now.
    pub(super) fault: Option<Reason>,
    pub(super) is_out_of_space: bool,
    pub(super) is_low_on_space: bool,
    /// Whether its writes do not complete, so that it cannot vote.
    pub(super) is_blocked: bool,
    /// Whether its writes outlast their requests, so that having no leader would be no worse.
    pub(super) has_timed_out: bool,
    /// Whether it has resigned recently, and leads again.
    pub(super) is_on_probation: bool,
}

/// A voter other than the leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Voter {
    pub(super) id: NodeId,
    pub(super) is_connected: bool,
    /// `None` if it does not respond. A voter that responds without a report counts as healthy.
    pub(super) condition: Option<Condition>,
    /// Whether it has reported a condition in this term, which etcd does not, or ran Norn until it
    /// went down.
    pub(super) reports: bool,
    pub(super) is_out_of_space: bool,
    pub(super) is_low_on_space: bool,
    pub(super) has_slow_writes: bool,
    pub(super) is_solicited: bool,
    pub(super) matched: Index,
    pub(super) is_caught_up: bool,
    /// Whether it has reported for an election timeout that the entries it lacks are not arriving.
    pub(super) is_starved: bool,
}

/// Whether a member takes requests that need the log, and keeps its watch streams. A disk that is
/// full does not recover by itself, so its clients are not kept waiting.
pub(super) fn serves_clients(lacks_space: bool, blocked_ticks: u32, election_ticks: u32) -> bool {
    if lacks_space { blocked_ticks <= 1 } else { !is_hung(blocked_ticks, election_ticks) }
}

/// Whether a stall has lasted for so long that nothing should wait for its end.
pub(super) fn is_hung(stall_ticks: u32, election_ticks: u32) -> bool {
    stall_ticks >= election_ticks.saturating_mul(REJECT_AFTER_TIMEOUTS)
}

/// The member for which NOSPACE is raised: one that is out of space, if every quorum has a member
/// that is out of space, soon will be, or is down. The few writes that are still possible would
/// cost the full member its reserve, without which it could not receive the deletions.
pub(super) fn no_space(leader: &Leader, voters: &[Voter]) -> Option<NodeId> {
    // Raise no alarm if a voter sends no reports: it may lead next, and would not disarm the alarm.
    if voters.iter().any(|voter| !voter.reports) {
        return None;
    }

    let full = if leader.is_out_of_space {
        leader.id
    } else {
        voters.iter().find(|voter| voter.is_out_of_space)?.id
    };

    // A full leader counts disconnected voters as running, since it may only be cut off from them.
    // It resigns, and its successor decides.
    let is_up = |voter: &Voter| voter.is_connected || leader.is_out_of_space;
    let has_space =
        |voter: &&Voter| is_up(voter) && !voter.is_out_of_space && !voter.is_low_on_space;
    let spacious = voters.iter().filter(has_space).count()
        + usize::from(!leader.is_out_of_space && !leader.is_low_on_space);
    (spacious < quorum(voters.len() + 1)).then_some(full)
}

/// Whether some quorum responds and has no member that is out of space, and NOSPACE would not be
/// raised again.
pub(super) fn quorum_has_space(leader: &Leader, voters: &[Voter]) -> bool {
    let others = voters.iter().filter(|voter| voter.condition.is_some() && !voter.is_out_of_space);
    others.count() + usize::from(!leader.is_out_of_space) >= quorum(voters.len() + 1)
        && no_space(leader, voters).is_none()
}

/// Why the leader resigns, and for whom. It does so only for a member in a better condition that
/// can take over at once, unless it cannot write at all.
pub(super) fn resignation(leader: &Leader, voters: &[Voter]) -> Option<(Reason, NodeId)> {
    debug_assert!(voters.iter().all(|voter| voter.id != leader.id), "the leader counts twice");

    let needed = quorum(voters.len() + 1);
    let can_elect =
        |voter: &&Voter| voter.condition.is_some_and(|condition| condition < Condition::Stalled);
    let electors = || voters.iter().filter(can_elect);
    // Appends count as lost if the leader and the voters that receive them are no quorum.
    let are_appends_lost = electors().filter(|voter| !voter.is_starved).count() + 1 < needed
        && electors().any(|voter| voter.is_starved);
    let fault = if are_appends_lost { Reason::AppendsLost } else { leader.fault? };

    if leader.is_blocked && matches!(fault, Reason::DiskStalled | Reason::DiskFull) {
        return Some((fault, successor_of_blocked(leader, voters)?));
    }

    // A leader whose appends are lost has the longest log, and votes for no other.
    let can_vote = !leader.is_blocked && !are_appends_lost;
    if electors().count() + usize::from(can_vote) < needed {
        return None;
    }

    // This is the worst condition that a successor may be in.
    let worst = match fault {
        Reason::DiskFull => Condition::Slow,
        Reason::DiskStalled | Reason::Contradicted => Condition::Full,
        _ => Condition::Healthy,
    };

    // A new leader whose appends are lost never learns who has caught up. The member that it picks
    // may be unable to win, so it tries only once per probation.
    let may_guess = are_appends_lost && !leader.is_on_probation;
    let fit = electors()
        .filter(|voter| (voter.is_caught_up || may_guess) && voter.condition <= Some(worst));
    Some((fault, best(leader.id, fit)?))
}

/// The successor of a leader that cannot write, or `None` if the leader stays. The leader's
/// heartbeats keep the others from electing a new one. But its write may only be slow, and an
/// election that needs a slow vote never ends. So the leader resigns only if the others can elect a
/// successor by themselves, or if its writes outlast their requests anyway.
fn successor_of_blocked(leader: &Leader, voters: &[Voter]) -> Option<NodeId> {
    let can_vote = |voter: &&Voter| {
        voter.condition != Some(Condition::Stalled)
            && !(leader.fault == Some(Reason::DiskFull) && voter.is_out_of_space)
            && (!voter.has_slow_writes || leader.has_timed_out)
    };
    let responding = || voters.iter().filter(can_vote).filter(|voter| voter.condition.is_some());
    let all = voters.iter().filter(can_vote).count();
    let heard = responding().count();

    // A voter that the leader cannot reach may reach the others. If one of them was asked for its
    // vote, count one more voter.
    let is_solicited = responding().any(|voter| voter.is_solicited);
    let count = if leader.has_timed_out { all } else { all.min(heard + usize::from(is_solicited)) };
    if count < quorum(voters.len() + 1) {
        return None;
    }

    best(leader.id, responding())
}

/// The successor of a leader that shuts down: the best connected voter that is not stalled. Even an
/// unhealthy successor is better than no leader.
pub(super) fn successor_at_shutdown(leader: NodeId, voters: &[Voter]) -> Option<NodeId> {
    let can_lead =
        |voter: &&Voter| voter.is_connected && voter.condition != Some(Condition::Stalled);
    best(leader, voters.iter().filter(can_lead))
}

/// The best successor. Among equals it is the next ID after the leader's, in a cycle, so that every
/// member is tried.
fn best<'a>(leader: NodeId, voters: impl Iterator<Item = &'a Voter>) -> Option<NodeId> {
    // The lowest rank wins, and `false` sorts first: voters that respond and are caught up.
    let rank = |voter: &&Voter| {
        let distance = voter.id.0.wrapping_sub(leader.0);
        (
            voter.condition.is_none(),
            !voter.is_caught_up,
            voter.condition,
            Reverse(voter.matched),
            distance,
        )
    };
    voters.min_by_key(rank).map(|voter| voter.id)
}

/// Whether a member lets the others campaign first. It must still campaign in time, because it may
/// have the only complete log.
pub(super) fn campaigns_last(condition: Condition) -> bool {
    condition != Condition::Healthy
}

#[cfg(test)]
mod tests;
