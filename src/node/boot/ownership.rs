//! Decides whether `snap/db` and the WAL belong together. Neither file names the other.

use norn_raft::NodeId;
use norn_storage::snap_file::SnapName;

use super::log_on_disk::LogOnDisk;
use super::takeover::read_snapshot;
use crate::Reader;
use crate::config::Config;
use crate::error::boot::BootError;
use crate::snapshot::import::DatabaseSummary;

/// The term of a cluster's initial entries. Its first leader has a later one.
const INITIAL_TERM: u64 = 1;

/// `has_store`: an intact revision log lies beside the database.
pub(super) fn is_own<R: Reader>(
    reader: &R,
    config: &Config,
    log: &LogOnDisk,
    database: &DatabaseSummary,
    has_store: bool,
) -> Result<bool, BootError> {
    let (id, start, members) = (log.owner.member, log.start(), &database.members);
    let is_known = members.is_empty() || members.member(id).is_some() || members.is_removed(id);
    if has_store {
        return Ok(is_known);
    }
    // Only a restore leaves keys in the initial term, and its WAL begins with a snapshot in that
    // term. Any other WAL would apply its entries to keys that already have them.
    if database.revisions > 0 {
        let is_superseded = reader.len(&config.received_database_file(start.index))?.is_some();
        // The `.snap` file decides, because `etcdctl` 3.4 leaves the old cluster's term and members
        // in the database.
        let name = SnapName { term: INITIAL_TERM, index: database.index };
        if let Some(restore) = read_snapshot(reader, &name.file(&config.snap_dir))? {
            let is_restored_wal = (start.term, start.index) == (name.term, name.index);
            let is_member = restore.conf_state.voters.contains(&NodeId(id));
            return Ok(is_member && (is_restored_wal || is_superseded));
        }
        // The database was moved without that file, or `--force-new-cluster` has added entries.
        if database.term == INITIAL_TERM {
            return Ok(is_known && (start.term == INITIAL_TERM || is_superseded));
        }
    }
    // A joining member is not yet in its own database, nor is one that `etcdctl` 3.4 has restored.
    Ok(is_known || database.index >= start.index)
}
