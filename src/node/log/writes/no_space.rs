//! Frees space for a batch that has failed for lack of it, and retries the batch.

use norn_knobs::sometimes;
use norn_storage::{BatchId, DiskOp, FileName};

use super::{BulkPart, WriteQueues};
use crate::Time;
use crate::config::layout::EXPORT_PREFIX;
use crate::log::Log;
use crate::turn::Turn;

impl Log {
    /// Frees the spare WAL segment, complete or not, at the start of `remaining`, the operations
    /// that a failed batch has left. Returns false if there is no spare segment.
    pub(super) fn release_spare_segment(&mut self, remaining: &mut Vec<DiskOp>) -> bool {
        let spares: Vec<FileName> = self.wal.discard_spare();
        remaining.retain(|op| op.file().is_none_or(|file| !spares.contains(file)));
        remaining.splice(..0, spares.iter().cloned().map(|file| DiskOp::Remove { file }));
        !spares.is_empty()
    }

    /// Frees the spare WAL segment with the next bulk batch. Returns false if there is none.
    pub(super) fn remove_spare_segment(&mut self) -> bool {
        let spares = self.wal.discard_spare();
        let has_spare = !spares.is_empty();
        for file in spares {
            self.work.next_bulk.add(DiskOp::Remove { file }, BulkPart::Other);
        }
        has_spare
    }

    /// Frees WAL space for the store, which must write what it holds in memory before it can free
    /// anything itself. The store gets the spare segment and those which only `--max-wals` keeps.
    /// Unless the space is for an optional copy, it also gets the tail's preallocation. Returns
    /// false if there is nothing to free.
    pub(crate) fn release_wal_space(&mut self, turn: &mut Turn, is_for_copy: bool) -> bool {
        // Keep one segment, unless `--max-wals` is 0, which turns purging off.
        let Some(has_files) = self.purge_before_retry(turn, turn.config.wals_max.min(1)) else {
            return false;
        };

        let mut ops = Vec::new();
        if self.work.log.is_none() && !is_for_copy {
            self.wal.shrink_tail(&mut ops);
        }
        if ops.is_empty() {
            return has_files;
        }

        self.start_unsynced_write(turn, ops, None);
        true
    }

    /// Frees the segments beyond `--max-wals`, which were retained for members that lag. Returns
    /// false if there are none.
    pub(crate) fn release_retained_segments(&mut self, turn: &Turn) -> bool {
        let wals_max = turn.config.wals_max;
        let before = self.wal.segment_count();
        // A `--max-wals` of 0 keeps all segments.
        if (1..before).contains(&wals_max) {
            self.purge_before_retry(turn, wals_max);
        }

        self.wal.segment_count() < before
    }

    /// Makes the failed bulk batch first remove the spare segment, and all but `kept` others.
    /// Returns whether it removes any file, or `None` if no batch waits for its retry.
    fn purge_before_retry(&mut self, turn: &Turn, kept: usize) -> Option<bool> {
        let WriteQueues { bulk: Some(failed), next_bulk, install: None, .. } = &mut self.work
        else {
            return None;
        };
        failed.retry_at?;

        // Earlier purges go first, or a crash could leave a gap between the segments.
        let dir = &turn.config.wal_dir;
        let is_of_wal = |op: &mut DiskOp| match op {
            DiskOp::SyncDir { dir: synced } => synced == dir,
            DiskOp::Rename { from: file, .. } | DiskOp::Remove { file } => file.parent() == *dir,
            _ => false,
        };
        let mut ops: Vec<DiskOp> = failed.batch.ops.extract_if(.., is_of_wal).collect();
        ops.extend(next_bulk.ops.extract_if(.., is_of_wal));

        sometimes!("a purge on a full disk follows one that has not run", !ops.is_empty());
        self.wal.purge(kept, &mut ops);
        ops.extend(self.wal.discard_spare().into_iter().map(|file| DiskOp::Remove { file }));

        let has_files = ops.iter().any(|op| matches!(op, DiskOp::Remove { .. }));
        failed.batch.ops.splice(..0, ops);
        Some(has_files)
    }

    /// Submits the batches again whose retry is due, each under a new id.
    pub(super) fn retry_writes(&mut self, turn: &mut Turn) {
        let now = turn.now;
        let is_due = |retry_at: Option<Time>| retry_at.is_some_and(|retry_at| retry_at <= now);

        if let Some(write) = &mut self.work.log
            && is_due(write.retry_at)
        {
            write.retry_at = None;
            self.work.next_batch += 1;
            write.batch.id = BatchId(self.work.next_batch);
            turn.out.disk.push(write.batch.clone());
        }

        if let Some(write) = &mut self.work.bulk
            && is_due(write.retry_at)
        {
            write.retry_at = None;
            remove_exports_first(&mut write.batch.ops, &mut self.work.next_bulk.ops);
            self.work.next_batch += 1;
            write.batch.id = BatchId(self.work.next_batch);
            turn.out.disk.push(write.batch.clone());
        }
    }
}

/// Moves the removals of exported databases to the front of a batch that has failed for lack of
/// space, and drops the other operations on those files. Otherwise the batch would wait for space
/// that only the next batch frees.
fn remove_exports_first(failed: &mut Vec<DiskOp>, next: &mut Vec<DiskOp>) {
    let removed_export = |op: &DiskOp| match op {
        DiskOp::Remove { file } if file.base().starts_with(EXPORT_PREFIX) => Some(file.clone()),
        _ => None,
    };
    let files: Vec<FileName> = failed.iter().chain(&*next).filter_map(removed_export).collect();

    let is_kept = |op: &DiskOp| op.file().is_none_or(|file| !files.contains(file));
    failed.retain(is_kept);
    next.retain(is_kept);

    failed.splice(..0, files.into_iter().map(|file| DiskOp::Remove { file }));
}
