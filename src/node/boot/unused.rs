//! Data directories to which no leader has written. Their member has acknowledged nothing, so it
//! may start over with a new ID.

use norn_storage::{Disk, DiskOp, quarantine};

use super::Inspection;
use super::plan::{BootPlan, StateSource};
use crate::config::Config;
use crate::error::boot::BootError;
use crate::log::BOOTSTRAP_TERM;
use crate::snapshot::import::execute_ops;

impl Inspection {
    /// Whether the first start ended before the member had written an entry or a vote.
    pub fn is_blank(&self) -> bool {
        let state = self.survey.log.as_ref().and_then(|log| log.wal.replay().state);
        self.is_unused() && state.is_none_or(|state| state.term == 0)
    }

    /// Whether the member has no snapshot, no keys, and no entries beyond those of the bootstrap.
    fn is_unused(&self) -> bool {
        let (Some(log), BootPlan::Resume { source, .. }) = (&self.survey.log, &self.plan) else {
            return false;
        };
        matches!(source, StateSource::Store | StateSource::Empty)
            && log.start().index == 0
            && log.wal.replay().entries.iter().all(|entry| entry.term <= BOOTSTRAP_TERM.0)
            // Check for keys too: etcd can be started on a database without a WAL.
            && self.survey.store.as_ref().is_none_or(|(store, _)| store.log().last_main() == 0)
    }

    /// Moves the files to quarantine, unless a leader has written to the log. The WAL goes last: up
    /// to then, a crash leaves the same member, which rebuilds its store.
    ///
    /// # Errors
    /// The disk fails.
    pub fn quarantine_if_unused(
        self,
        disk: &mut dyn Disk,
        config: &Config,
    ) -> Result<(), BootError> {
        let mut segments = disk.list(&config.wal_dir)?;
        segments.retain(|name| name.ends_with(".wal"));
        // An unused WAL has exactly one segment.
        let [segment] = &segments[..] else { return Ok(()) };
        if !self.is_unused() {
            return Ok(());
        }

        for dir in [&config.rev_dir, &config.snap_dir] {
            if !disk.list(dir)?.is_empty() {
                quarantine::move_into(disk, &config.quarantine_dir(), dir)?;
            }
        }

        let from = config.wal_dir.join(segment);
        let mut ops = Vec::new();
        let to = quarantine::reserve_wal_copy(disk, &from, &mut ops)?;
        ops.extend([DiskOp::Rename { from, to }, DiskOp::SyncDir { dir: config.wal_dir.clone() }]);
        execute_ops(disk, &ops)
    }
}
