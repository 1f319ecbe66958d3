//! Decides whether `snap/db` and the WAL belong together. Neither file names the other.

use norn_raft::NodeId;
use norn_storage::snap_file::SnapName;

use super::log_on_disk::LogOnDisk;
use super::takeover::{read_recorded_membership, read_snapshot};
use crate::Reader;
use crate::config::Config;
use crate::error::boot::BootError;
use crate::snapshot::import::DatabaseSummary;

/// The term of a cluster's initial entries. Its first leader has a later one.
const INITIAL_TERM: u64 = 1;

/// `has_store`: an intact revision log lies beside the database. It names the WAL's owner.
pub(super) fn is_own<R: Reader>(
    reader: &R,
    config: &Config,
    log: &LogOnDisk,
    database: &DatabaseSummary,
    has_store: bool,
) -> Result<bool, BootError> {
    let (id, start, members) = (log.owner.member, log.start(), &database.members);
    let snap_file = |term, index| SnapName { term, index }.file(&config.snap_dir);
    let knows = |id| members.member(id).is_some() || members.is_removed(id);
    let is_known = members.is_empty() || knows(id);
    // Only a restore leaves keys in the initial term. Any other WAL than the one that it has
    // written would apply old entries to them.
    let has_keys = database.revisions > 0;

    // A restore's `.snap` file says more than its database, in which `etcdctl` 3.4 leaves the term
    // and the members of the old cluster. Such a file precedes each snapshot record of the WAL.
    if let Some(restore) = read_snapshot(reader, &snap_file(INITIAL_TERM, database.index))? {
        let is_restored_wal = restore.conf_state.voters.contains(&NodeId(id))
            && (has_store || reader.len(&snap_file(start.term, start.index))?.is_some());
        if is_restored_wal || has_keys {
            return Ok(is_restored_wal);
        }
    }
    // The database was moved without that file, or `--force-new-cluster` has added entries.
    if has_keys && database.term == INITIAL_TERM && !has_store {
        let is_superseded = reader.len(&config.received_database_file(start.index))?.is_some();
        return Ok(is_known && (start.term == INITIAL_TERM || is_superseded));
    }
    if is_known || database.index < start.index {
        return Ok(is_known);
    }
    // A joining member is not yet in its own database, but the members before it are.
    let recorded = read_recorded_membership(reader, config, log, database.index)?;
    Ok(recorded.snapshot.conf_state.voters.iter().any(|voter| knows(voter.0))
        || recorded.known_members().iter().any(|member| knows(member.id)))
}
