//! The database size quota.

use norn_proto::etcdserverpb as pb;
use norn_raft::NodeId;

use crate::calls::Proposals;
use crate::command::Command;
use crate::state::State;
use crate::turn::Turn;
use crate::{Error, Reader};

/// Like [`check_quota`], for the entry that is being applied. The request is executed in any case,
/// and only its caller gets the error: members differ in size, but must not differ in content.
///
/// A replay is not checked. The quota may have changed since, and a store that is being rebuilt
/// holds history that compactions have not removed yet.
pub(crate) fn check_quota_at_apply<R: Reader>(
    turn: &mut Turn,
    state: &mut State<R>,
    proposals: &mut Proposals,
    cost: u64,
) -> Result<(), Error> {
    match state.applied <= state.replay_until {
        true => Ok(()),
        false => check_quota(turn, state, proposals, cost),
    }
}

/// Rejects a request that exceeds the quota, and raises the NOSPACE alarm.
pub(crate) fn check_quota<R: Reader>(
    turn: &mut Turn,
    state: &mut State<R>,
    proposals: &mut Proposals,
    cost: u64,
) -> Result<(), Error> {
    let fits = match turn.config.quota() {
        Some(quota) if cost > 0 => state.db_bytes().0 + cost < quota,
        _ => true,
    };
    if fits {
        return Ok(());
    }
    raise_no_space(turn, state, proposals, state.id);
    Err(Error::NoSpace)
}

/// Raises the NOSPACE alarm for a member.
pub(crate) fn raise_no_space<R: Reader>(
    turn: &mut Turn,
    state: &mut State<R>,
    proposals: &mut Proposals,
    member: NodeId,
) {
    let alarm = (member.0, i32::from(pb::AlarmType::Nospace));
    let is_proposed = state.alarms.proposed.is_some_and(|id| proposals.contains(id));
    if is_proposed || state.alarms.raised.contains(&alarm) {
        return;
    }
    turn.warn(
        "database space exceeded; raising alarm",
        vec![("local-member-id", state.id.to_string()), ("member-id", member.to_string())],
    );
    let request = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: member.0,
        alarm: pb::AlarmType::Nospace.into(),
    };
    let id = proposals.propose_internal(turn, &state.auth, &Command::Alarm(request));
    state.alarms.proposed = Some(id);
}
