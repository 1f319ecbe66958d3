//! Decides whether `snap/db` and the WAL belong together. Neither file names the other.

use norn_raft::NodeId;
use norn_storage::snap_file::SnapName;
use norn_storage::{DiskRead as _, DiskReader};

use super::identity::read_snapshot;
use super::log_on_disk::LogOnDisk;
use super::takeover::read_recorded_membership;
use crate::config::Config;
use crate::error::boot::BootError;
use crate::log::BOOTSTRAP_TERM;
use crate::snapshot::validation::DatabaseSummary;

/// The revision log beside the database. With one, Norn may have run past the database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreFinding {
    Absent,
    /// Corrupt, unfinished or in quarantine.
    Unusable,
    Intact,
}

/// Whether the database belongs to the member of this WAL.
pub(super) fn is_own(
    reader: &DiskReader,
    config: &Config,
    log: &LogOnDisk,
    database: &DatabaseSummary,
    store: StoreFinding,
) -> Result<bool, BootError> {
    let id = log.owner.member;
    let start = log.start();
    let members = &database.members;
    let knows = |id| members.member(id).is_some() || members.is_removed(id);

    // etcd commits its database before it records a snapshot, unless a leader sent the snapshot. So
    // a database older than the WAL's snapshot is accepted if the leader's database is there too,
    // and is otherwise foreign. The exception is a directory with a store: Norn may have recorded
    // the snapshot without updating the database, so the checks below decide.
    if database.index < start.index {
        let has_received = reader.len(&config.received_database_file(start.index))?.is_some();
        if has_received || store == StoreFinding::Absent {
            return Ok(has_received);
        }
    }

    // Find out whether the database's cluster has this member. After a restore, use the restore's
    // `.snap` file, because `etcdctl` 3.4 leaves the old cluster's term and members in the
    // database.
    let snap_file = |term, index| SnapName { term, index }.file(&config.snap_dir);
    let restore = read_snapshot(reader, &snap_file(BOOTSTRAP_TERM.0, database.index))?;
    let is_member = match &restore {
        Some(restore) => restore.conf_state.voters.contains(&NodeId(id)),
        None => members.is_empty() || knows(id),
    };

    // Only a restore leaves keys in the initial term. Any WAL other than the one that the restore
    // wrote would apply old entries to those keys. So a restored database is accepted only with the
    // restore's WAL, or if no entry will be replayed onto the database.
    if database.revisions > 0 && (restore.is_some() || database.term == BOOTSTRAP_TERM.0) {
        let is_restored_wal = start.term == BOOTSTRAP_TERM.0
            && (restore.is_none() || reader.len(&snap_file(start.term, start.index))?.is_some());
        let is_replayed = log.last_index() > database.index && store != StoreFinding::Intact;
        return Ok(is_member && (is_restored_wal || !is_replayed));
    }

    if is_member {
        return Ok(true);
    }

    // A joining member is not yet in its own database, but the members before it are. So the
    // database is accepted if it knows any member that the WAL has recorded.
    let recorded = read_recorded_membership(reader, config, log, database.index)?;
    Ok(recorded.snapshot.conf_state.voters.iter().any(|voter| knows(voter.0))
        || recorded.known_members().iter().any(|member| knows(member.id)))
}
