//! The membership recorded in the WAL and the `.snap` files. It corrects a database that is taken
//! over, and identifies the peers of a member whose store is lost.

use norn_raft::{Index, Snapshot, Term, codec};
use norn_storage::snap_file::{self, SnapName};
use norn_storage::{DiskRead, FileName};

use super::identity::decode_entries;
use super::log_on_disk::LogOnDisk;
use crate::config::Config;
use crate::error::boot::BootError;
use crate::members::recorded::RecordedMembership;

/// Reads the snapshot at the start of `log`, and its entries up to `applied`.
pub(super) fn read_recorded_membership<D: DiskRead>(
    disk: &D,
    config: &Config,
    log: &LogOnDisk,
    applied: u64,
) -> Result<RecordedMembership, BootError> {
    let mut snapshot = Snapshot::default();
    if let Some(at) = log.snapshot.as_ref().filter(|at| at.index > 0) {
        let name = SnapName { term: at.term, index: at.index };
        snapshot = read_snapshot(disk, &name.file(&config.snap_dir))?.unwrap_or_default();
        (snapshot.index, snapshot.term) = (Index(at.index), Term(at.term));
        if snapshot.conf_state.voters.is_empty() {
            snapshot.conf_state = codec::decode_conf_state(at.conf_state.clone())
                .map_err(|error| BootError(format!("write-ahead log snapshot record: {error}")))?;
        }
    }
    let entries = &log.wal.replay().entries;
    let count = entries.partition_point(|entry| entry.index <= applied);
    Ok(RecordedMembership { snapshot, entries: decode_entries(&entries[..count])? })
}

/// Reads a snapshot file. `None` if it is missing or corrupt. The WAL's snapshot record has the
/// member ids too.
pub(super) fn read_snapshot<D: DiskRead>(
    disk: &D,
    file: &FileName,
) -> Result<Option<Snapshot>, BootError> {
    let Some(len) = disk.len(file)? else { return Ok(None) };
    let body = disk.read_at(file, 0, usize::try_from(len).unwrap_or(usize::MAX))?;
    let snapshot = snap_file::decode(file, &body).ok();
    Ok(snapshot.and_then(|bytes| codec::decode_snapshot(bytes).ok()))
}
