//! Reads everything that the startup decision depends on, without writing.

use std::ops::ControlFlow;

use norn_knobs::sometimes;
use norn_storage::identity::Identity;
use norn_storage::revlog::{InspectedLog, RevLogError, Table};
use norn_storage::scrub::ScrubError;
use norn_storage::wal::{Wal, WalError};
use norn_storage::{DiskError, DiskRead as _, DiskReader, FileName, REMEDY, placeholder};

use super::dir_entries;
use super::log_on_disk::LogOnDisk;
use super::ownership::{self, StoreFinding};
use super::plan::{CandidateState, CandidateStates, Findings, Owner, WalFinding, WalFit};
use super::refusal::inaccessible;
use crate::config::Config;
use crate::error::boot::BootError;
use crate::snapshot::continuity::CONTRADICTED;
use crate::snapshot::import;
use crate::snapshot::segments::ReceivedSegments;
use crate::snapshot::validation::DatabaseSummary;
use crate::state::restored::RestoredState;

/// The findings, and the data read for them, kept to avoid reading it again.
pub(super) struct Survey {
    pub(super) findings: Findings,
    /// The WAL, if it is intact.
    pub(super) log: Option<LogOnDisk>,
    /// The store, if it is intact.
    pub(super) store: Option<(InspectedLog, RestoredState)>,
    /// The fetched database, if it is intact.
    pub(super) fetched: Option<DatabaseSummary>,
    /// Whether the last run found damage in the store, and ended for a repair.
    pub(super) is_suspect: bool,
}

/// Reads the data directory.
///
/// # Errors
/// A file is inaccessible, or the store is intact but incompatible with this version.
pub(super) fn survey(reader: &DiskReader, config: &Config) -> Result<Survey, BootError> {
    let has_wal = match Wal::exists(reader, &config.wal_dir) {
        Err(WalError::Disk(error)) => return Err(inaccessible(&error)),
        other => other?,
    };
    dir_entries::check_access(reader, config).map_err(|error| inaccessible(&error))?;
    let misplaced = dir_entries::find_misplaced(reader, config, has_wal)
        .map_err(|error| inaccessible(&error))?;

    let (wal, log) = if has_wal {
        read_wal(reader, config).map_err(|error| inaccessible(&error))?
    } else {
        (WalFinding::Absent { evidence: evidence_of_wal(reader, config)? }, None)
    };

    let findings = Findings { wal, misplaced, states: CandidateStates::default() };
    let mut survey = Survey { findings, log: None, store: None, fetched: None, is_suspect: false };
    if let Some(log) = log {
        survey.read_states(reader, config, &log)?;
        survey.log = Some(log);
    }
    Ok(survey)
}

/// Reads the WAL and checks it against the store's identity file. The log is returned only if it is
/// intact. Damage is a finding, and only an inaccessible file is an error.
fn read_wal(
    reader: &DiskReader,
    config: &Config,
) -> Result<(WalFinding, Option<LogOnDisk>), DiskError> {
    let damaged = |error| match error {
        WalError::Disk(error) if error.is_media_error() => {
            Ok((WalFinding::Damaged(format!("{error}; {REMEDY}")), None))
        }
        WalError::Disk(error) => Err(error),
        error => Ok((WalFinding::Damaged(error.to_string()), None)),
    };

    if reader.len(&config.lost_entries_marker())?.is_some() && !config.force_new_cluster {
        return Ok((WalFinding::LostEntries, None));
    }
    // `u64::MAX` selects the newest snapshot.
    let log = match LogOnDisk::read(reader, config, u64::MAX) {
        Ok(log) => log,
        Err(error) => return damaged(error),
    };

    // The store's identity file names its member, and a record that the WAL had synced.
    if let Some(identity) = Identity::read(reader, &config.rev_dir)? {
        let store = Owner { member: identity.member_id, cluster: identity.cluster_id };
        if store != log.owner {
            return Ok((WalFinding::OfOtherMember { wal: log.owner, store }, None));
        }
        match log.wal.contains(reader, identity.synced) {
            Ok(false) => {
                return Ok((WalFinding::Shortened(identity.synced), None));
            }
            Ok(true) => {}
            Err(error) => return damaged(error),
        }
    }

    Ok((WalFinding::Intact { base: log.start().index, last: log.last_index() }, Some(log)))
}

/// Finds a file that shows that a member has run here. The empty store or empty etcd database of a
/// first start that was interrupted before it had a WAL does not count. A database of no bytes
/// does, because a failed copy of a backup leaves that.
fn evidence_of_wal(reader: &DiskReader, config: &Config) -> Result<Option<FileName>, BootError> {
    let dir = config.rev_dir.clone();
    match InspectedLog::read(reader, reader.clone(), dir, config.revlog_options()) {
        Err(RevLogError::Disk(error)) if !error.is_media_error() => {
            return Err(inaccessible(&error));
        }
        Ok(None) => {}
        Ok(Some(store)) if store.log().applied_index() == 0 && !has_content(&store) => {}
        Ok(Some(_)) | Err(_) => return Ok(Some(config.rev_dir.clone())),
    }

    let member_file =
        dir_entries::find_member_file(reader, config).map_err(|error| inaccessible(&error))?;
    if let Some(file) = member_file {
        return Ok(Some(file));
    }

    let db = config.etcd_database_file();
    let is_empty = reader.len(&db)?.is_none()
        || import::check(reader, &db)
            .is_ok_and(|summary| summary.index == 0 && summary.revisions == 0);
    Ok((!is_empty).then_some(db))
}

fn has_content(store: &InspectedLog) -> bool {
    store.log().last_main() > 0 || store.log().table(Table::Lease).iter().next().is_some()
}

impl Survey {
    /// Judges each state that the member could resume from against `log`, and records the results
    /// in this survey.
    fn read_states(
        &mut self,
        reader: &DiskReader,
        config: &Config,
        log: &LogOnDisk,
    ) -> Result<(), BootError> {
        let base = log.start().index;
        self.is_suspect = reader.len(&config.verify_marker())?.is_some()
            || reader.len(&config.fetched_database_file())?.is_some();
        let store = if self.is_store_rejected(reader, config, log)? {
            sometimes!("a start replaces a store that a majority has contradicted");
            CandidateState::Damaged(CONTRADICTED.to_owned())
        } else {
            self.read_store(reader, config, log)?
        };

        let db = config.etcd_database_file();
        let has_placeholder = dir_entries::is_directory(reader, &db)?
            || placeholder::is_placeholder(reader, &db)
                .or_else(|error| media_error_as(false, &error))?;
        let has_store_files = !reader.list(&config.rev_dir)?.is_empty();
        // A quarantined store counts too: a crash may have come before its rebuild.
        let suffix = format!("-{}", config.rev_dir.base());
        let quarantined = reader.list(&config.quarantine_dir()).unwrap_or_default();
        let had_store = has_store_files || quarantined.iter().any(|name| name.ends_with(&suffix));

        let database = match read_database(reader, &db) {
            _ if has_placeholder => CandidateState::Absent,
            None => CandidateState::Absent,
            Some(Err(damage)) => CandidateState::Damaged(damage),
            Some(Ok(summary)) => {
                let index = summary.index;
                let store = match store {
                    CandidateState::Intact { index: 1.., .. } => StoreFinding::Intact,
                    _ if had_store => StoreFinding::Unusable,
                    _ => StoreFinding::Absent,
                };
                if ownership::is_own(reader, config, log, &summary, store)? {
                    CandidateState::Intact { index, fit: log.fit(reader, config, index)? }
                } else {
                    CandidateState::Foreign
                }
            }
        };

        let mut states = CandidateStates {
            is_data_dir_used: has_placeholder
                || has_store_files
                || database != CandidateState::Absent
                || dir_entries::find_member_file(reader, config)?.is_some(),
            database,
            ..CandidateStates::default()
        };

        // The other candidates only matter if the store has not reached the WAL's newest snapshot.
        if !matches!(store, CandidateState::Intact { index, .. } if index >= base) {
            states.received = match read_received(reader, config, base) {
                None => CandidateState::Absent,
                Some(Err(damage)) => CandidateState::Damaged(damage),
                Some(Ok(DatabaseSummary { index, .. })) => {
                    CandidateState::Intact { index, fit: log.fit(reader, config, index)? }
                }
            };
            states.fetched = self.read_fetched(reader, config, log)?;
            if has_placeholder || had_store || reader.len(&config.peer_keys_file())?.is_some() {
                states.empty = log.empty_state(reader, config)?;
            }
        }

        self.findings.states = CandidateStates { store, ..states };
        Ok(())
    }

    /// Whether a majority has contradicted the store, and a peer's database can replace it. Without
    /// such a database the member starts on its store, because the cluster may need its vote.
    fn is_store_rejected(
        &mut self,
        reader: &DiskReader,
        config: &Config,
        log: &LogOnDisk,
    ) -> Result<bool, BootError> {
        if config.force_new_cluster || reader.len(&config.contradicted_marker())?.is_none() {
            return Ok(false);
        }

        let fetched = self.read_fetched(reader, config, log)?;
        Ok(matches!(fetched, CandidateState::Intact { fit, .. } if fit != WalFit::TooOld))
    }

    /// Judges the revision log as a candidate, and keeps it in `self.store` if it is readable.
    fn read_store(
        &mut self,
        reader: &DiskReader,
        config: &Config,
        log: &LogOnDisk,
    ) -> Result<CandidateState, BootError> {
        let damaged = |error: RevLogError| match error {
            RevLogError::Disk(error) if !error.is_media_error() => Err(inaccessible(&error)),
            error => Ok(CandidateState::Damaged(ScrubError::from(error).to_string())),
        };

        let dir = config.rev_dir.clone();
        let options = config.revlog_options();
        let store = match InspectedLog::read(reader, reader.clone(), dir, options) {
            Ok(Some(store)) => store,
            Ok(None) => return Ok(CandidateState::Absent),
            Err(error) => return damaged(error),
        };

        let index = store.log().applied_index();
        // An import sets the applied index last, so content at index 0 is a partial import.
        let is_unfinished =
            index == 0 && has_content(&store) && store.has_batches_after_checkpoint();
        if is_unfinished {
            return Ok(CandidateState::Unfinished);
        }

        let restored = match RestoredState::read(&store, config) {
            Ok(restored) => restored,
            Err(error) => {
                return match store.log().damage() {
                    Some(damage) => damaged(damage.clone()),
                    None => Err(error),
                };
            }
        };

        // With an index image, the older revisions were not read. A suspect store is read in full.
        if let Some(image) = restored.image
            && self.is_suspect
            && let Err(error) =
                store.log().scan((0, 0), image, &mut |_, _, _, _| ControlFlow::Continue(()))
        {
            return damaged(error);
        }

        let state = if index < log.start().index {
            log.rebuild_from(reader, config, index, &restored.members)?
        } else {
            CandidateState::Intact { index, fit: log.fit(reader, config, index)? }
        };

        self.store = Some((store, restored));
        Ok(state)
    }

    /// Judges the database fetched from a peer, and keeps its summary in `self.fetched`.
    fn read_fetched(
        &mut self,
        reader: &DiskReader,
        config: &Config,
        log: &LogOnDisk,
    ) -> Result<CandidateState, BootError> {
        let summary = match read_database(reader, &config.fetched_database_file()) {
            None => return Ok(CandidateState::Absent),
            Some(Err(damage)) => return Ok(CandidateState::Damaged(damage)),
            Some(Ok(summary)) => summary,
        };
        let DatabaseSummary { index, term, .. } = summary;
        self.fetched = Some(summary);

        // Past its commit index, this log may contain entries of a deposed leader. If the log lacks
        // the database's last entry, the database counts as ahead, and supersedes the log.
        let commit = log.wal.replay().state.map_or(0, |state| state.commit);
        let diverges = index > commit && log.term_at(index) != Some(term);
        let fit = if diverges { WalFit::Ahead } else { log.fit(reader, config, index)? };
        Ok(CandidateState::Intact { index, fit })
    }
}

/// Returns `value` for a media error, which means damage. Any other error refuses the start.
fn media_error_as<T>(value: T, error: &DiskError) -> Result<T, BootError> {
    if error.is_media_error() { Ok(value) } else { Err(inaccessible(error)) }
}

/// Checks a whole database. `None` if there is no such file. The error names the file.
fn read_database(reader: &DiskReader, file: &FileName) -> Option<Result<DatabaseSummary, String>> {
    if reader.len(file) == Ok(None) {
        return None;
    }
    Some(import::check(reader, file).map_err(|error| format!("{file} cannot be read ({error})")))
}

/// Like [`read_database`], for what a leader has sent with the snapshot of the entry `index`.
fn read_received(
    reader: &DiskReader,
    config: &Config,
    index: u64,
) -> Option<Result<DatabaseSummary, String>> {
    let file = config.received_database_file(index);
    if reader.len(&file) == Ok(None) {
        return None;
    }

    let checked = ReceivedSegments::open(reader, config, &file).and_then(|found| match found {
        Some(segments) => segments.check(),
        None => import::check(reader, &file),
    });
    Some(checked.map_err(|error| format!("{file} cannot be read ({error})")))
}
