//! A member refuses the calls that it must refuse, and does not refuse a safe membership change.
//! docs/reference/flags.md, and etcd's rules for learners.

use norn_harness::demand;
use norn_harness::failure::CheckResult;
use norn_node::{Error, Method, Node};
use norn_proto::etcdserverpb as pb;

use super::Turn;
use super::calls::Call;

/// Whether `--strict-reconfig-check` forbids the call: no quorum of the new voters has started.
/// `None` if the call is malformed or does not change the voters.
fn is_unsafe_change(node: &Node, call: &Call) -> Option<bool> {
    let members = node.members();
    // Each voter after the change has a flag. An added voter has not started, and a promoted one
    // has.
    let mut started: Vec<bool> = members.voters().map(|member| member.is_started()).collect();
    match call.method {
        // Adding to a sole voter counts as safe, or the cluster could never grow.
        Method::MemberAdd if started == [true] => return Some(false),
        Method::MemberAdd if !call.request::<pb::MemberAddRequest>()?.is_learner => {
            started.push(false);
        }
        Method::MemberPromote => started.push(true),
        Method::MemberRemove => {
            let id = call.request::<pb::MemberRemoveRequest>()?.id;
            started.remove(members.voters().position(|member| member.id == id)?);
        }
        _ => return None,
    }

    let is_minority = 2 * started.iter().filter(|is_started| **is_started).count() <= started.len();
    Some(node.config().strict_reconfig_check && is_minority)
}

/// Why a call that has just arrived must not succeed.
pub(super) fn due(node: &Node, call: &Call, was_compacting: bool) -> Option<&'static str> {
    let config = node.config();
    match call.method {
        // No refusal is required: the member may examine such a call in a later turn, and so in
        // another state.
        _ if call.has_token => None,
        Method::Put | Method::DeleteRange | Method::Txn | Method::LeaseGrant | Method::Compact
            if node.is_learner() =>
        {
            Some("it is a learner")
        }
        Method::Put | Method::LeaseGrant => {
            // A turn's background work may add this much after the call was examined.
            let slack = config.image_step_bytes as u64 + config.revlog_segment_bytes;
            let factor = if was_compacting || node.store().is_compacting() { 2 } else { 1 };
            let is_full =
                config.quota().is_some_and(|quota| node.db_bytes().1 >= factor * quota + slack);
            is_full.then_some("it is over --quota-backend-bytes")
        }
        _ if is_unsafe_change(node, call) == Some(true) => {
            Some("a quorum of the new voters has not started, with --strict-reconfig-check")
        }
        Method::MemberPromote => {
            let id = call.request::<pb::MemberPromoteRequest>()?.id;
            let (_, progress) = node.raft().progress().find(|(member, _)| member.0 == id)?;
            // As in etcd, a learner needs 90% of the leader's log.
            let is_behind = progress.matched.0 * 10 < node.applied() * 9;
            (node.is_leader() && is_behind).then_some("the learner has not caught up")
        }
        _ => None,
    }
}

/// Checks this turn's responses: a change that was refused as unsafe must be unsafe, and a call
/// that succeeded must have had no reason for a refusal.
pub(super) fn check(turn: &Turn<'_>) -> CheckResult {
    for (call, result) in turn.responses {
        if matches!(result, Err(Error::MemberNotEnoughStarted)) && !turn.has_applied {
            demand!(
                is_unsafe_change(turn.node, call) == Some(true),
                "A safe membership change is not refused as unsafe.",
                "{call:?}"
            );
        }

        let Ok(body) = result else { continue };
        let exceeds_learners = || {
            let added: pb::MemberAddResponse = prost::Message::decode(body.clone()).ok()?;
            let learners = added.members.iter().filter(|member| member.is_learner).count();
            (added.member?.is_learner && learners > turn.node.config().learners_max)
                .then_some("it exceeds --max-learners")
        };
        let reason = match call.method {
            Method::MemberAdd => call.due_refusal.or_else(exceeds_learners),
            _ => call.due_refusal,
        };
        demand!(reason.is_none(), "A refusal that is due is made.", "{reason:?}: {call:?}");
    }
    Ok(())
}
