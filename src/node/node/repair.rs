//! The running node's part in scrubbing and repair.
//!
//! The host verifies the files on a separate thread, because that is slow. It reports a corrupt
//! file with [`Node::rewrite`], and the node rewrites it from memory. Only live revisions cannot be
//! rewritten. For those the host stops the node, and the next start replaces the store.

use norn_storage::scrub::{ScrubError, ScrubTarget};
use norn_storage::snap_file::SnapName;
use norn_storage::wal::SyncedWal;
use norn_storage::{Disk, DiskError, DiskOp, DiskRead as _, DiskReader, identity};

use crate::Node;
use crate::log::writes::BulkPart;
use crate::marker::write_marker;

impl Node {
    /// A view of the disk without the records of the WAL that are not synced yet. Another thread
    /// can read the WAL through it while the node runs.
    pub fn synced_wal(&self) -> DiskReader {
        let disk = self.state.backend.reader().clone();
        let dir = self.turn.config.wal_dir.clone();

        DiskReader::new(SyncedWal::new(disk, dir, self.log.work.identity.synced))
    }

    /// The files that Norn or etcd would read at startup, with their expected state. Files being
    /// written or replaced are excluded.
    pub fn scrub_targets(&self) -> Vec<ScrubTarget> {
        let Node { turn, log, state, tasks, .. } = self;
        let config = &turn.config;

        let mut targets: Vec<_> =
            ScrubTarget::for_wal(&log.wal, log.work.identity.synced).collect();
        targets.extend(ScrubTarget::for_revision_log(&state.backend.log));
        if log.work.has_identity_file(&config.rev_dir) {
            targets.push(ScrubTarget::for_identity(&config.rev_dir));
        }

        // Leave out the newest snapshot file while it is being written.
        let newest = tasks.checkpoints.index().0;
        let is_writing = tasks.checkpoints.is_writing;
        let is_complete =
            |name: &SnapName| if is_writing { name.index < newest } else { name.index <= newest };
        // A directory that cannot be listed has nothing to verify.
        let names = state.backend.reader().list(&config.snap_dir).unwrap_or_default();
        let names = names.iter().filter_map(|name| SnapName::parse(name)).filter(is_complete);
        targets.extend(names.map(|name| ScrubTarget::for_snap_file(name.file(&config.snap_dir))));

        targets
    }

    /// Begins to replace a damaged file from memory; the next turns do the work. The file's live
    /// revisions must be readable. The node keeps no copy of the file. Call this between two turns:
    /// the call is not an input, so a recording of the node ends here.
    pub fn rewrite(&mut self, target: &ScrubTarget) {
        let Node { turn, log, state, tasks, .. } = self;
        let file = target.file();
        let store = &mut state.backend.log;

        if target.is_wal() {
            log.work.rewrites_wal = true;
            return;
        }

        if *file == turn.config.rev_dir.join(identity::FILE) {
            log.work.recreate_identity();
            return;
        }

        if file.parent() == turn.config.snap_dir {
            // The checkpoint that follows writes a new snapshot file.
            log.work.next_bulk.add(DiskOp::Remove { file: file.clone() }, BulkPart::Other);
        } else {
            let had_image = store.last_index_bytes() > 0;
            store.rewrite(file, log.work.next_bulk.ops());
            log.work.next_bulk.end_part(BulkPart::Other);
            if had_image && store.last_index_bytes() == 0 {
                tasks.images.on_image_lost(store.size_on_disk());
            }
        }

        tasks.checkpoints.is_wanted = true;
    }

    /// Whether the work of [`Node::rewrite`] is still in progress.
    pub fn is_rewriting(&self) -> bool {
        let work = &self.log.work;
        let checkpoints = &self.tasks.checkpoints;
        work.rewrites_wal
            || work.is_recording_checkpoint()
            || !work.has_identity_file(&self.turn.config.rev_dir)
            || checkpoints.is_wanted
            || self.state.backend.log.has_segment_to_rewrite()
    }

    /// Whether a majority holds other data. See [`NodeInput::Contradicted`](crate::NodeInput).
    pub fn is_contradicted(&self) -> bool {
        self.health.is_contradicted
    }

    pub(super) fn set_contradicted(&mut self, is_contradicted: bool) {
        if std::mem::replace(&mut self.health.is_contradicted, is_contradicted) == is_contradicted {
            return;
        }

        let file = self.turn.config.contradicted_marker();
        let dir = file.parent();
        let changes = if is_contradicted {
            vec![DiskOp::Create { file: file.clone() }, DiskOp::Close { file }]
        } else {
            vec![DiskOp::Remove { file }]
        };

        for op in changes.into_iter().chain([DiskOp::SyncDir { dir }]) {
            self.log.work.next_bulk.add(op, BulkPart::Other);
        }
    }

    /// A checksum of the users and the roles. Members at one entry have the same.
    pub fn auth_checksum(&self) -> u32 {
        self.state.auth.checksum()
    }

    /// The corrupt revision that a read has hit. The node then fails, and a restart can repair it.
    pub fn store_damage(&self) -> Option<ScrubError> {
        self.state.backend.log.damage().cloned().map(ScrubError::from)
    }

    /// Persists what the next start must know about a failure: that the store is suspect, or that
    /// this member must not vote again. No batch may be in flight.
    ///
    /// # Errors
    /// The disk cannot be written to.
    pub fn record_failure(&self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        let config = &self.turn.config;
        if self.turn.has_lost_entries {
            let text = "A leader has proved that this log lacks entries which its member had acknowledged.\n";
            write_marker(disk, config.lost_entries_marker(), text)?;
        }

        if self.store_damage().is_some() {
            self.mark_store_suspect(disk)?;
        }
        Ok(())
    }

    /// Makes the next start verify every revision, and replace the store if one is damaged. No
    /// batch may be in flight.
    ///
    /// # Errors
    /// The disk cannot be written to.
    pub fn mark_store_suspect(&self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        let config = &self.turn.config;
        if self.health.is_contradicted {
            write_marker(disk, config.contradicted_marker(), "")?;
        }

        write_marker(disk, config.verify_marker(), "")
    }
}
