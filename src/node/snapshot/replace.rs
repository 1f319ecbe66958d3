//! Replaces the state of a running node with a snapshot that a leader has sent.
//!
//! A second revision log and a second key index are built in steps. A database is imported into the
//! log, while received segments already are that log, and are only verified. Meanwhile the member
//! serves from its old state and acknowledges the entries after the snapshot. At the end, the
//! directories are renamed:
//!
//! ```text
//!   member/rev              serves                      -> member/rev.old, removed
//!   member/rev.next         imported from a database    -> member/rev
//!   member/rev.received-*   received as segments        -> member/rev
//! ```
//!
//! After a crash before the end, the next start builds the state again from what was received.
//!
//! If the disk has no space for both states, the old one is removed first, and the member is
//! blocked until the new one is ready. A state that the snapshot contradicts is never removed, but
//! moved to quarantine. So is one that it does not provably continue.

use norn_knobs::sometimes;
use norn_mvcc::Revision;
use norn_storage::revlog::{
    AppendId, CheckpointTicket, RevisionLog, RevisionRecord, Table, TableRecord,
};
use norn_storage::{Disk, DiskError, DiskOp, DiskRead, DiskReader, FileName, quarantine};

use crate::Time;
use crate::backend::Backend;
use crate::config::Config;
use crate::error::boot::BootError;
use crate::log::writes::{BulkPart, PendingInstall, WriteQueues};
use crate::marker::write_marker;
use crate::members::recorded::{Note, RecordedMembership};
use crate::snapshot::Snapshots;
use crate::snapshot::continuity::{CONTRADICTED, Continuity, UNPROVEN, Verdict};
use crate::snapshot::import::{Import, execute_ops, import};
use crate::snapshot::segments::ReceivedSegments;
use crate::state::restored::{KeyLoader, RestoredState};
use crate::state::terms::Terms;
use crate::turn::Turn;
use crate::turn::pacing::Pacer;

/// Divisor for the usual background pause, since this member lags until the last step is done.
const PAUSE_DIVISOR: u64 = 5;

/// The next state while it is being built.
pub(crate) struct Replacement {
    source: Source,
    keys: KeyLoader,
    continuity: Continuity,
    /// The write in flight.
    writing: PendingWrite,
    pace: Pacer,
}

/// Where the next revision log comes from.
enum Source {
    Database(Import),
    Segments(ReceivedSegments),
}

impl Source {
    fn log(&mut self) -> &mut RevisionLog {
        match self {
            Source::Database(import) => &mut import.log,
            Source::Segments(segments) => segments.loader.log_mut(),
        }
    }
}

enum PendingWrite {
    /// A checkpoint of the empty log, or of the whole log.
    Checkpoint(CheckpointTicket),
    Batch(AppendId),
    /// A chunk of the log's `.live` files, or the removal of leftovers.
    Other,
    Nothing,
}

impl Replacement {
    /// Starts building the next state. Adds to `ops` the removal of leftovers and, for a database,
    /// the creation of an empty log. The notes describe corrections of the members.
    fn begin(
        reader: &DiskReader,
        continuity: Continuity,
        config: &Config,
        install: &PendingInstall,
        ops: &mut Vec<DiskOp>,
    ) -> Result<(Replacement, Vec<Note>), BootError> {
        let [next, old] = config.next_and_old_dirs();
        emit_dir_removal(reader, &next, ops)?;
        emit_dir_removal(reader, &old, ops)?;

        let keys = KeyLoader::new(config);
        let pace = Pacer::default();
        if let Some(segments) = ReceivedSegments::open(reader, config, &install.file)? {
            let source = Source::Segments(segments);
            let replacement =
                Replacement { source, keys, continuity, writing: PendingWrite::Other, pace };
            return Ok((replacement, Vec::new()));
        }

        let (log, ticket) = RevisionLog::begin_create(
            reader.clone(),
            next,
            config.revlog_options(),
            config.revlog_salt(),
            ops,
        );
        let (import, notes) =
            Import::begin(log, reader.clone(), &install.file, &install.recorded_membership())?;

        let source = Source::Database(import);
        let writing = PendingWrite::Checkpoint(ticket);
        Ok((Replacement { source, keys, continuity, writing, pace }, notes))
    }

    /// Runs the next step, and emits its writes, if any. Must not be called after the last step.
    fn step(
        &mut self,
        store: &RevisionLog,
        live_file_bytes: usize,
        ops: &mut Vec<DiskOp>,
    ) -> Result<(), BootError> {
        assert!(matches!(self.writing, PendingWrite::Nothing), "two writes in flight");

        match &mut self.source {
            Source::Database(import) => {
                if let Some(batch) = import.step(ops)? {
                    self.writing = PendingWrite::Batch(batch.id);
                    self.continuity.add(store, &batch.revisions);
                    return self.add_keys(batch.leases, &batch.revisions);
                }
            }
            Source::Segments(segments) => {
                if let Some(batch) = segments.next_batch()? {
                    self.continuity.add(store, &batch.revisions);
                    return self.add_keys(batch.rows, &batch.revisions);
                }
            }
        }

        // The log has all its records. What remains is to make it durable.
        let log = self.source.log();
        if log.has_outdated_live_files() {
            log.write_live_files_step(live_file_bytes, ops);
            self.writing = PendingWrite::Other;
        } else {
            let ticket = log.checkpoint(ops).ok_or(BootError("checkpoint in progress".into()))?;
            self.writing = PendingWrite::Checkpoint(ticket);
        }
        Ok(())
    }

    /// Adds the leases and the revisions of a batch to the next key index.
    fn add_keys(
        &mut self,
        rows: Vec<TableRecord>,
        revisions: &[RevisionRecord],
    ) -> Result<(), BootError> {
        let leases = rows.into_iter().filter(|row| row.table == Table::Lease);
        for lease in leases.filter_map(|row| row.value) {
            self.keys.add_lease(lease)?;
        }

        for record in revisions {
            let revision = Revision::new(record.main, record.sub);
            self.keys.add_revision(revision, record.tombstone, &record.value)?;
        }
        Ok(())
    }

    /// Records that a step is on disk. Returns whether it was the last.
    fn on_step_written(&mut self) -> bool {
        match std::mem::replace(&mut self.writing, PendingWrite::Nothing) {
            PendingWrite::Checkpoint(ticket) => {
                let has_succeeded = true;
                // Only the final checkpoint has an applied index. The first one, of the empty log,
                // has 0.
                let durable_index = self.source.log().complete_checkpoint(ticket, has_succeeded);
                durable_index > 0
            }
            PendingWrite::Batch(id) => {
                self.source.log().mark_written(id);
                false
            }
            PendingWrite::Other => false,
            PendingWrite::Nothing => panic!("a write completed but none was in flight"),
        }
    }
}

impl PendingInstall {
    /// The members as raft's log knows them.
    fn recorded_membership(&self) -> RecordedMembership {
        RecordedMembership { snapshot: self.snapshot.clone(), entries: Vec::new() }
    }
}

impl Snapshots {
    /// When the next step of the replacement may run. `None` if there is none or it is blocked.
    pub(crate) fn replacement_due(&self, turn: &Turn, work: &WriteQueues) -> Option<Time> {
        let install = work.install.as_ref()?;
        let pace = self.replacement.as_ref().map(|new| new.pace).unwrap_or_default();
        let can_step = !install.is_ready && !work.bulk_is_busy() && !turn.is_failed;
        can_step.then(|| pace.due_by_load(turn, turn.config.work_pause_ms / PAUSE_DIVISOR))
    }

    /// Runs the next step of the replacement if it is due.
    pub(crate) fn step_replacement(
        &mut self,
        turn: &mut Turn,
        work: &mut WriteQueues,
        backend: &Backend,
    ) {
        if self.replacement_due(turn, work).is_none_or(|due| due > turn.now) {
            return;
        }
        let Some(install) = &work.install else { return };
        let mut ops = Vec::new();
        let stepped = match &mut self.replacement {
            Some(new) => {
                new.pace.record_step(turn.now);
                new.step(&backend.log, turn.config.image_step_bytes, &mut ops)
            }
            None => {
                let continuity = Continuity::new(&backend.log);
                Replacement::begin(backend.reader(), continuity, &turn.config, install, &mut ops)
                    .map(|(new, notes)| {
                        self.replacement = Some(new);
                        log_notes(turn, notes);
                    })
            }
        };
        match stepped {
            Ok(()) if ops.is_empty() => {}
            Ok(()) => work.submit_bulk(turn, ops, vec![BulkPart::Replacement]),
            Err(error) => turn.fail(&format!("snapshot: {error}")),
        }
    }

    /// Records that a step of the replacement is on disk.
    pub(crate) fn on_replacement_written(&mut self, work: &mut WriteQueues) {
        let is_made = self.replacement.is_some() && work.install.is_some();
        assert!(is_made, "a replacement write completed without a replacement: {:?}", work.install);
        let is_complete = self.replacement.as_mut().is_some_and(Replacement::on_step_written);
        if let Some(install) = &mut work.install {
            install.is_ready |= is_complete;
        }
    }

    /// Abandons the replacement because there is no space for two states. The new state will be
    /// built in place of the old one.
    pub(crate) fn on_no_space_for_replacement(&mut self, turn: &mut Turn, work: &mut WriteQueues) {
        sometimes!("the disk has no space for a snapshot beside the state");
        self.replacement = None;
        if let Some(install) = &mut work.install {
            install.is_ready = true;
        }
        turn.warn(
            "no space for a received snapshot beside the state; the state is removed first, and this member serves no requests meanwhile",
            vec![("dir", turn.config.rev_dir.to_string())],
        );
    }

    /// Replaces the current state on disk with the received one, and loads it.
    pub(crate) fn install(
        &mut self,
        turn: &mut Turn,
        disk: &mut dyn Disk,
        backend: &Backend,
        own_terms: &Terms,
        install: &PendingInstall,
    ) -> Result<(RevisionLog, RestoredState), BootError> {
        let (store, reader) = (&backend.log, backend.reader());
        let config = &turn.config;

        let applied = store.applied_index();
        let has_compared_terms =
            own_terms.covers(applied) && Terms::from_json(&install.snapshot.data).covers(applied);

        let is_contradicted = disk.len(&config.contradicted_marker())?.is_some();
        let verdict = match &self.replacement {
            _ if is_contradicted => Verdict::Contradicted(CONTRADICTED.to_owned()),
            Some(new) => new.continuity.verdict(store, has_compared_terms),
            None => Continuity::of_file(store, reader, config, &install.file)?
                .verdict(store, has_compared_terms),
        };

        let kept = match verdict {
            Verdict::Contradicted(reason) => Some((keep_contradicted_store(disk, config)?, reason)),
            Verdict::Unproven => Some((keep_unproven_store(disk, config)?, UNPROVEN.to_owned())),
            Verdict::Continued => None,
        };

        let has_store = kept.is_none();
        if let Some((to, reason)) = kept {
            let from = config.rev_dir.to_string();
            let fields = vec![("from", from), ("to", to.to_string()), ("reason", reason)];
            turn.warn("moved to quarantine", fields);
        }

        match self.replacement.take() {
            Some(new) => swap_directories(&turn.config, disk, install, new, has_store),
            None => replace_in_place(turn, disk, reader, install, has_store),
        }
    }
}

/// Renames the directories so that the next state replaces the current one.
fn swap_directories(
    config: &Config,
    disk: &mut dyn Disk,
    install: &PendingInstall,
    new: Replacement,
    has_store: bool,
) -> Result<(RevisionLog, RestoredState), BootError> {
    let Replacement { source, keys, .. } = new;
    let [imported, old] = config.next_and_old_dirs();
    let (mut log, next) = match source {
        Source::Database(import) => (import.log, imported),
        Source::Segments(segments) => (segments.loader.into_log(), segments.dir),
    };
    check_index(&log, install)?;

    let dir = &config.rev_dir;
    if has_store {
        disk.execute(&DiskOp::Rename { from: dir.clone(), to: old })?;
    }

    let ops =
        [DiskOp::Rename { from: next, to: dir.clone() }, DiskOp::SyncDir { dir: dir.parent() }];
    execute_ops(disk, &ops)?;
    log.set_dir(dir.clone());
    let state = RestoredState::from_keys(&log, keys)?;
    Ok((log, state))
}

/// Removes the old state, and builds the next one in its place.
fn replace_in_place(
    turn: &mut Turn,
    disk: &mut dyn Disk,
    reader: &DiskReader,
    install: &PendingInstall,
    has_store: bool,
) -> Result<(RevisionLog, RestoredState), BootError> {
    let config = &turn.config;
    if has_store {
        remove_store(disk, config)?;
    } else {
        clear_leftovers(disk, config)?;
    }

    let (log, notes) = import(disk, reader, config, &install.file, &install.recorded_membership())?;
    check_index(&log, install)?;
    let state = RestoredState::scan(&log, config)?;
    log_notes(turn, notes);
    Ok((log, state))
}

/// Schedules the removal of the replaced state.
pub(crate) fn remove_old(
    config: &Config,
    disk: &dyn Disk,
    work: &mut WriteQueues,
) -> Result<(), BootError> {
    let [_, old] = config.next_and_old_dirs();
    emit_dir_removal(disk, &old, work.next_bulk.ops())?;
    work.next_bulk.end_part(BulkPart::Other);
    Ok(())
}

fn log_notes(turn: &mut Turn, notes: Vec<Note>) {
    for (text, fields) in notes {
        turn.warn(text, fields);
    }
}

fn check_index(log: &RevisionLog, install: &PendingInstall) -> Result<(), BootError> {
    let index = log.applied_index();
    let wanted = install.snapshot.index;
    if index == wanted.0 {
        return Ok(());
    }
    Err(BootError(format!(
        "database ({} index {index}) does not match with snapshot (index {wanted})",
        install.file
    )))
}

/// Emits the removal of a directory with its files.
fn emit_dir_removal(
    disk: &dyn DiskRead,
    dir: &FileName,
    ops: &mut Vec<DiskOp>,
) -> Result<(), BootError> {
    let names = disk.list(dir)?;
    ops.extend(
        names.iter().map(|name| DiskOp::Remove { file: FileName::new(format!("{dir}/{name}")) }),
    );
    ops.push(DiskOp::Remove { file: dir.clone() });
    Ok(())
}

/// Removes what an interrupted replacement has left.
pub(crate) fn clear_leftovers(disk: &mut dyn Disk, config: &Config) -> Result<(), BootError> {
    let mut ops = Vec::new();
    for dir in config.next_and_old_dirs() {
        emit_dir_removal(disk, &dir, &mut ops)?;
    }
    execute_ops(disk, &ops)
}

/// Removes a store that a database on disk supersedes. It is renamed first, so that a crash leaves
/// no remnant that looks like a corrupt store.
pub(crate) fn remove_store(disk: &mut dyn Disk, config: &Config) -> Result<(), BootError> {
    clear_leftovers(disk, config)?;
    let from = config.rev_dir.clone();
    let [_, to] = config.next_and_old_dirs();
    let dir = from.parent();
    execute_ops(disk, &[DiskOp::Rename { from, to }, DiskOp::SyncDir { dir }])?;
    clear_leftovers(disk, config)
}

/// Moves the store into quarantine for good, and returns its new name. It carries the marker, by
/// which `nornutl recover` knows that it has another history than its peers.
pub(crate) fn keep_contradicted_store(
    disk: &mut dyn Disk,
    config: &Config,
) -> Result<FileName, DiskError> {
    write_marker(disk, config.contradicted_marker(), "")?;

    let name = |number| format!("contradicted-{number}-rev");
    quarantine::keep(disk, &config.quarantine_dir(), &config.rev_dir, name)
}

/// Moves a store into quarantine for good that a snapshot may not continue, and returns its new
/// name. Without the marker, a recovery would take it for an earlier state of the other side.
pub(crate) fn keep_unproven_store(
    disk: &mut dyn Disk,
    config: &Config,
) -> Result<FileName, DiskError> {
    write_marker(disk, config.replaced_marker(), "")?;

    let dir = config.quarantine_dir();
    quarantine::move_into_as(disk, &dir, &config.rev_dir, quarantine::REPLACED_STORE)
}
