//! The database size quota, and the NOSPACE alarm.

use norn_proto::etcdserverpb as pb;
use norn_proto::etcdserverpb::alarm_request::AlarmAction;
use norn_raft::NodeId;
use prost::Message;

use crate::Error;
use crate::calls::Proposals;
use crate::command::Command;
use crate::state::State;
use crate::state::alarms::AlarmCause;
use crate::turn::Turn;

/// Maximum number of unused bytes on disk that count against the quota. Further unused bytes do not
/// count: they will be reclaimed, as etcd would reuse its free pages.
const UNUSED_BYTES_MAX: u64 = 1 << 20;
/// The data may grow to this many times the quota while a compaction is removing some of it.
const OVERSHOOT_FACTOR: u64 = 2;

/// Raises the NOSPACE alarm if the entry that is being applied exceeds the quota. The request is
/// executed in any case, because members differ in size, but must not differ in content. So its
/// caller gets no error, which would claim that it has had no effect.
///
/// A replay is not checked. The quota may have changed since, and a store that is being rebuilt
/// holds history that compactions have not removed yet.
pub(crate) fn raise_alarm_if_over_quota(
    turn: &mut Turn,
    state: &mut State,
    proposals: &mut Proposals,
    cost: u64,
) {
    let is_replay = state.applied <= state.replay_until;
    if !is_replay && !fits_quota(turn, state, cost) {
        raise_no_space(turn, state, proposals, state.id, AlarmCause { is_disk_full: false });
    }
}

/// Rejects a request that exceeds the quota, and raises the NOSPACE alarm.
pub(crate) fn check_quota(
    turn: &mut Turn,
    state: &mut State,
    proposals: &mut Proposals,
    cost: u64,
) -> Result<(), Error> {
    if fits_quota(turn, state, cost) {
        return Ok(());
    }

    raise_no_space(turn, state, proposals, state.id, AlarmCause { is_disk_full: false });
    Err(Error::NoSpace)
}

/// Whether the store would reach its quota with `cost` more bytes. What a running compaction has
/// yet to remove still counts.
pub(crate) fn is_quota_used_up(turn: &Turn, state: &State, cost: u64) -> bool {
    let Some(quota) = turn.config.quota() else { return false };
    let (on_disk, in_use) = state.db_bytes();

    on_disk.min(in_use + UNUSED_BYTES_MAX) + cost >= quota
}

/// Whether the data has grown halfway from the quota to `OVERSHOOT_FACTOR` times the quota. A
/// compaction must then stop waiting for readers, in order to end before writes are refused.
pub(crate) fn is_overshoot_half_used(turn: &Turn, state: &State) -> bool {
    let halfway = |quota: u64| quota.saturating_mul(OVERSHOOT_FACTOR + 1) / 2;
    turn.config.quota().is_some_and(|quota| state.backend.log.size_in_use() >= halfway(quota))
}

/// Whether a request of this cost may run. A compaction may have waited for a reader, where etcd's
/// would have ended, so no alarm is raised before the compaction's result is known.
fn fits_quota(turn: &Turn, state: &State, cost: u64) -> bool {
    let Some(quota) = turn.config.quota() else { return true };
    let log = &state.backend.log;
    cost == 0
        || log.size_on_disk() + cost < quota
        || !is_quota_used_up(turn, state, cost)
        || (state.store.is_compacting()
            && log.size_in_use() + cost < quota.saturating_mul(OVERSHOOT_FACTOR))
}

/// Proposes the NOSPACE alarm for a member, unless that member has the alarm already or another
/// alarm proposal is pending.
pub(crate) fn raise_no_space(
    turn: &mut Turn,
    state: &mut State,
    proposals: &mut Proposals,
    member: NodeId,
    cause: AlarmCause,
) {
    if is_alarm_proposed(state, proposals) || state.alarms.out_of_space().any(|id| id == member) {
        return;
    }

    turn.warn(
        "database space exceeded; raising alarm",
        vec![("local-member-id", state.id.to_string()), ("member-id", member.to_string())],
    );
    propose_alarm(turn, state, proposals, member, AlarmAction::Activate, cause);
}

/// Proposes to disarm the NOSPACE alarm of a member, unless an alarm proposal is pending.
pub(crate) fn disarm_no_space(
    turn: &mut Turn,
    state: &mut State,
    proposals: &mut Proposals,
    member: NodeId,
) {
    if is_alarm_proposed(state, proposals) {
        return;
    }

    let fields = vec![("member-id", member.to_string())];
    turn.info("a quorum has disk space again; disarming alarm", fields);
    propose_alarm(turn, state, proposals, member, AlarmAction::Deactivate, AlarmCause::default());
}

fn is_alarm_proposed(state: &State, proposals: &Proposals) -> bool {
    state.alarms.proposed.is_some_and(|id| proposals.contains(id))
}

fn propose_alarm(
    turn: &mut Turn,
    state: &mut State,
    proposals: &mut Proposals,
    member: NodeId,
    action: AlarmAction,
    cause: AlarmCause,
) {
    let request = pb::AlarmRequest {
        action: action.into(),
        member_id: member.0,
        alarm: pb::AlarmType::Nospace.into(),
    };
    let command = Command::Alarm(request);

    let id = proposals.propose_extended(turn, &state.auth, &command, &cause.encode_to_vec());
    state.alarms.proposed = Some(id);
}
