//! Where a copy of the data ends, and what the members without a copy may have had beyond that.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use norn_membership::{Epoch, Lineage, Position};
use norn_node::{Member, lineage_of_database, quorum};

use super::error::RecoveryError;
use crate::bbolt::Database;
use crate::data_dir::offline_member::{EntryScope, MemberIdentity, OfflineMember};
use crate::data_dir::source;
use crate::snapshot::restore;
use norn_files::DataDirPaths;

/// A surviving data directory or snapshot of the old cluster.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub path: PathBuf,
    /// The member that owns the data directory, or `None` for a snapshot.
    pub member: Option<MemberIdentity>,
    /// Term and index of the last entry.
    pub term: u64,
    pub index: u64,
    pub revision: i64,
    /// The members according to the last entry.
    pub members: Vec<Member>,
    /// What the copy records about its cluster.
    pub lineage: Lineage,
}

impl Candidate {
    /// Reads a data directory that the caller has locked.
    pub(crate) fn from_locked_dir(path: &Path) -> Result<Candidate, RecoveryError> {
        let place = DataDirPaths::new(path);
        let scratch = source::temporary_dir()?;
        let member = OfflineMember::read_only(place, EntryScope::All, scratch.path())?;
        let node = member.node();
        let Position { term, index, .. } = member.last_stored();
        Ok(Candidate {
            path: path.to_owned(),
            member: Some(MemberIdentity { id: node.id(), cluster_id: node.cluster_id() }),
            term,
            index,
            revision: node.store().current(),
            members: node.members().iter().cloned().collect(),
            lineage: member.lineage().clone(),
        })
    }

    pub(crate) fn from_snapshot(path: &Path) -> Result<Candidate, RecoveryError> {
        let database = Database::open_verified(path)?;
        let named = |source| RecoveryError::UnreadableSnapshot { path: path.to_owned(), source };

        // A copy with a damaged page must not be chosen.
        database.scan_revisions(0, &mut |_, _, _| ControlFlow::Continue(())).map_err(named)?;

        Ok(Candidate {
            path: path.to_owned(),
            member: None,
            term: database.meta_number(b"term").map_err(named)?,
            index: database.meta_number(b"consistent_index").map_err(named)?,
            revision: restore::last_revision(&database).map_err(named)?,
            members: database.members().map_err(named)?.iter().cloned().collect(),
            lineage: lineage_of_database(&database.reader).map_err(named)?.unwrap_or_default(),
        })
    }

    fn member_name(&self, id: u64) -> String {
        let known = self.members.iter().find(|member| member.id == id);
        known
            .filter(|member| !member.name.is_empty())
            .map_or_else(|| format!("{id:x}"), |member| member.name.clone())
    }

    /// Its epoch, with the history before it.
    pub(super) fn epoch(&self) -> Epoch {
        Epoch {
            member: self.member.map(|own| own.id),
            position: self.member.map(|_| Position::new(self.term, self.index)),
            revision: self.revision,
            members: self.members.iter().map(Member::describe).collect(),
            ..self.lineage.epoch()
        }
    }

    /// The member's display name, or "a snapshot".
    pub(super) fn owner(&self) -> String {
        self.member.map_or_else(|| "a snapshot".to_owned(), |own| self.member_name(own.id))
    }
}

/// Whether acknowledged writes may be lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DataLoss {
    /// No write is lost: every quorum includes a surviving member, and the newest log has
    /// everything that any of them acknowledged.
    Nothing,
    /// Writes may be lost: these members are gone, and together they could acknowledge writes
    /// without the others.
    Possible(Vec<String>),
    /// All writes after the snapshot are lost.
    SinceSnapshot,
}

/// What the members without a directory in `all` may have acknowledged beyond `best`.
pub(super) fn loss_without_others(best: &Candidate, all: &[&Candidate]) -> DataLoss {
    let left: BTreeSet<u64> =
        all.iter().filter_map(|candidate| Some(candidate.member?.id)).collect();
    let voters: Vec<&Member> = best.members.iter().filter(|member| !member.is_learner).collect();
    let mut gone: Vec<String> = voters
        .iter()
        .filter(|voter| !left.contains(&voter.id))
        .map(|voter| best.member_name(voter.id))
        .collect();
    gone.sort();

    if gone.len() < quorum(voters.len()) { DataLoss::Nothing } else { DataLoss::Possible(gone) }
}
