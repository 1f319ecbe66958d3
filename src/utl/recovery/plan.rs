//! What a recovery will write, and where.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use norn_command::exit::{CommandResult, bad_args};
use norn_command::flags::CommandLine;
use norn_command::temporary::{self, Temporary};
use norn_files::entries;
use norn_membership::{EpochKind, EpochStart, Lineage, first_revision};
use norn_node::Member;
use norn_proto::etcdserverpb::{AlarmMember, AlarmType};
use prost::Message as _;

use super::copies::Copies;
use super::error::RecoveryError;
use super::identity::Identity;
use super::input::RecoveryInput;
use super::location::Location;
use super::rehearsal::Sockets;
use super::replacement::replace_member;
use super::users_choice::UsersChoice;
use super::wal_dir::{self, NewWal};
use crate::bbolt::{BucketEdit, Database, DatabaseError};
use crate::cli::arguments::{command_error, lock_timeout};
use crate::data_dir::bootstrap::{self};
use crate::files::ownership::Owner;
use crate::files::{FileError, replace};
use crate::snapshot::restore::{RestoreOptions, last_revision, record_of_terms};
use norn_files::DataDirPaths;
use norn_files::lock::DirectoryLock;

/// The recovery that the user has to confirm.
pub(super) struct RecoveryPlan {
    pub(super) identity: Identity,
    pub(super) token: String,
    pub(super) target: DataDirPaths,
    /// Whether the data directory has a `member`, which is moved aside.
    pub(super) replaces_member: bool,
    /// Whether the new cluster is a rehearsal, or runs beside its source for another reason.
    pub(super) is_copy: bool,
    /// Where a rehearsal listens.
    pub(super) sockets: Option<Sockets>,
    pub(super) users: UsersChoice,
    /// What the new cluster records about the chosen copy.
    pub(super) start: EpochStart,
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
    /// `database` has the data of the chosen copy. `now` is the Unix time.
    pub(super) fn new(
        line: &CommandLine,
        copies: &Copies,
        data_dir: PathBuf,
        database: &Path,
        now: Duration,
    ) -> CommandResult<RecoveryPlan> {
        let wal_dir = Some(line.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from);
        let target = DataDirPaths { data_dir, wal_dir };
        let is_copy = copy_flag(line).is_some();
        let sockets = line.bool("rehearsal").then(|| Sockets::in_dir(&target.data_dir));
        let sockets = sockets.transpose()?;

        let replaced = copies.in_data_dir(&target.data_dir);
        let lock = match replaced {
            Some(_) => None,
            None => Some(DirectoryLock::for_tool(&target, lock_timeout(line))),
        };
        let lock = lock.transpose().map_err(command_error)?;

        let has_data = Location::DataDir(target.data_dir.clone()).has_data();
        let has_real_member =
            has_data && !replaced.is_some_and(|old| old.candidate.lineage.is_copy());
        if let Some(flag) = copy_flag(line).filter(|_| has_real_member) {
            return bad_args(format!(
                "--{flag} needs a --data-dir of its own, and this one has a member"
            ));
        }

        let replaces_member = target.data_dir.join("member").exists();
        if replaces_member {
            check_replaceable(&target)?;
        } else {
            bootstrap::check_no_member(&DataDirPaths::new(&target.data_dir))
                .map_err(command_error)?;
        }
        if let Some(wal_dir) = &target.wal_dir {
            wal_dir::check_reusable(wal_dir, &target.data_dir.join("member"))?;
        }

        let local = copies.last_in_data_dir(&target.data_dir);
        let identity = Identity::choose(line, copies, local, sockets.as_ref())?;
        let revisions = Revisions::choose(line, copies, database, now)?;

        // The revisions of such a copy are raised already, so its member would differ from the
        // first one.
        let is_further_member = identity.cluster.len() > 1 && revisions.is_given;
        if is_further_member && copies.chosen.unserved_start().is_some() {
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

        let unserved = copies.chosen.unserved_start();
        let mut source = copies.chosen.contents.epoch.last_served().clone();
        if unserved.is_none() {
            source.members = copies.members().iter().map(Member::describe).collect();
        }

        let was_rewind = unserved.is_some_and(|start| start.kind == EpochKind::Rewind);
        let kind = match line.is_set("to") || was_rewind {
            _ if is_copy => EpochKind::Restore,
            true => EpochKind::Rewind,
            false => EpochKind::Recovery,
        };

        let source_terms = match unserved {
            Some(start) => start.source_terms.clone(),
            None => copies.chosen.contents.terms.last().map(record_of_terms).unwrap_or_default(),
        };
        let start = EpochStart {
            source_terms,
            given_up: copies.other_clusters(),
            ..EpochStart::restored(kind, source, revisions.first, now, revisions.highest_known)
        };

        assert_invariants(&start, &revisions, copies);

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
            is_copy,
            sockets,
            users,
            start,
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
            epoch_start: Some(self.start.clone()),
            is_automatic: Some(self.identity.is_automatic),
            is_rehearsal: self.sockets.is_some(),
            is_separate: self.is_copy,
            ..Lineage::default()
        };

        let mut edits = self.users.edits();
        edits.insert("alarm", without_space_alarms(&database)?);

        let data_dir = &self.target.data_dir;
        if self.sockets.is_some() && data_dir.exists() {
            entries::make_private(data_dir).map_err(FileError::at(data_dir))?;
        }

        let existing_wal_dir = self.target.wal_dir.as_deref().filter(|dir| dir.exists());
        let new_wal = existing_wal_dir.map(NewWal::create).transpose()?;
        let wal_dir = new_wal.as_ref().map(NewWal::path).or_else(|| self.target.wal_dir.clone());

        let member = data_dir.join("member");
        let building = self.replaces_member.then(|| Temporary::dir_beside(&member));
        let building = building.transpose().map_err(FileError::at(data_dir))?;

        let written = building.as_ref().map_or(data_dir.as_path(), Temporary::path);
        let paths = DataDirPaths { data_dir: written.to_owned(), wal_dir };
        options.restore_edited(&database, edits, lineage, &paths)?;

        if let Some(owner) = Owner::for_files_at(&member).filter(|_| self.replaces_member) {
            owner.chown_recursive(written)?;
        }
        if let Some(new_wal) = &new_wal
            && let Some(owner) = existing_wal_dir.and_then(Owner::for_files_at)
        {
            owner.chown_recursive(&new_wal.path())?;
        }

        temporary::uninterrupted(|| {
            new_wal.iter().try_for_each(|wal| wal.move_old_aside(&member))?;
            let kept =
                self.replaces_member.then(|| replace_member(data_dir, written)).transpose()?;
            new_wal.iter().try_for_each(NewWal::move_in)?;

            Ok(kept)
        })
    }
}

impl Revisions {
    fn choose(
        line: &CommandLine,
        copies: &Copies,
        database: &Path,
        now: Duration,
    ) -> CommandResult<Revisions> {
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

/// States what every recovery promises, before it writes anything.
fn assert_invariants(start: &EpochStart, revisions: &Revisions, copies: &Copies) {
    let chosen = &copies.chosen.contents.epoch;
    let source = chosen.last_served();
    assert_eq!((start.source.cluster, start.source.revision), (source.cluster, source.revision));
    assert!(!start.takes_over, "a cluster takes over only after its check");

    for copy in copies.all() {
        let highest = copy.contents.epoch.highest_revision();

        // Only damage can yield a revision that nothing exceeds.
        let exceeds = |revision: i64| revision > highest || revision == i64::MAX;
        assert!(start.time.is_some_and(exceeds), "the epoch is not later than {}", copy.label());
        assert!(
            revisions.is_given || exceeds(revisions.first),
            "{} has used its revision",
            copy.label()
        );
    }
}

/// Checks that the member in a data directory can be exchanged for a new one.
fn check_replaceable(target: &DataDirPaths) -> CommandResult {
    let member = target.data_dir.join("member");

    if target.wal_dir.is_none() && member.join("wal").is_symlink() {
        return bad_args("the log is in a directory of its own: name that with --wal-dir");
    }

    replace::unused_backup_path(&member, "recovery").map_err(command_error)?;
    Ok(())
}

/// The flag that asks for a cluster beside the real one, if one does.
pub(super) fn copy_flag(line: &CommandLine) -> Option<&'static str> {
    ["rehearsal", "separate"].into_iter().find(|flag| line.bool(flag))
}

/// Drops the alarms about the disks of the old members. The new one raises its own, if it must.
fn without_space_alarms(database: &Database) -> Result<BucketEdit, DatabaseError> {
    let is_about_space = |key: &Bytes| {
        let alarm = AlarmMember::decode(key.clone());
        alarm.is_ok_and(|alarm| alarm.alarm == AlarmType::Nospace as i32)
    };
    let keys = database.rows("alarm")?.into_iter().map(|(key, _)| key);

    Ok(BucketEdit { deletes: keys.filter(is_about_space).collect(), ..BucketEdit::default() })
}
