//! Applies WAL entries to a database, in a scratch member that shares no file with the damaged one.
//!
//! The scratch member is one of two voters, so it never has a quorum and appends nothing of its
//! own. Membership changes are applied here rather than by it, because one of them could remove it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use norn_command::temporary::Temporary;
use norn_node::{ChangeContext, Command, Member, Members};
use norn_raft::{Entry, EntryKind, Index, Term, codec};
use norn_storage::wal::WalEntry;

use super::entries;
use super::error::ReplayError;
use crate::bbolt::{Database, DatabaseError};
use crate::data_dir::bootstrap::{self, InitialLog};
use crate::data_dir::offline_member::OfflineMember;
use crate::data_dir::source;
use crate::snapshot::restore;
use norn_files::DataDirPaths;

/// The state after a raft entry. These fields take precedence over the values in the database.
pub(super) struct AppliedState {
    pub(super) database: PathBuf,
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) members: Members,
    /// The directory that holds the database, if it is a temporary one.
    pub(super) _scratch: Option<Temporary>,
}

impl AppliedState {
    /// The state in an existing database.
    pub(super) fn from_file(path: &Path) -> Result<AppliedState, DatabaseError> {
        let database = Database::from_file(path)?;
        Ok(AppliedState {
            database: path.to_owned(),
            index: database.meta_number(b"consistent_index")?,
            term: database.meta_number(b"term")?,
            members: database.members()?,
            _scratch: None,
        })
    }

    pub(super) fn open(&self) -> Result<Database, DatabaseError> {
        Database::from_file(&self.database)
    }

    /// The highest revision that the state has reached. A compaction may have removed its record.
    pub(super) fn revision(&self) -> Result<i64, DatabaseError> {
        let database = self.open()?;
        Ok(restore::last_revision(&database)?.max(database.compacted()?))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CompactionMode {
    Apply,
    /// Every revision that the entries produce stays in the result.
    Skip,
}

/// Applies `entries`, which continue `base`.
pub(super) fn replay(
    base: &AppliedState,
    entries: &[&WalEntry],
    compactions: CompactionMode,
) -> Result<AppliedState, ReplayError> {
    let pair = ["a", "b"].map(|name| Member::new(name, vec![format!("http://{name}:1")], "", None));
    let mut initial_log = InitialLog::from_members("a", &pair, None)?;
    let mut members = base.members.clone();

    for stored in entries {
        let entry = codec::decode_entry(stored.data.clone())
            .map_err(|source| ReplayError::Entry { index: stored.index, source })?;
        if entry.kind != EntryKind::Normal {
            apply_conf_change(&mut members, &entry);
            continue;
        }
        match entries::decode_request(stored).map(|(_, command)| command) {
            Some(Command::Compaction(_)) if compactions == CompactionMode::Skip => continue,
            Some(Command::ClusterMemberAttrSet(set)) => {
                let attributes = set.member_attributes.unwrap_or_default();
                members.set_attributes(set.member_id, attributes.name, attributes.client_urls);
            }
            _ => {}
        }

        let term = initial_log.applied.term;
        let index = initial_log.state.commit + 1;
        let data = codec::encode_entry(&Entry { term: Term(term), index: Index(index), ..entry });
        initial_log.following.push(WalEntry { term, index, data });
        initial_log.state.commit = index;
    }

    let scratch = source::temporary_dir()?;
    let paths = DataDirPaths::new(&scratch.path().join("member-to-replay"));
    let pair = Members::new(pair, BTreeSet::new());
    let edits = restore::membership_edits(&pair, initial_log.applied);
    bootstrap::write_member(&paths, &initial_log, &base.open()?, edits)?;

    let mut member = OfflineMember::writable(paths.clone())?;
    let applied = member.node().applied();
    let commit = initial_log.state.commit;
    if applied != commit {
        return Err(ReplayError::Unapplied { count: commit.abs_diff(applied) });
    }

    let database = scratch.path().join("db");
    bootstrap::rename(&member.export_database()?, &database)?;
    drop(member);
    // Free the space early. Anything left is removed with the scratch directory.
    let _ = std::fs::remove_dir_all(&paths.data_dir);
    let (index, term) =
        entries.last().map_or((base.index, base.term), |entry| (entry.index, entry.term));
    Ok(AppliedState { database, index, term, members, _scratch: Some(scratch) })
}

/// Applies a membership change, unless the cluster rejected it.
fn apply_conf_change(members: &mut Members, entry: &Entry) {
    let Ok(change) = codec::decode_conf_change(entry.data.clone()) else { return };
    let context: ChangeContext = serde_json::from_slice(&change.context).unwrap_or_default();
    if members.check(change.kind, change.node_id.0, &context, usize::MAX).is_ok() {
        members.apply(change.kind, change.node_id.0, &context);
    }
}
