//! The inputs of `recover`: snapshots, continuous backups, intact data directories, and damaged
//! ones, which are salvaged.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use norn_membership::{EpochStart, Lineage, Position, shell_path};
use norn_node::{Config, Member, salvage_terms, terms_of_database};
use norn_storage::DiskRead as _;

use super::backup::{Restored, Timeline};
use super::candidate::Candidate;
use super::contents::Contents;
use super::error::RecoveryError;
use super::history::History;
use super::location::{Location, ReadableDir};
use super::users::Users;
use crate::bbolt::Database;
use crate::data_dir::offline_member::{EntryScope, OfflineMember, read_lineage};
use crate::data_dir::source::{self, SourceDatabase};
use crate::salvage::{AuthLossPolicy, SalvageError, SalvagedData};
use norn_files::lock::DirectoryLock;
use norn_files::{DataDirPaths, LayeredDisk};

/// Why an input is not usable.
#[derive(Debug, thiserror::Error)]
pub(super) enum InputError {
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error(transparent)]
    Salvage(#[from] SalvageError),
}

/// One copy of the data.
pub(super) struct RecoveryInput {
    /// Its path is the one that the operator knows.
    pub(super) candidate: Candidate,
    pub(super) contents: Contents,
    pub(super) users: Users,
    /// When it was last written to, as a Unix time.
    pub(super) modified: Option<Duration>,
    pub(super) kind: InputKind,
}

pub(super) enum InputKind {
    Snapshot(SourceDatabase),
    Backup(Restored, SourceDatabase),
    Directory(Box<MemberDirectory>),
}

pub(super) struct MemberDirectory {
    pub(super) location: Location,
    /// Set if the directory is damaged.
    salvaged: Option<SalvagedData>,
    /// The exported data, unless it was dropped to save space.
    exported: Option<SourceDatabase>,
    /// Keeps a server from starting on the directory while the operator decides.
    _lock: DirectoryLock,
    dir: ReadableDir,
}

impl RecoveryInput {
    pub(super) fn from_snapshot(path: &Path, timeout: Duration) -> Result<Self, RecoveryError> {
        let database = SourceDatabase::from_path(path, EntryScope::All, timeout)?;
        let candidate =
            Candidate { path: path.to_owned(), ..Candidate::from_snapshot(&database.path)? };
        let modified = path.metadata().and_then(|metadata| metadata.modified()).ok();

        let (mut contents, users) = read_contents(&candidate, &database, false)?;
        contents.committed_index = candidate.index;
        // Snapshots of etcd 3.4 have no term.
        contents.last_entry =
            (candidate.term > 0).then(|| Position::new(candidate.term, candidate.index));

        Ok(RecoveryInput {
            contents,
            users,
            candidate,
            modified: modified.and_then(unix_time),
            kind: InputKind::Snapshot(database),
        })
    }

    pub(super) fn from_backup(
        target: &str,
        restored: Restored,
        database: SourceDatabase,
    ) -> Result<Self, RecoveryError> {
        let mut candidate = Candidate::from_snapshot(&database.path)?;
        candidate.lineage.cluster = restored.cluster_id;

        let (mut contents, users) = read_contents(&candidate, &database, false)?;
        contents.timeline = Some((target.to_owned(), restored.timeline));

        Ok(RecoveryInput {
            contents,
            users,
            candidate: Candidate { path: PathBuf::from(target), ..candidate },
            modified: norn_go::parse_timestamp(&restored.time),
            kind: InputKind::Backup(restored, database),
        })
    }

    pub(super) fn from_directory(
        location: Location,
        timeout: Duration,
    ) -> Result<Self, InputError> {
        let dir = location.to_data_dir().map_err(RecoveryError::File)?;
        let paths = DataDirPaths::new(&dir.path);
        let lock = DirectoryLock::for_tool(&paths, timeout).map_err(RecoveryError::Lock)?;

        let (candidate, database, salvaged) = match read_intact(&paths) {
            Ok((candidate, database)) => (candidate, database, None),
            Err(reason) => {
                let (candidate, database, salvaged) = salvage(&paths, reason)?;
                (candidate, database, Some(salvaged))
            }
        };

        let has_gaps = salvaged.as_ref().is_some_and(|salvaged| salvaged.report.has_gaps);
        let (mut contents, users) = read_contents(&candidate, &database, has_gaps)?;
        contents.has_diverged = candidate.lineage.has_diverged;
        contents.has_gaps = has_gaps;
        contents.is_damaged = salvaged.is_some();
        if let Some(salvaged) = &salvaged {
            contents.lost_revisions.clone_from(&salvaged.report.lost_revisions);
            read_history_of_damaged(&paths, &mut contents);
        } else {
            read_committed(&paths, &mut contents)?;
        }

        Ok(RecoveryInput {
            contents,
            users,
            candidate: Candidate { path: location.path().to_owned(), ..candidate },
            modified: location.modified().and_then(unix_time),
            kind: InputKind::Directory(Box::new(MemberDirectory {
                location,
                salvaged,
                exported: Some(database),
                _lock: lock,
                dir,
            })),
        })
    }

    /// Reports what a backup has beyond the point that was restored.
    pub(super) fn note_later_revisions(&mut self, timelines: &[Timeline]) {
        let InputKind::Backup(restored, _) = &mut self.kind else { return };

        let own = timelines.iter().find(|timeline| timeline.number == restored.timeline);
        let later = own.map_or(0, |own| own.revision - self.candidate.revision);

        if later > 0 {
            let note = format!("GIVEN UP: the later revisions of the backup, {later} in all.");
            restored.notes.push(note);
        }
    }

    /// Frees the space of a directory's export, which can be repeated.
    pub(super) fn drop_export(&mut self) {
        if let InputKind::Directory(directory) = &mut self.kind {
            directory.exported = None;
        }
    }

    /// Returns the path of a database with all the data.
    pub(super) fn export(&mut self) -> Result<PathBuf, InputError> {
        let directory = match &mut self.kind {
            InputKind::Snapshot(file) | InputKind::Backup(_, file) => return Ok(file.path.clone()),
            InputKind::Directory(directory) => directory,
        };

        let database = match (directory.exported.take(), &directory.salvaged) {
            (Some(database), _) => database,
            (None, Some(salvaged)) => salvaged.to_source()?,
            (None, None) => read_intact(&DataDirPaths::new(&directory.dir.path))?.1,
        };
        Ok(directory.exported.insert(database).path.clone())
    }

    pub(super) fn location(&self) -> Option<&Location> {
        match &self.kind {
            InputKind::Directory(directory) => Some(&directory.location),
            _ => None,
        }
    }

    pub(super) fn salvaged(&self) -> Option<&SalvagedData> {
        match &self.kind {
            InputKind::Directory(directory) => directory.salvaged.as_ref(),
            _ => None,
        }
    }

    pub(super) fn backup(&self) -> Option<&Restored> {
        match &self.kind {
            InputKind::Backup(restored, _) => Some(restored),
            _ => None,
        }
    }

    /// The member whose directory this is.
    pub(super) fn own_member(&self) -> Option<&Member> {
        match self.salvaged() {
            Some(salvaged) => salvaged.own_member(),
            None => {
                let own = self.candidate.member?;
                self.candidate.members.iter().find(|member| member.id == own.id)
            }
        }
    }

    /// Whether this is a directory whose WAL is lost, or elsewhere.
    pub(super) fn lacks_wal(&self) -> bool {
        self.salvaged().is_some() && self.candidate.member.is_none()
    }

    /// How messages name it.
    pub(super) fn label(&self) -> String {
        let path = self.candidate.path.display();

        match self.backup() {
            Some(backup) => format!("timeline {} of {path}", backup.timeline),
            None => path.to_string(),
        }
    }

    /// The flag with which the operator chooses it.
    pub(super) fn selecting_flags(&self) -> String {
        let path = shell_path(&self.candidate.path);

        match self.backup() {
            Some(backup) => format!("--use {path} --timeline {}", backup.timeline),
            None => format!("--use {path}"),
        }
    }

    /// Whose data this is, for the table.
    pub(super) fn owner(&self) -> String {
        if let Some(backup) = self.backup() {
            return format!("a backup, timeline {}", backup.timeline);
        }

        match (self.salvaged(), self.own_member()) {
            (None, _) => self.candidate.owner(),
            (Some(_), Some(own)) => format!("{} (damaged)", own.name),
            (Some(_), None) => "a damaged member".to_owned(),
        }
    }

    /// How this copy was made, if its member has never served. It then holds nothing else, and a
    /// repeated recovery takes its place instead of descending from it.
    pub(super) fn unserved_start(&self) -> Option<&EpochStart> {
        let own = &self.contents.epoch;
        own.start.as_deref().filter(|_| own.position.is_some_and(Position::is_before_first_leader))
    }

    /// The highest revision that this copy knows any related cluster to have used.
    pub(super) fn highest_revision(&self) -> i64 {
        let successor = self.candidate.lineage.successor.as_ref().map(|later| later.revision);
        let backup = self.backup().map(|backup| backup.highest_revision);

        successor.into_iter().chain(backup).fold(self.contents.epoch.highest_revision(), i64::max)
    }
}

/// Reads all the data of a member. Opening it does not read every value, so damage may show only in
/// the export.
fn read_intact(paths: &DataDirPaths) -> Result<(Candidate, SourceDatabase), RecoveryError> {
    let candidate = Candidate::from_locked_dir(&paths.data_dir)?;
    let database = SourceDatabase::from_locked_dir(paths, EntryScope::All)?;

    Ok((candidate, database))
}

/// `reason` is why the directory cannot be read as a member.
fn salvage(
    paths: &DataDirPaths,
    reason: RecoveryError,
) -> Result<(Candidate, SourceDatabase, SalvagedData), InputError> {
    let salvaged = match SalvagedData::read(paths, AuthLossPolicy::Refuse) {
        Err(SalvageError::NothingReadable { .. }) => return Err(reason.into()),
        other => other?,
    };

    let database = salvaged.to_source()?;

    // A directory without its WAL has no cluster ID to compare.
    let cluster = salvaged.identity.map(|own| own.cluster_id);
    let recorded = read_lineage(&LayeredDisk::plain(paths.clone()));
    let recorded = recorded.filter(|lineage| cluster.is_none_or(|id| id == lineage.cluster));

    let candidate = Candidate {
        path: paths.data_dir.clone(),
        member: salvaged.identity,
        lineage: recorded.unwrap_or_else(|| Lineage::new(cluster.unwrap_or(0))),
        ..Candidate::from_snapshot(&database.path)?
    };

    Ok((candidate, database, salvaged))
}

/// Reads what the files beside a salvaged store record about its history.
fn read_history_of_damaged(paths: &DataDirPaths, contents: &mut Contents) {
    let disk = LayeredDisk::plain(paths.clone());
    let config = Config::offline();

    contents.terms = salvage_terms(&disk, &config);

    let markers = [config.contradicted_marker(), config.replaced_marker()];
    contents.has_diverged |= markers.iter().any(|marker| matches!(disk.len(marker), Ok(Some(_))));
}

/// Reads what a member knows to be committed.
fn read_committed(paths: &DataDirPaths, contents: &mut Contents) -> Result<(), RecoveryError> {
    let scratch = source::temporary_dir()?;
    let member = OfflineMember::read_only(paths.clone(), EntryScope::Committed, scratch.path())?;

    contents.committed_index = member.node().applied().min(member.last_stored().index);
    contents.committed_revision = member.node().store().current();
    contents.terms = vec![member.node().terms().clone()];
    Ok(())
}

fn read_contents(
    candidate: &Candidate,
    file: &SourceDatabase,
    has_gaps: bool,
) -> Result<(Contents, Users), RecoveryError> {
    let database = Database::from_file(&file.path)?;
    let named = |source| RecoveryError::UnreadableSnapshot { path: file.path.clone(), source };

    let history = History::read(&database, has_gaps).map_err(named)?;
    let users = Users::read(&database).map_err(named)?;

    let mut contents = Contents::new(candidate.epoch(), history);
    contents.users_version = users.version();
    contents.terms = vec![terms_of_database(&database.reader).map_err(named)?];
    Ok((contents, users))
}

fn unix_time(time: SystemTime) -> Option<Duration> {
    time.duration_since(SystemTime::UNIX_EPOCH).ok()
}
