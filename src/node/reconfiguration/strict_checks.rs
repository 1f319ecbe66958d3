//! The checks of `--strict-reconfig-check`, which refuse a membership change that could cost the
//! quorum.

use norn_knobs::sometimes;
use norn_raft::NodeId;

use crate::Error;
use crate::members::{Member, Members, quorum};
use crate::peers::liveness::PeerLiveness;
use crate::state::State;
use crate::turn::Turn;

/// Minimum age of a connection for a member to count as connected in the reconfiguration check.
const CONNECTED_MS: u64 = 5_000;

/// The strict check of an addition: the connected voters must be a quorum with one more.
pub(super) fn check_addition(
    turn: &Turn,
    state: &State,
    liveness: &PeerLiveness,
    is_learner: bool,
) -> Result<(), Error> {
    if !turn.config.strict_reconfig_check {
        return Ok(());
    }
    if !is_learner && !state.members.can_add_voter() {
        return Err(Error::MemberNotEnoughStarted);
    }

    let voters = state.members.voters().count();
    if voters > 1 && connected_count(turn, state, liveness, None) < quorum(voters + 1) {
        return Err(Error::Unhealthy);
    }
    Ok(())
}

/// The strict check of a removal: the other connected voters must be a quorum.
pub(super) fn check_removal(
    turn: &Turn,
    state: &State,
    liveness: &PeerLiveness,
    id: u64,
) -> Result<(), Error> {
    let is_voter = state.members.member(id).is_some_and(|member| !member.is_learner);
    if !turn.config.strict_reconfig_check || !is_voter {
        return Ok(());
    }
    if !state.members.can_remove_voter(id) {
        return Err(Error::MemberNotEnoughStarted);
    }

    let id = NodeId(id);
    // A connection of any age (0 ms) counts. Removing a voter that is down costs no vote.
    let is_connected = id == state.id || liveness.is_connected(turn.now, id, 0);
    let voters = state.members.voters().count();
    if is_connected && connected_count(turn, state, liveness, Some(id)) < quorum(voters - 1) {
        sometimes!("the removal of a voter would cost the quorum");
        return Err(Error::Unhealthy);
    }
    Ok(())
}

/// The strict check of a promotion: the started voters must be a quorum with one more.
pub(super) fn check_promotion(turn: &Turn, members: &Members) -> Result<(), Error> {
    if turn.config.strict_reconfig_check && !members.can_promote() {
        return Err(Error::MemberNotEnoughStarted);
    }
    Ok(())
}

/// Number of voters that have been connected long enough, including this member and excluding
/// `without`.
fn connected_count(
    turn: &Turn,
    state: &State,
    liveness: &PeerLiveness,
    without: Option<NodeId>,
) -> usize {
    let voters = state.members.voters().map(Member::node_id).filter(|id| Some(*id) != without);
    voters
        .filter(|id| *id == state.id || liveness.is_connected(turn.now, *id, CONNECTED_MS))
        .count()
}
