//! Replacement of a running node's state by a database that a leader sent.
//!
//! The database is imported incrementally into a second revision log and a second key index.
//! Meanwhile the member serves from its old state and acknowledges the entries after the snapshot.
//! At the end, the directories are renamed:
//!
//! ```text
//!   member/rev        serves                        -> member/rev.old, removed
//!   member/rev.next   written from the database     -> member/rev
//! ```
//!
//! After a crash before the end, the next start finds the database and builds the state from it.
//!
//! If the disk has no space for both states, the old one is removed first, and the member is
//! blocked until the new one is ready.

use norn_mvcc::Revision;
use norn_storage::revlog::{AppendId, CheckpointTicket, Recovered, RevisionLog};
use norn_storage::{Disk, DiskOp, DiskRead, FileName};

use crate::boot_error::BootError;
use crate::config::Config;
use crate::log::writes::{BulkPart, DiskWork, Install};
use crate::members::recorded::{Note, Recorded};
use crate::pace::Pace;
use crate::snapshot::Snapshots;
use crate::snapshot::import::{Import, import, run};
use crate::state::restored::{Keys, Restored};
use crate::turn::Turn;
use crate::{Reader, Time};

/// Divisor for the usual background pause, since this member lags until the last step is done.
const HURRY: u64 = 5;

/// The next state while it is being built.
pub(crate) struct Replacement<R> {
    import: Import<R>,
    keys: Keys,
    /// The write in flight.
    writing: Writing,
    pace: Pace,
}

enum Writing {
    /// A checkpoint of the empty log, or of the whole log.
    Checkpoint(CheckpointTicket),
    Piece(AppendId),
    /// A chunk of the log's `.live` files.
    Places,
    Nothing,
}

impl<R: Reader> Replacement<R> {
    fn begin(
        reader: &R,
        config: &Config,
        install: &Install,
        ops: &mut Vec<DiskOp>,
    ) -> Result<(Replacement<R>, Vec<Note>), BootError> {
        let [next, old] = config.next_and_old_dirs();
        clear(reader, &next, ops)?;
        clear(reader, &old, ops)?;
        let (log, ticket) = RevisionLog::begin_salted(
            reader.clone(),
            next,
            config.revlog_options(),
            config.revlog_salt(),
            ops,
        );
        let (import, notes) = Import::begin(log, reader.clone(), &install.file, &install.known())?;
        let (keys, writing) = (Keys::new(config), Writing::Checkpoint(ticket));
        Ok((Replacement { import, keys, writing, pace: Pace::default() }, notes))
    }

    /// Emits the next step. Must not be called after the last one.
    fn step(&mut self, places_bytes: usize, ops: &mut Vec<DiskOp>) -> Result<(), BootError> {
        assert!(matches!(self.writing, Writing::Nothing), "two writes in flight");
        self.writing = if let Some(piece) = self.import.step(ops)? {
            for lease in piece.leases.into_iter().filter_map(|row| row.value) {
                self.keys.take_lease(lease)?;
            }
            for record in &piece.revisions {
                let revision = Revision::new(record.main, record.sub);
                self.keys.take_revision(revision, record.tombstone, &record.value)?;
            }
            Writing::Piece(piece.id)
        } else if self.import.log.has_unsaved() {
            self.import.log.save_some(places_bytes, ops);
            Writing::Places
        } else {
            let ticket = self.import.log.checkpoint(ops);
            Writing::Checkpoint(ticket.ok_or(BootError("checkpoint under way".into()))?)
        };
        Ok(())
    }

    /// Records that a step is on disk. Returns whether it was the last.
    fn written(&mut self) -> bool {
        let written = std::mem::replace(&mut self.writing, Writing::Nothing);
        assert!(!matches!(written, Writing::Nothing), "a write completed but none was in flight");
        match written {
            Writing::Checkpoint(ticket) => self.import.log.checkpointed(ticket, true) > 0,
            Writing::Piece(id) => {
                self.import.log.written(id);
                false
            }
            Writing::Places | Writing::Nothing => false,
        }
    }
}

impl Install {
    /// The members as raft's log knows them.
    fn known(&self) -> Recorded {
        Recorded { snapshot: self.snapshot.clone(), entries: Vec::new() }
    }
}

impl<R: Reader> Snapshots<R> {
    /// When the next step of the replacement may run. `None` if there is none or it is blocked.
    pub(crate) fn replacement_due(&self, turn: &Turn, work: &DiskWork) -> Option<Time> {
        let install = work.install.as_ref()?;
        let pace = self.replacement.as_ref().map(|new| new.pace).unwrap_or_default();
        let can_step = !install.is_ready && !work.bulk_is_busy() && !turn.is_failed;
        can_step.then(|| pace.due(turn, turn.config.work_pause_ms / HURRY))
    }

    /// Runs the next step of the replacement if it is due.
    pub(crate) fn step_replacement(&mut self, turn: &mut Turn, work: &mut DiskWork, reader: &R) {
        if self.replacement_due(turn, work).is_none_or(|due| due > turn.now) {
            return;
        }
        let Some(install) = &work.install else { return };
        let mut ops = Vec::new();
        let stepped = match &mut self.replacement {
            Some(new) => {
                new.pace.stepped(turn.now);
                new.step(turn.config.image_step_bytes, &mut ops)
            }
            None => {
                Replacement::begin(reader, &turn.config, install, &mut ops).map(|(new, notes)| {
                    self.replacement = Some(new);
                    tell(turn, notes);
                })
            }
        };
        match stepped {
            Ok(()) => work.submit_bulk(turn, ops, vec![BulkPart::Replacement]),
            Err(error) => turn.fail(&format!("snapshot: {error}")),
        }
    }

    /// Records that a step of the replacement is on disk.
    pub(crate) fn replacement_written(&mut self, work: &mut DiskWork) {
        let is_made = self.replacement.is_some() && work.install.is_some();
        assert!(is_made, "a replacement write completed without a replacement: {:?}", work.install);
        let is_complete = self.replacement.as_mut().is_some_and(Replacement::written);
        if let Some(install) = &mut work.install {
            install.is_ready |= is_complete;
        }
    }

    /// Abandons the replacement because there is no space for two states. The new state will be
    /// built in place of the old one.
    pub(crate) fn found_no_room(&mut self, turn: &mut Turn, work: &mut DiskWork) {
        self.replacement = None;
        if let Some(install) = &mut work.install {
            install.is_ready = true;
        }
        turn.warn(
            "no space for a received snapshot beside the state; the state is removed first, and this member does not answer meanwhile",
            vec![("dir", turn.config.rev_dir.to_string())],
        );
    }

    /// Replaces the current state on disk with the received one, and loads it.
    pub(crate) fn install<D: Disk>(
        &mut self,
        turn: &mut Turn,
        disk: &mut D,
        reader: &R,
        install: &Install,
    ) -> Result<(RevisionLog<R>, Restored), BootError> {
        match self.replacement.take() {
            Some(new) => change_places(&turn.config, disk, install, new),
            None => make_way(turn, disk, reader, install),
        }
    }
}

/// Renames the directories so that the next state replaces the current one.
fn change_places<D: Disk, R: Reader>(
    config: &Config,
    disk: &mut D,
    install: &Install,
    new: Replacement<R>,
) -> Result<(RevisionLog<R>, Restored), BootError> {
    let Replacement { import: Import { mut log, .. }, keys, .. } = new;
    check_index(&log, install)?;
    let dir = &config.rev_dir;
    let [next, old] = config.next_and_old_dirs();
    let ops = [
        DiskOp::Rename { from: dir.clone(), to: old },
        DiskOp::Rename { from: next, to: dir.clone() },
        DiskOp::SyncDir { dir: dir.parent() },
    ];
    run(disk, &ops)?;
    log.moved_to(dir.clone());
    let state = Restored::of(&log, keys)?;
    Ok((log, state))
}

/// Removes the old state, and builds the next one in its place.
fn make_way<D: Disk, R: Reader>(
    turn: &mut Turn,
    disk: &mut D,
    reader: &R,
    install: &Install,
) -> Result<(RevisionLog<R>, Restored), BootError> {
    let config = &turn.config;
    remove_store(disk, config)?;
    let (log, notes) = import(disk, reader, config, &install.file, &install.known())?;
    check_index(&log, install)?;
    let state = Restored::read(&log, Recovered::default(), config)?;
    tell(turn, notes);
    Ok((log, state))
}

/// Schedules the removal of the replaced state.
pub(crate) fn remove_old<D: Disk>(
    config: &Config,
    disk: &D,
    work: &mut DiskWork,
) -> Result<(), BootError> {
    let [_, old] = config.next_and_old_dirs();
    clear(disk, &old, work.next_bulk.ops())?;
    work.next_bulk.end_part(BulkPart::Other);
    Ok(())
}

fn tell(turn: &mut Turn, notes: Vec<Note>) {
    for (text, fields) in notes {
        turn.warn(text, fields);
    }
}

fn check_index<R: Reader>(log: &RevisionLog<R>, install: &Install) -> Result<(), BootError> {
    let (index, wanted) = (log.applied_index(), install.snapshot.index);
    if index == wanted.0 {
        return Ok(());
    }
    Err(BootError(format!(
        "database ({} index {index}) does not match with snapshot (index {wanted})",
        install.file
    )))
}

/// Emits the removal of a directory with its files.
fn clear<D: DiskRead>(disk: &D, dir: &FileName, ops: &mut Vec<DiskOp>) -> Result<(), BootError> {
    let names = disk.list(dir)?;
    ops.extend(
        names.iter().map(|name| DiskOp::Remove { file: FileName::new(format!("{dir}/{name}")) }),
    );
    ops.push(DiskOp::Remove { file: dir.clone() });
    Ok(())
}

/// Removes what an interrupted replacement has left.
pub(crate) fn clear_leftovers<D: Disk>(disk: &mut D, config: &Config) -> Result<(), BootError> {
    let mut ops = Vec::new();
    for dir in config.next_and_old_dirs() {
        clear(disk, &dir, &mut ops)?;
    }
    run(disk, &ops)
}

/// Removes a store that a database on disk supersedes. It is renamed first, so that a crash leaves
/// no remnant that looks like a corrupt store.
pub(crate) fn remove_store<D: Disk>(disk: &mut D, config: &Config) -> Result<(), BootError> {
    clear_leftovers(disk, config)?;
    let (from, [_, to]) = (config.rev_dir.clone(), config.next_and_old_dirs());
    let dir = from.parent();
    run(disk, &[DiskOp::Rename { from, to }, DiskOp::SyncDir { dir }])?;
    clear_leftovers(disk, config)
}
