//! Detects the triggers of rules in a member's state.

use norn_node::Node;
use norn_raft::Role;
use norn_storage::DiskOp;

use crate::run_plan::rules::Trigger;

/// A number that summarizes what the trigger watches. It fires when that changes to anything but 0.
pub(super) fn level(trigger: Trigger, node: &Node) -> u64 {
    let raft = node.raft();
    let term_if = |holds: bool| if holds { raft.term().0 + 1 } else { 0 };
    match trigger {
        Trigger::Started => 1,
        Trigger::Campaigning => {
            term_if(matches!(raft.role(), Role::PreCandidate | Role::Candidate))
        }
        Trigger::NewTerm => raft.term().0,
        Trigger::Elected => term_if(raft.is_leader()),
        Trigger::Leading => u64::from(raft.is_leader()) * (node.now().ms + 1),
        Trigger::SteppedDown => u64::from(!raft.is_leader()),
        Trigger::TransferringLeadership => raft.leader_transferee().0,
        Trigger::EntryOfNewTerm if raft.is_leader() => 0,
        Trigger::EntryOfNewTerm => raft.term_at(raft.last_index()).map_or(0, |term| term.0),
        Trigger::UncommittedEntries => {
            term_if(raft.is_leader() && raft.last_index() > raft.committed())
        }
        Trigger::WaitingRead => u64::from(raft.waiting_reads() != (0, 0)),
        Trigger::LogCompacted => raft.storage().first_index().0,
        Trigger::Exporting => u64::from(node.export_count() > 0),
        Trigger::InstallingSnapshot => u64::from(node.is_installing_snapshot()),
        Trigger::MembershipChanging => raft.pending_conf_index().0,
        Trigger::MembershipChanged => {
            let weight = |member: &norn_node::Member| 1 + u64::from(member.is_learner) * 100;
            node.members().iter().map(weight).sum()
        }
        Trigger::CompactionStarted => node.store().compacted().max(0).cast_unsigned(),
        Trigger::CompactionFinished => node.store().purged().max(0).cast_unsigned(),
        Trigger::ReplacingFile => {
            let mut ops = node.writes_in_flight().flat_map(|batch| &batch.ops);
            u64::from(ops.any(|op| matches!(op, DiskOp::Rename { .. })))
        }
        Trigger::CopyingSegment => {
            let ops = node.writes_in_flight().flat_map(|batch| &batch.ops);
            u64::from(ops.filter_map(DiskOp::file).any(|file| file.base().ends_with(".seg.tmp")))
        }
        Trigger::LeaseAboutToExpire => {
            let config = node.config();
            let soon_ms = node.now().ms + config.tick_ms * u64::from(config.election_ticks) / 2;
            u64::from(
                raft.is_leader() && node.lessor().next_due().is_some_and(|due| due.ms < soon_ms),
            )
        }
        Trigger::LeaseEnded => node.counters().leases_revoked,
        Trigger::AlarmChanged => 1 + node.alarms().count() as u64,
    }
}
