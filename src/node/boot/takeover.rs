//! The membership recorded in the WAL and the `.snap` files. It corrects a database that is taken
//! over, and identifies the peers of a member whose store is lost.

use norn_raft::{Index, Snapshot, Term, codec};
use norn_storage::DiskRead;
use norn_storage::snap_file::SnapName;

use super::identity::{decode_entries, read_snapshot};
use super::log_on_disk::LogOnDisk;
use crate::config::Config;
use crate::error::boot::BootError;
use crate::members::recorded::RecordedMembership;

/// Reads the snapshot at the start of `log`, and its entries up to `applied`.
pub(super) fn read_recorded_membership(
    disk: &dyn DiskRead,
    config: &Config,
    log: &LogOnDisk,
    applied: u64,
) -> Result<RecordedMembership, BootError> {
    let mut snapshot = Snapshot::default();
    if let Some(record) = log.snapshot.as_ref().filter(|record| record.index > 0) {
        let name = SnapName { term: record.term, index: record.index };
        snapshot = read_snapshot(disk, &name.file(&config.snap_dir))?.unwrap_or_default();

        // If the `.snap` file is missing, corrupt or of another cluster, the WAL's record supplies
        // the member ids. That of an old etcd has none.
        let conf_state = codec::decode_conf_state(record.conf_state.clone())
            .map_err(|error| BootError(format!("write-ahead log snapshot record: {error}")))?;
        if !conf_state.voters.is_empty() && !conf_state.is_equivalent(&snapshot.conf_state) {
            snapshot = Snapshot { conf_state, ..Snapshot::default() };
        }

        snapshot.index = Index(record.index);
        snapshot.term = Term(record.term);
    }

    let entries = &log.wal.replay().entries;
    let count = entries.partition_point(|entry| entry.index <= applied);
    Ok(RecordedMembership { snapshot, entries: decode_entries(&entries[..count])? })
}
