//! Takes segments that a Norn leader has sent as the state. They already form a revision log, so
//! they are only verified and checkpointed, and then their directory is renamed.
//!
//! The file that would be the received database holds their [`SegmentList`].

use norn_storage::revlog::{LoadedBatch, RevisionLog, SegmentList, SegmentLoader};
use norn_storage::{Disk, DiskOp, DiskReader, FileName};

use super::validation::{DatabaseSummary, check_revision, check_row};
use crate::config::Config;
use crate::error::boot::BootError;
use crate::state::restored::{stored_cluster_version, stored_members};

/// Received segments that are being verified.
pub(crate) struct ReceivedSegments {
    pub(crate) loader: SegmentLoader,
    pub(crate) dir: FileName,
}

impl ReceivedSegments {
    /// Opens the segments that `file` lists. `None` if the file is a database.
    pub(crate) fn open(
        reader: &DiskReader,
        config: &Config,
        file: &FileName,
    ) -> Result<Option<ReceivedSegments>, BootError> {
        let Some(list) = SegmentList::read(reader, file)? else { return Ok(None) };

        let options = config.revlog_options();
        let loader = SegmentLoader::new(reader.clone(), &config.rev_dir, options, &list);
        Ok(Some(ReceivedSegments { loader, dir: list.id().dir(&config.rev_dir) }))
    }

    /// Loads the next batch, and checks its records as an import would. `None` at the end.
    pub(crate) fn next_batch(&mut self) -> Result<Option<LoadedBatch>, BootError> {
        let Some(batch) = self.loader.next_batch()? else { return Ok(None) };
        let refuse = |what| BootError(format!("{}: {what}", self.dir));

        for row in &batch.rows {
            check_row(row).map_err(refuse)?;
        }
        for revision in &batch.revisions {
            check_revision(revision).map_err(refuse)?;
        }

        Ok(Some(batch))
    }

    fn load_all(mut self) -> Result<RevisionLog, BootError> {
        while self.next_batch()?.is_some() {}

        Ok(self.loader.into_log())
    }

    /// Reads all segments, and writes nothing.
    pub(crate) fn check(self) -> Result<DatabaseSummary, BootError> {
        let log = self.load_all()?;

        Ok(DatabaseSummary {
            index: log.applied_index(),
            term: log.term(),
            revisions: log.live_revisions() as usize,
            members: stored_members(&log)?,
            cluster_version: stored_cluster_version(&log),
        })
    }

    /// Makes the segments the store, blocking until that is durable. There must be no store.
    pub(crate) fn install(
        self,
        disk: &mut dyn Disk,
        config: &Config,
    ) -> Result<RevisionLog, BootError> {
        let from = self.dir.clone();
        let mut log = self.load_all()?;

        let mut ops = Vec::new();
        let ticket = log.checkpoint(&mut ops).expect("a loaded log has no checkpoint in flight");
        ops.push(DiskOp::Rename { from, to: config.rev_dir.clone() });
        ops.push(DiskOp::SyncDir { dir: config.rev_dir.parent() });
        for op in &ops {
            disk.execute(op)?;
        }

        let has_succeeded = true;
        log.complete_checkpoint(ticket, has_succeeded);
        log.set_dir(config.rev_dir.clone());
        Ok(log)
    }
}
