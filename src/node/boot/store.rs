//! Executes the startup plan for the store: opens or replaces it.
//!
//! A crash at any step leaves a directory for which the next start makes the same plan. A database
//! keeps its name until its import is durable, and until then the store has applied nothing.

use norn_knobs::sometimes;
use norn_storage::identity::{self, Identity};
use norn_storage::revlog::{InspectedLog, RevisionLog};
use norn_storage::scrub::ScrubTarget;
use norn_storage::snap_file::SnapName;
use norn_storage::{Disk, DiskError, DiskOp, DiskReader, FileName, placeholder, quarantine};

use super::dir_entries;
use super::plan::{CandidateState, CandidateStates};
use crate::config::Config;
use crate::config::layout::{TAKEN_OVER_DB_PREFIX, UNUSED_DB_PREFIX};
use crate::error::boot::BootError;
use crate::members::recorded::{Note, RecordedMembership};
use crate::snapshot::continuity::{CONTRADICTED, UNPROVEN, Verdict};
use crate::snapshot::import::{execute_ops, import};
use crate::snapshot::replace::{
    clear_leftovers, keep_contradicted_store, keep_unproven_store, remove_store,
};
use crate::state::restored::RestoredState;

const IMPORTED_NOTE: &str = "imported etcd's database; the old file can be removed";

/// The files of a starting member, and the warnings to log about them.
pub(super) struct BootFiles<'a> {
    pub(super) disk: &'a mut dyn Disk,
    pub(super) reader: &'a DiskReader,
    pub(super) config: &'a Config,
    pub(super) notes: Vec<Note>,
}

/// The revision log and the in-memory state restored from it.
pub(super) type Store = (RevisionLog, RestoredState);

impl BootFiles<'_> {
    /// Creates the directories, and removes unfinished files. `is_installing` is true if a crash
    /// has interrupted the installation of a snapshot, so that `rev.next` and `rev.old` are its
    /// leftovers. Otherwise they may be an operator's copies.
    pub(super) fn prepare(&mut self, is_installing: bool) -> Result<(), BootError> {
        let config = self.config;
        make_dir(self.disk, &config.snap_dir)?;

        if is_installing {
            clear_leftovers(self.disk, config)?;
        }
        for dir in config.next_and_old_dirs() {
            if dir_entries::is_directory(self.disk, &dir)? {
                self.quarantine_unneeded(&dir, "no snapshot is being installed")?;
            }
        }

        for name in self.disk.list(&config.snap_dir)? {
            let file = config.snap_dir.join(&name);
            if dir_entries::is_temporary(&name) {
                self.disk.execute(&DiskOp::Remove { file })?;
            } else if SnapName::parse(&name).is_some()
                && let Err(error) = ScrubTarget::for_snap_file(file.clone()).verify(self.disk)
                && error.is_damage()
            {
                self.quarantine_unneeded(&file, &error.to_string())?;
            }
        }

        let identity = config.rev_dir.join(identity::FILE);
        if self.disk.len(&identity)?.is_some()
            && Identity::read(self.disk, &config.rev_dir)?.is_none()
        {
            self.quarantine_unneeded(&identity, "it is damaged")?;
        }

        Ok(())
    }

    /// Quarantines a file that startup does not need. On a full disk it stays in place.
    fn quarantine_unneeded(&mut self, file: &FileName, reason: &str) -> Result<(), DiskError> {
        match self.quarantine(file, reason) {
            Err(DiskError::NoSpace { .. }) => Ok(()),
            moved => moved,
        }
    }

    fn quarantine(&mut self, file: &FileName, reason: &str) -> Result<(), DiskError> {
        let to = quarantine::move_into(self.disk, &self.config.quarantine_dir(), file)?;
        self.note_quarantine(file, &to, reason);
        Ok(())
    }

    /// Quarantines the store for good, because it may have writes that no other member has.
    fn keep_contradicted(&mut self, reason: &str) -> Result<(), DiskError> {
        let store = &self.config.rev_dir;
        let to = keep_contradicted_store(self.disk, self.config)?;
        self.note_quarantine(store, &to, reason);
        Ok(())
    }

    fn note_quarantine(&mut self, from: &FileName, to: &FileName, reason: &str) {
        let fields =
            vec![("from", from.to_string()), ("to", to.to_string()), ("reason", reason.to_owned())];
        self.notes.push(("moved to quarantine", fields));
    }

    /// Opens the store that startup inspected.
    pub(super) fn open(&mut self, store: InspectedLog) -> Result<RevisionLog, BootError> {
        let cut = store.recovered().truncation.clone();
        let (log, kept) = store.open(self.disk, Some(&self.config.quarantine_dir()))?;

        if let Some(cut) = cut {
            let fields = vec![
                ("file", cut.file.to_string()),
                ("offset", cut.offset.to_string()),
                ("bytes", cut.bytes.to_string()),
            ];
            let text = "truncated the revision log after its last intact batch; the write-ahead log has these entries";
            self.notes.push((text, fields));
        }
        for to in kept {
            self.notes.push(("moved to quarantine", vec![("to", to.to_string())]));
        }

        Ok(log)
    }

    /// Opens the empty store of an interrupted first start, or creates one.
    pub(super) fn open_or_create(&mut self) -> Result<Store, BootError> {
        let dir = self.config.rev_dir.clone();
        let options = self.config.revlog_options();
        let Some(store) = InspectedLog::read(self.disk, self.reader.clone(), dir, options)? else {
            return self.create();
        };

        let restored = RestoredState::scan(store.log(), self.config)?;
        Ok((self.open(store)?, restored))
    }

    /// Creates an empty store. There must be none.
    pub(super) fn create(&mut self) -> Result<Store, BootError> {
        let rev_dir = &self.config.rev_dir;
        make_dir(self.disk, rev_dir)?;

        let options = self.config.revlog_options();
        let salt = self.config.revlog_salt();
        let log =
            RevisionLog::create(self.disk, self.reader.clone(), rev_dir.clone(), options, salt)?;
        let restored = RestoredState::scan(&log, self.config)?;
        Ok((log, restored))
    }

    /// Removes or quarantines the current store to make way for one that is newer. There is a
    /// `verdict` if that is a leader's snapshot.
    pub(super) fn set_aside(
        &mut self,
        store: &CandidateState,
        verdict: Option<Verdict>,
    ) -> Result<(), BootError> {
        let dir = self.config.rev_dir.clone();
        if self.disk.list(&dir)?.is_empty() {
            return Ok(());
        }

        if self.disk.len(&self.config.contradicted_marker())?.is_some() {
            return Ok(self.keep_contradicted(CONTRADICTED)?);
        }

        match (store, verdict) {
            (_, Some(Verdict::Contradicted(reason))) => self.keep_contradicted(&reason)?,
            (CandidateState::Damaged(what), _) => self.quarantine(&dir, what)?,
            (_, Some(verdict)) => {
                sometimes!("a start completes the install of a snapshot");
                self.replace_by_snapshot(&verdict)?;
            }
            // A store that has applied no entry holds nothing worth keeping.
            (CandidateState::Intact { index: 0, .. } | CandidateState::Unfinished, None) => {
                remove_store(self.disk, self.config)?;
            }
            (CandidateState::Intact { index, .. }, None) => {
                let reason = format!("it ends at entry {index}; a newer state replaces it");
                self.quarantine(&dir, &reason)?;
            }
            (CandidateState::Absent | CandidateState::Foreign, None) => {
                self.quarantine(&dir, "it has no checkpoint")?;
            }
        }
        Ok(())
    }

    fn replace_by_snapshot(&mut self, verdict: &Verdict) -> Result<(), BootError> {
        let config = self.config;

        if matches!(verdict, Verdict::Unproven) {
            let to = keep_unproven_store(self.disk, config)?;
            self.note_quarantine(&config.rev_dir, &to, UNPROVEN);
            return Ok(());
        }
        remove_store(self.disk, config)
    }

    /// Makes the store from a database. `recorded` corrects its members.
    pub(super) fn import(
        &mut self,
        file: &FileName,
        recorded: &RecordedMembership,
    ) -> Result<Store, BootError> {
        make_dir(self.disk, &self.config.rev_dir)?;
        let (log, corrections) = import(self.disk, self.reader, self.config, file, recorded)?;
        self.notes.extend(corrections);
        let restored = RestoredState::scan(&log, self.config)?;
        Ok((log, restored))
    }

    /// Cleans up the databases and markers that the store has made obsolete. Returns the new name
    /// of `snap/db`, if that was a database.
    pub(super) fn finish(
        &mut self,
        states: &CandidateStates,
        store: &RevisionLog,
    ) -> Result<Option<FileName>, BootError> {
        let config = self.config;
        let mut retired = None;
        match &states.database {
            CandidateState::Intact { index, .. } => {
                retired = Some(self.retire_database(*index, store.applied_index())?);
            }
            CandidateState::Damaged(what) => self.quarantine(&config.etcd_database_file(), what)?,
            CandidateState::Absent if !config.is_offline() => self.remove_placeholder()?,
            CandidateState::Absent | CandidateState::Unfinished | CandidateState::Foreign => {}
        }
        self.mark_import()?;

        // Remove the fetched and received databases. They have no checksums for their values, so
        // one that stayed could become corrupt unnoticed, and be imported by a later repair.
        let mut obsolete = vec![config.fetched_database_file(), config.verify_marker()];
        let mut received = config.received_databases(self.disk)?;
        if let Some(newest) = received.last_entry()
            && *newest.key() > store.durable_index()
        {
            sometimes!("a start finds a received database ahead of the store");

            // A database that is newer than the store stays on disk, because a corrupt WAL may have
            // lost the record of its snapshot.
            newest.remove();
        }
        obsolete.extend(received.into_values());
        if config.force_new_cluster {
            obsolete.push(config.lost_entries_marker());
            obsolete.push(config.contradicted_marker());
        }

        for file in obsolete {
            if self.disk.len(&file)?.is_some() {
                let dir = file.parent();
                execute_ops(self.disk, &[DiskOp::Remove { file }, DiskOp::SyncDir { dir }])?;
            }
        }

        // Errors are ignored: the list is only for a warning, and the data directory itself need
        // not be readable.
        let unknown = dir_entries::find_unknown(self.disk, config).unwrap_or_default();
        if !unknown.is_empty() {
            let files = unknown.iter().map(FileName::as_str).collect::<Vec<_>>().join(", ");
            let text = "the data directory has files that are not used; check --data-dir, and restore backups with nornutl recover";
            self.notes.push((text, vec![("files", files)]));
        }
        Ok(retired)
    }

    /// Removes what an earlier version has kept at the path of etcd's database, because a job that
    /// copies it would succeed. An appended snapshot may be the only intact copy of the data.
    fn remove_placeholder(&mut self) -> Result<(), BootError> {
        let file = self.config.etcd_database_file();
        let len = self.disk.len(&file)?;

        if len > Some(placeholder::TEXT.len() as u64) {
            self.quarantine_unneeded(
                &file,
                "it has the snapshot that version 0.6.0 wrote at a stop",
            )?;
        } else if len.is_some() || dir_entries::is_directory(self.disk, &file)? {
            let dir = file.parent();
            execute_ops(self.disk, &[DiskOp::Remove { file }, DiskOp::SyncDir { dir }])?;
        }
        Ok(())
    }

    /// Removes the database that a restore has written, once it is imported. It is a copy of the
    /// operator's snapshot file, unlike the database of a member that has run as etcd.
    pub(super) fn remove_restored_database(&mut self, file: FileName) -> Result<(), BootError> {
        // Keep the database until the marker exists: nothing else shows that the store was
        // imported.
        if self.disk.len(&self.config.imported_marker())?.is_none() {
            return Ok(());
        }

        self.notes.retain(|(text, _)| *text != IMPORTED_NOTE);
        let dir = file.parent();
        execute_ops(self.disk, &[DiskOp::Remove { file }, DiskOp::SyncDir { dir }])
    }

    /// Records an import for good, because the operator may remove the old database. On a full disk
    /// the next start tries again.
    fn mark_import(&mut self) -> Result<(), DiskError> {
        let file = self.config.imported_marker();
        if self.disk.len(&file)?.is_some() || !dir_entries::was_imported(self.disk, self.config)? {
            return Ok(());
        }

        let ops = [
            DiskOp::Create { file: file.clone() },
            DiskOp::Sync { file: file.clone() },
            DiskOp::Close { file: file.clone() },
            DiskOp::SyncDir { dir: file.parent() },
        ];
        match ops.iter().try_for_each(|op| self.disk.execute(op)) {
            Err(DiskError::NoSpace { .. }) => Ok(()),
            other => other,
        }
    }

    /// Renames `snap/db`, which has applied the entry `index`. Otherwise a backup script that
    /// copies this file would forever save the data as of the takeover. The new name, which is
    /// returned, says whether the database was imported or is older than the store's `applied`
    /// index.
    fn retire_database(&mut self, index: u64, applied: u64) -> Result<FileName, BootError> {
        let (prefix, text) = if index >= applied {
            (TAKEN_OVER_DB_PREFIX, IMPORTED_NOTE)
        } else {
            (
                UNUSED_DB_PREFIX,
                "this database is older than the member's data, and is NOT used; to go back to a backup, run nornutl recover",
            )
        };

        let from = self.config.etcd_database_file();
        let dir = self.config.snap_dir.clone();
        let names = self.disk.list(&dir)?;
        let name = format!("{prefix}{index}");
        let mut choices = std::iter::once(name.clone()).chain((2..).map(|i| format!("{name}.{i}")));
        let free_name =
            choices.find(|name| !names.contains(name)).expect("the iterator is infinite");
        let to = dir.join(&free_name);

        self.notes.push((text, vec![("from", from.to_string()), ("to", to.to_string())]));
        execute_ops(
            self.disk,
            &[DiskOp::Rename { from, to: to.clone() }, DiskOp::SyncDir { dir }],
        )?;
        Ok(to)
    }
}

/// Makes a directory, and syncs its name and those of its parents, so that they survive a crash.
fn make_dir(disk: &mut dyn Disk, dir: &FileName) -> Result<(), DiskError> {
    disk.execute(&DiskOp::MakeDir { dir: dir.clone() })?;
    let mut dir = dir.clone();
    while !dir.as_str().is_empty() {
        dir = dir.parent();
        disk.execute(&DiskOp::SyncDir { dir: dir.clone() })?;
    }
    Ok(())
}
