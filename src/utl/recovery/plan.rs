//! What a recovery will write, and where.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use norn_command::exit::{CommandResult, bad_args};
use norn_command::flags::CommandLine;
use norn_command::temporary::{self, Temporary};
use norn_files::entries;
use norn_membership::{Lineage, Source, first_revision};
use norn_node::Member;

use super::copies::Copies;
use super::error::RecoveryError;
use super::identity::Identity;
use super::input::RecoveryInput;
use super::location::Location;
use super::rehearsal::Sockets;
use super::replacement::replace_member;
use super::users_choice::UsersChoice;
use crate::bbolt::Database;
use crate::cli::arguments::{command_error, lock_timeout};
use crate::data_dir::bootstrap::{self, BootstrapError};
use crate::files::ownership::{self, Owner};
use crate::files::{FileError, replace};
use crate::snapshot::restore::{RestoreOptions, last_revision};
use norn_files::DataDirPaths;
use norn_files::lock::DirectoryLock;

/// The recovery that the user has to confirm.
pub(super) struct RecoveryPlan {
    pub(super) identity: Identity,
    pub(super) token: String,
    pub(super) target: DataDirPaths,
    /// Whether the data directory has a `member`, which is moved aside.
    pub(super) replaces_member: bool,
    pub(super) is_rehearsal: bool,
    /// Where a rehearsal listens.
    pub(super) sockets: Option<Sockets>,
    pub(super) users: UsersChoice,
    /// What the new cluster records about the chosen copy.
    pub(super) source: Source,
    pub(super) revisions: Revisions,
    /// Keeps a server from starting in the data directory, unless an input does that.
    _lock: Option<DirectoryLock>,
}

/// Where the revisions of the new cluster begin, and why.
pub(super) struct Revisions {
    /// The Unix time by this host's clock.
    pub(super) now: Duration,
    pub(super) highest_known: i64,
    pub(super) first: i64,
    pub(super) bump: u64,
    /// Whether `--bump-revision` has overruled the clock.
    pub(super) is_given: bool,
}

impl RecoveryPlan {
    /// `database` has the data of the chosen copy.
    pub(super) fn new(
        line: &CommandLine,
        copies: &Copies,
        data_dir: PathBuf,
        database: &Path,
    ) -> CommandResult<RecoveryPlan> {
        let wal_dir = Some(line.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from);
        let target = DataDirPaths { data_dir, wal_dir };
        let is_rehearsal = line.bool("rehearsal");
        let sockets = is_rehearsal.then(|| Sockets::in_dir(&target.data_dir)).transpose()?;

        let replaced = copies.in_data_dir(&target.data_dir);
        let lock = match replaced {
            Some(_) => None,
            None => Some(DirectoryLock::for_tool(&target, lock_timeout(line))),
        };
        let lock = lock.transpose().map_err(command_error)?;

        let has_data = Location::DataDir(target.data_dir.clone()).has_data();
        if is_rehearsal && has_data && !replaced.is_some_and(|input| input.lineage.is_rehearsal) {
            return bad_args(
                "--rehearsal needs a --data-dir of its own, and this one has a member",
            );
        }

        let replaces_member = target.data_dir.join("member").exists();
        if replaces_member {
            check_replaceable(&target)?;
        } else {
            bootstrap::check_no_member(&target).map_err(command_error)?;
        }

        let local = copies.last_in_data_dir(&target.data_dir);
        let identity = Identity::choose(line, copies, local, sockets.as_ref())?;
        let revisions = Revisions::choose(line, copies, database)?;

        // The revisions of such a copy are raised already, so its member would differ from the
        // first one.
        let is_further_member = identity.cluster.len() > 1 && revisions.is_given;
        if is_further_member && copies.chosen.unserved_source().is_some() {
            return bad_args(format!(
                "{} is the result of a recovery. Pass the copy that it was made from, which may now \
                 be its member.before-recovery-N",
                copies.chosen.label()
            ));
        }

        // The other members are made from the chosen copy alone, and must have the same data.
        let users = UsersChoice::new(copies, line.bool("old-users"));
        if let Some(newer) = users.taken_from.as_ref().filter(|_| identity.cluster.len() > 1) {
            return bad_args(format!(
                "{newer} has newer users and roles than {}. Remove --initial-cluster and let the \
                 other members join, or give those changes up with --old-users",
                copies.chosen.label()
            ));
        }

        let mut source = describe_source(copies);
        source.first_revision = Some(revisions.first);
        source.epoch = Some(first_revision(revisions.now, revisions.highest_known).revision);
        source.is_recovery = !is_rehearsal;
        source.is_superseded = false;
        source.is_earlier_on_purpose |= line.is_set("to");

        // A new token gives the cluster new IDs, so returning members of the old cluster are not
        // mistaken for new ones.
        let token = match line.text("initial-cluster-token") {
            "" => format!("recovered-{}", revisions.now.as_micros()),
            token => token.to_owned(),
        };

        Ok(RecoveryPlan {
            identity,
            token,
            target,
            replaces_member,
            is_rehearsal,
            sockets,
            users,
            source,
            revisions,
            _lock: lock,
        })
    }

    /// Writes the new member. Returns where the old one was moved, if there was one.
    pub(super) fn execute(&self, database: &Path) -> Result<Option<PathBuf>, RecoveryError> {
        let database = Database::from_file(database)?;
        let options = RestoreOptions {
            name: &self.identity.name,
            cluster: &self.identity.cluster,
            token: &self.token,
            bump_revision: self.revisions.bump,
            mark_compacted: self.revisions.bump > 0,
        };

        let lineage = Lineage {
            source: Some(self.source.clone()),
            is_automatic: Some(self.identity.is_automatic),
            is_rehearsal: self.is_rehearsal,
            ..Lineage::default()
        };

        let data_dir = &self.target.data_dir;
        if self.is_rehearsal && data_dir.exists() {
            entries::make_private(data_dir).map_err(FileError::at(data_dir))?;
        }

        if !self.replaces_member {
            options.restore_edited(&database, self.users.edits(), lineage, &self.target)?;
            ownership::log_ownership(&self.target);
            return Ok(None);
        }

        let building = Temporary::dir_beside(&data_dir.join("member"));
        let building = building.map_err(FileError::at(data_dir))?;

        let paths = DataDirPaths { data_dir: building.path().to_owned(), ..self.target.clone() };
        options.restore_edited(&database, self.users.edits(), lineage, &paths)?;
        if let Some(owner) = Owner::for_files_at(&data_dir.join("member")) {
            owner.chown_recursive(building.path())?;
        }

        let kept = temporary::uninterrupted(|| replace_member(data_dir, building.path()))?;
        ownership::log_ownership(&self.target);
        Ok(Some(kept))
    }
}

impl Revisions {
    fn choose(line: &CommandLine, copies: &Copies, database: &Path) -> CommandResult<Revisions> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let highest_known = copies.all().map(RecoveryInput::highest_revision).max().unwrap_or(1);

        let database = Database::from_file(database).map_err(command_error)?;
        let last = last_revision(&database).map_err(command_error)?;

        let given = Some(line.int("bump-revision")).filter(|bump| *bump != -1);
        let bump = given.unwrap_or_else(|| first_revision(now, highest_known).revision - last);
        let first = last.saturating_add(bump);
        let bump =
            u64::try_from(bump).or_else(|_| bad_args("--bump-revision must not be below -1"))?;

        Ok(Revisions { now, highest_known, first, bump, is_given: given.is_some() })
    }
}

/// Checks that the member in a data directory can be exchanged for a new one.
fn check_replaceable(target: &DataDirPaths) -> CommandResult {
    let member = target.data_dir.join("member");

    match &target.wal_dir {
        Some(path) if path.exists() => {
            return Err(command_error(BootstrapError::WalDirExists { path: path.clone() }));
        }
        None if member.join("wal").is_symlink() => {
            return bad_args("the log is in a directory of its own: name a new --wal-dir");
        }
        _ => {}
    }

    replace::unused_backup_path(&member, "recovery").map_err(command_error)?;
    Ok(())
}

/// Describes the chosen copy, and the past of its cluster.
fn describe_source(copies: &Copies) -> Source {
    let chosen = &copies.chosen;
    if let Some(source) = chosen.unserved_source() {
        return source.clone();
    }

    let mut source = chosen.contents.source.clone();
    source.members = copies.members().iter().map(Member::describe).collect();
    source
}
