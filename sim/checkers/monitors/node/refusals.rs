//! A refusal that is due is demanded. docs/flags.md, and etcd's rules for learners.

use norn_node::{Member, Method, Node, Reader};
use norn_proto::etcdserverpb as pb;

use super::Turn;
use super::calls::Call;
use crate::event_log::history::CheckResult;

/// Why a call that has just arrived must not succeed.
pub(super) fn due<R: Reader>(node: &Node<R>, call: &Call) -> Option<&'static str> {
    let (config, members) = (node.config(), node.members());
    let is_minority = |started: usize, voters: usize| 2 * started <= voters;
    let count = |without: u64| {
        let voters = || members.voters().filter(move |member| member.id != without);
        (voters().filter(|member| member.is_started()).count(), voters().count())
    };
    let unsafe_change = "a quorum of the new voters has not started, with --strict-reconfig-check";
    match call.method {
        _ if call.has_token => None,
        Method::Put | Method::DeleteRange | Method::Txn | Method::LeaseGrant | Method::Compact
            if node.is_learner() =>
        {
            Some("it is a learner")
        }
        Method::Put | Method::LeaseGrant => {
            // A turn's background work may add this much after the call was examined.
            let slack = config.image_step_bytes as u64 + config.revlog_segment_bytes;
            let is_full = config.quota().is_some_and(|quota| node.db_bytes().0 >= quota + slack);
            is_full.then_some("it is over --quota-backend-bytes")
        }
        Method::MemberAdd if config.strict_reconfig_check => {
            let (started, voters) = count(0);
            let is_voter = !call.request::<pb::MemberAddRequest>()?.is_learner;
            (is_voter && voters > 1 && is_minority(started, voters + 1)).then_some(unsafe_change)
        }
        Method::MemberRemove if config.strict_reconfig_check => {
            let member: &Member = members.member(call.request::<pb::MemberRemoveRequest>()?.id)?;
            let (started, voters) = count(member.id);
            (!member.is_learner && is_minority(started, voters)).then_some(unsafe_change)
        }
        Method::MemberPromote => {
            let id = call.request::<pb::MemberPromoteRequest>()?.id;
            let (_, progress) = node.raft().progress().find(|(of, _)| of.0 == id)?;
            let is_behind = progress.matched.0 * 10 < node.applied() * 9;
            (node.is_leader() && is_behind).then_some("the learner has not caught up")
        }
        _ => None,
    }
}

pub(super) fn check<R: Reader>(turn: &Turn<'_, R>) -> CheckResult {
    for (call, result) in turn.responses {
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
