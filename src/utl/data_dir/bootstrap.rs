//! Creates the data directory of a member that starts from a database. The layout is etcd's, which
//! both servers accept.
//!
//! The directory is built next to its final location and then renamed, so an interrupted restore
//! leaves nothing that looks like a member.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use norn_command::temporary::{self, Temporary};
use norn_files::entries::{self, parent};
use norn_files::lock::DirectoryLock;
use norn_membership::Lineage;
use norn_node::{LINEAGE_FILE, Member, Members, cluster_id};
use norn_proto::etcdserverpb as pb;
use norn_raft::{
    ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, Index, NodeId, Snapshot, Term, codec,
};
use norn_storage::snap_file::{self, SnapName};
use norn_storage::wal::{Save, Wal, WalEntry, WalError, WalHardState, WalOptions, WalSnapshot};
use norn_storage::{Disk as _, DiskError, DiskOp, FileName};
use prost::Message as _;

use super::restore_marker;
use crate::bbolt::{self, BucketEdit, Database, DatabaseError};
use crate::files::FileError;
use crate::files::directories::create_missing_dirs;
use crate::files::ownership::Owner;
use crate::files::replace::{rename_no_replace, sync_dir};
use norn_files::{DataDirPaths, LayeredDisk};

/// Why the data directory of a new member cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error(
        "couldn't find local name \"{name}\" in the initial cluster configuration: \
         --initial-cluster needs an entry {name}=URL"
    )]
    UnknownName { name: String },
    #[error(
        "data-dir {:?} not empty or could not be read: move it away, or name another one with \
         --data-dir",
        path.display().to_string()
    )]
    DataDirNotEmpty { path: PathBuf },
    #[error("wal-dir {:?} exists", path.display().to_string())]
    WalDirExists { path: PathBuf },
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// The initial contents of a member's log.
pub(crate) struct InitialLog {
    pub id: u64,
    pub(crate) cluster_id: u64,
    /// The entries that precede the database's state: the initial membership.
    pub(crate) bootstrap_entries: Vec<WalEntry>,
    /// Position of the last entry that the database contains.
    pub applied: LogPosition,
    /// Entries after the state of the database.
    pub(crate) following: Vec<WalEntry>,
    pub state: WalHardState,
    pub conf_state: ConfState,
    /// The list of members, in the form that etcd 3.6 reads.
    pub(crate) members_json: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub index: u64,
    pub term: u64,
}

impl InitialLog {
    /// Builds the log of a member of a new cluster, all of whose members start from the same
    /// database.
    ///
    /// # Errors
    /// `name` is not one of the members. The message is etcd's.
    pub(crate) fn from_members(
        name: &str,
        members: &[Member],
        cluster_version: Option<&str>,
    ) -> Result<InitialLog, BootstrapError> {
        let own = members
            .iter()
            .find(|member| member.name == name)
            .ok_or_else(|| BootstrapError::UnknownName { name: name.to_owned() })?;

        let applied = LogPosition { index: members.len() as u64, term: 1 };
        let membership = Members::new(members.to_vec(), std::collections::BTreeSet::new());
        let bootstrap_entries = membership
            .iter()
            .zip(1..)
            .map(|(member, index)| add_node_entry(member, index))
            .collect();
        Ok(InitialLog {
            id: own.id,
            cluster_id: cluster_id(members.iter().map(|member| member.id)),
            bootstrap_entries,
            applied,
            following: Vec::new(),
            state: WalHardState {
                term: 1,
                vote: membership.iter().next().map_or(0, |first| first.id),
                commit: applied.index,
            },
            conf_state: membership.conf_state(),
            members_json: membership.v2_store_json(cluster_version),
        })
    }
}

fn add_node_entry(member: &Member, index: u64) -> WalEntry {
    let change = ConfChange {
        kind: ConfChangeKind::AddNode,
        node_id: NodeId(member.id),
        context: member.to_json().into(),
        ..ConfChange::default()
    };
    let entry = Entry {
        kind: EntryKind::ConfChange,
        term: Term(1),
        index: Index(index),
        data: codec::encode_conf_change(&change),
    };
    WalEntry { term: 1, index, data: codec::encode_entry(&entry) }
}

/// Checks that a new member can be created at `paths`, after removing the temporary directory of a
/// command that was killed.
///
/// # Errors
/// There is already data there. The message is etcd's.
pub(crate) fn check_empty(paths: &DataDirPaths) -> Result<(), BootstrapError> {
    check_has_only(paths, |_| false)
}

/// Like [`check_empty`], but accepts earlier members that were moved aside, as the advice says.
pub(crate) fn check_no_member(paths: &DataDirPaths) -> Result<(), BootstrapError> {
    check_has_only(paths, |name| {
        name.starts_with("member.old-")
            || name.starts_with("member.before-")
            || name == "lost+found"
    })
}

fn check_has_only(
    paths: &DataDirPaths,
    is_allowed: fn(&str) -> bool,
) -> Result<(), BootstrapError> {
    let dir = &paths.data_dir;
    temporary::remove_abandoned(&dir.join("member"));
    remove_refused_member(paths);

    let is_allowed = |name: &str| is_allowed(name) || restore_marker::is_obsolete(name);
    let is_free = match std::fs::read_dir(dir) {
        Ok(mut entries) => entries
            .all(|entry| entry.is_ok_and(|entry| is_allowed(&entry.file_name().to_string_lossy()))),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    if !is_free {
        return Err(BootstrapError::DataDirNotEmpty { path: dir.clone() });
    }

    match &paths.wal_dir {
        Some(wal_dir) if wal_dir.exists() => {
            Err(BootstrapError::WalDirExists { path: wal_dir.clone() })
        }
        _ => Ok(()),
    }
}

/// Removes a directory `member` that has only its lock file, as a refused start leaves it. A server
/// that still waits there keeps it.
fn remove_refused_member(paths: &DataDirPaths) {
    let member = paths.data_dir.join("member");
    let names = member.read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());

    if names.eq([".lock"]) && DirectoryLock::for_tool(paths, Duration::ZERO).is_ok() {
        // If this fails, the directory is reported as not empty.
        let _ = std::fs::remove_file(member.join(".lock"));
        let _ = std::fs::remove_dir(member);
    }
}

/// Writes the member, applying `edits` to the database. If this process is root, the files get the
/// owner of the nearest existing directory.
///
/// # Errors
/// The disk is full, the database is damaged, or a member already exists there. Only the files that
/// were written are removed.
pub(crate) fn write_member(
    paths: &DataDirPaths,
    initial_log: &InitialLog,
    from: &Database,
    edits: BTreeMap<&str, BucketEdit>,
) -> Result<(), BootstrapError> {
    write_member_with(paths, initial_log, from, edits, None)
}

/// Like [`write_member`], and records where a new cluster comes from.
pub(crate) fn write_member_with(
    paths: &DataDirPaths,
    initial_log: &InitialLog,
    from: &Database,
    edits: BTreeMap<&str, BucketEdit>,
    lineage: Option<&Lineage>,
) -> Result<(), BootstrapError> {
    let mut created = Vec::new();
    let result = build(paths, initial_log, from, edits, lineage, &mut created);
    if result.is_err() {
        for dir in created.iter().rev() {
            // This fails for a directory in which another process has created a file meanwhile.
            let _ = std::fs::remove_dir(dir);
        }
    }
    result
}

/// Appends the parent directories that it creates for the member and its WAL to `created`.
fn build(
    paths: &DataDirPaths,
    initial_log: &InitialLog,
    from: &Database,
    edits: BTreeMap<&str, BucketEdit>,
    lineage: Option<&Lineage>,
    created: &mut Vec<PathBuf>,
) -> Result<(), BootstrapError> {
    let member = paths.data_dir.join("member");
    let wal_dir = paths.wal_dir.as_ref().filter(|dir| **dir != member.join("wal"));
    let owner = Owner::for_files_at(&paths.data_dir);
    let wal_owner = wal_dir.and_then(|dir| Owner::for_files_at(dir)).or(owner);

    let building = temporary_dir_beside(&member, owner, created)?;
    let wal_building =
        wal_dir.map(|dir| temporary_dir_beside(dir, wal_owner, created)).transpose()?;

    let snap_dir = building.path().join("snap");
    entries::create_dir(&snap_dir).map_err(FileError::at(&snap_dir))?;
    bbolt::copy(&from.reader, &snap_dir.join("db"), edits)?;

    // The WAL creates its own directory `wal` in this one.
    let wal_parent = wal_building.as_ref().unwrap_or(&building).path();
    write_log(&mut LayeredDisk::plain(DataDirPaths::new(wal_parent)), initial_log)?;
    write_snapshot(&mut LayeredDisk::plain(DataDirPaths::new(building.path())), initial_log)?;
    if let Some(lineage) = lineage {
        write_lineage(&mut LayeredDisk::plain(DataDirPaths::new(building.path())), lineage)?;
    }

    sync_dir(&snap_dir)?;
    sync_dir(building.path())?;

    let new_wal = wal_parent.join("wal");
    if wal_dir.is_some()
        && let Some(wal_owner) = wal_owner
    {
        wal_owner.chown_recursive(&new_wal)?;
    }
    if let Some(owner) = owner {
        owner.chown_recursive(building.path())?;
    }

    temporary::uninterrupted(|| {
        if let Some(wal_dir) = wal_dir {
            rename_no_replace(&new_wal, wal_dir)?;
        }
        let placed = rename_no_replace(building.path(), &member);
        if let (Err(_), Some(wal_dir)) = (&placed, wal_dir) {
            // Move the new WAL back so that it is removed with the temporary directory.
            let _ = rename_no_replace(wal_dir, &new_wal);
        }
        placed?;

        Ok(restore_marker::clear(&paths.data_dir)?)
    })
}

/// Creates a temporary directory on the same file system as `path`, so that it can be renamed.
fn temporary_dir_beside(
    path: &Path,
    owner: Option<Owner>,
    created: &mut Vec<PathBuf>,
) -> Result<Temporary, FileError> {
    let dir = parent(path);
    create_missing_dirs(dir, owner, created)?;

    Temporary::dir_beside(path).map_err(FileError::at(dir))
}

fn write_log(disk: &mut LayeredDisk, initial_log: &InitialLog) -> Result<(), BootstrapError> {
    let metadata =
        pb::Metadata { node_id: Some(initial_log.id), cluster_id: Some(initial_log.cluster_id) };
    let metadata = metadata.encode_to_vec().into();
    let dir = FileName::new("wal");
    let mut wal = Wal::create(disk, dir, metadata, WalOptions::default())?;

    let mut ops = Vec::new();
    wal.append(
        &Save {
            entries: &initial_log.bootstrap_entries,
            state: Some(WalHardState { commit: initial_log.applied.index, ..initial_log.state }),
            snapshot: None,
            sync: true,
        },
        &mut ops,
    );

    let snapshot = WalSnapshot {
        index: initial_log.applied.index,
        term: initial_log.applied.term,
        conf_state: codec::encode_conf_state(&initial_log.conf_state),
    };
    wal.append(
        &Save {
            entries: &initial_log.following,
            state: Some(initial_log.state),
            snapshot: Some(snapshot),
            sync: true,
        },
        &mut ops,
    );
    execute_ops(disk, &ops)
}

fn write_snapshot(disk: &mut LayeredDisk, initial_log: &InitialLog) -> Result<(), BootstrapError> {
    let LogPosition { index, term } = initial_log.applied;
    let snapshot = Snapshot {
        data: Bytes::from(initial_log.members_json.clone()),
        index: Index(index),
        term: Term(term),
        conf_state: initial_log.conf_state.clone(),
    };

    let mut ops = Vec::new();
    let body = codec::encode_snapshot(&snapshot);
    snap_file::save(&FileName::new("snap"), SnapName { term, index }, &body, &mut ops);
    execute_ops(disk, &ops)
}

fn write_lineage(disk: &mut LayeredDisk, lineage: &Lineage) -> Result<(), BootstrapError> {
    let file = FileName::new(LINEAGE_FILE);
    let ops = [
        DiskOp::Create { file: file.clone() },
        DiskOp::Write { file: file.clone(), offset: 0, data: lineage.to_json().into() },
        DiskOp::Sync { file },
    ];

    execute_ops(disk, &ops)
}

fn execute_ops(disk: &mut LayeredDisk, ops: &[DiskOp]) -> Result<(), BootstrapError> {
    Ok(ops.iter().try_for_each(|op| disk.execute(op))?)
}

/// Renames a file or directory, and syncs the directory that contains it.
///
/// # Errors
/// The rename failed. The message names both paths.
pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), FileError> {
    entries::rename(from, to).map_err(|source| FileError::Rename {
        from: from.to_owned(),
        to: to.to_owned(),
        source,
    })?;
    sync_dir(parent(to))
}
