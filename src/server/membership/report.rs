//! What a member reports about itself, while it runs and before its node is open.

use norn_membership::{Activity, Lineage, Position};
use norn_node::{Command, Inspection, LogOrigin, Node};
use norn_raft::{Entry, EntryKind, Index};

use super::protocol::{Cluster, Details, Directory, Report};
use super::survey::absolute;
use crate::config::MemberConfig;
use crate::event_loop::Core;

/// The details of a server without data.
pub(crate) fn details(config: &MemberConfig) -> Details {
    Details {
        data_dir: absolute(&config.data_dir),
        wal_dir: config.wal_dir.as_deref().map(absolute),
        enables_auth: config.root_password_file().is_some(),
        ..Details::default()
    }
}

/// The cluster of a running member, for the peer `sender`. Its leader is 0 if none is known. An
/// unused store is at revision 1.
pub(crate) fn own_cluster(core: &Core, sender: u64) -> Cluster {
    core.with_node(|node| Cluster {
        id: node.cluster_id(),
        members: node.members_in_log().iter().cloned().collect(),
        leader: node.live_leader().unwrap_or(0),
        term: node.raft().term().0,
        is_used: node.log_origin() != Some(LogOrigin::Bootstrap) || node.store().current() > 1,
        has_removed_sender: node.members().is_removed(sender),
    })
}

/// The report of a running member, for the peer `sender`.
pub(crate) fn of_running(core: &Core, config: &MemberConfig, sender: u64) -> Report {
    let details = core.with_node(|node| {
        let last = node.raft().last_index();
        let term = node.raft().term_at(last).map_or(node.applied_term(), |term| term.0);

        Details {
            position: Position::new(term, last.0),
            revision: node.store().current(),
            unapplied_writes: unapplied_writes(node),
            has_removed_members: node.members().removed().next().is_some(),
            initial_state: core.membership.lineage.borrow().initial_state,
            record: core.membership.lineage.borrow().record(),
            ..details(config)
        }
    });

    let directory = Directory::Initialized(own_cluster(core, sender));
    Report { id: core.transport.id(), directory, details }
}

/// Counts the stored entries that are not applied, and may change keys. Under a leader they do not
/// matter, because no new cluster serves beside one.
fn unapplied_writes(node: &Node) -> i64 {
    let log = node.raft().storage();
    let first = Index(node.applied()).next().max(log.first_index());
    if node.live_leader().is_some() || first > log.last_index() {
        return 0;
    }

    let entries = log.entries(first, log.last_index().next(), u64::MAX).unwrap_or_default();
    entries.into_iter().filter(may_change_keys).map(|_| 1).sum()
}

fn may_change_keys(entry: &Entry) -> bool {
    use Command::{DeleteRange, LeaseRevoke, Put, Txn};

    entry.kind == EntryKind::Normal
        && matches!(
            Command::decode(entry.data.clone()),
            Ok((_, Put(_) | DeleteRange(_) | Txn(_) | LeaseRevoke(_)))
        )
}

/// The report of a member whose node is not open, or `None` if its directory is empty.
pub(crate) fn of_inspected(
    inspection: &Inspection,
    config: &MemberConfig,
    lineage: &Lineage,
    activity: Activity,
) -> Option<Report> {
    let (id, cluster_id) = inspection.ids()?;
    let (term, index) = inspection.last_entry()?;
    let members = inspection.members();

    // A restored database is not imported before the node is opened, so until then its revision
    // comes from the lineage.
    let restored_revision = lineage.epoch_start.as_ref().map(|start| start.source.revision);
    let revision = inspection.revision().or(restored_revision).unwrap_or(0);

    let cluster = Cluster {
        id: cluster_id,
        members: members.iter().cloned().collect(),
        // A node that is not open knows no leader.
        leader: 0,
        term,
        is_used: inspection.log_origin() != Some(LogOrigin::Bootstrap) || revision > 1,
        has_removed_sender: false,
    };
    let details = Details {
        activity,
        position: Position::new(term, index),
        revision,
        has_removed_members: members.removed().next().is_some(),
        initial_state: lineage.initial_state,
        record: lineage.record(),
        ..details(config)
    };

    Some(Report { id, directory: Directory::Initialized(cluster), details })
}
