//! The surviving copies of a cluster's data, and the choice of the most recent one.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use norn_membership::{Lineage, Position, Source};
use norn_node::{LINEAGE_FILE, Member, quorum};

use super::error::RecoveryError;
use crate::bbolt::Database;
use crate::data_dir::offline_member::{EntryScope, MemberIdentity, OfflineMember};
use crate::data_dir::{placeholder, source};
use crate::snapshot::restore;
use norn_files::DataDirPaths;
use norn_files::lock::DirectoryLock;

/// A surviving data directory or snapshot of the old cluster.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub path: PathBuf,
    /// The member that owns the data directory, or `None` for a snapshot.
    pub member: Option<MemberIdentity>,
    /// Term and index of the last entry.
    pub term: u64,
    pub index: u64,
    pub revision: i64,
    /// The members according to the last entry.
    pub members: Vec<Member>,
}

impl Candidate {
    /// # Errors
    /// The data is damaged, or a member is running with it.
    pub fn from_path(
        path: &Path,
        timeout: std::time::Duration,
    ) -> Result<Candidate, RecoveryError> {
        let path = &placeholder::resolve(path)?;
        if !path.is_dir() {
            return Candidate::from_snapshot(path);
        }
        let _lock = DirectoryLock::for_tool(&DataDirPaths::new(path), timeout)?;
        Candidate::from_locked_dir(path)
    }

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
        })
    }

    pub(crate) fn from_snapshot(path: &Path) -> Result<Candidate, RecoveryError> {
        let database = Database::open_verified(path)?;
        let named = |source| RecoveryError::UnreadableSnapshot { path: path.to_owned(), source };
        Ok(Candidate {
            path: path.to_owned(),
            member: None,
            term: database.meta_number(b"term").map_err(named)?,
            index: database.meta_number(b"consistent_index").map_err(named)?,
            revision: restore::last_revision(&database).map_err(named)?,
            members: database.members().map_err(named)?.iter().cloned().collect(),
        })
    }

    /// Whether this copy, which has the later entry, can contain all that `other` has committed.
    /// A restore numbers its entries anew, and a file from a continuous backup has the entry of
    /// its base snapshot. A snapshot has no cluster ID, and a restore may keep it.
    fn can_follow(&self, other: &Candidate) -> bool {
        if self.member.is_some() && other.member.is_some() {
            // A log of an earlier term may end in uncommitted entries, each with a revision.
            let uncommitted_max = if other.term < self.term { other.index } else { 0 };
            return self.revision.saturating_add_unsigned(uncommitted_max) >= other.revision;
        }

        let is_shared = |member: &Member| other.members.iter().any(|listed| listed.id == member.id);
        // Salvage may have found no members.
        let is_unknown = self.members.is_empty() || other.members.is_empty();
        self.revision >= other.revision && (is_unknown || self.members.iter().any(is_shared))
    }

    fn member_name(&self, id: u64) -> String {
        let known = self.members.iter().find(|member| member.id == id);
        known
            .filter(|member| !member.name.is_empty())
            .map_or_else(|| format!("{id:x}"), |member| member.name.clone())
    }

    /// What a cluster that is made from this copy records about it.
    pub fn source(&self) -> Source {
        let mut source = Source::default();
        source.cluster = self.member.map(|own| own.cluster_id);
        source.member = self.member.map(|own| own.id);
        source.position = self.member.map(|_| Position::new(self.term, self.index));
        source.revision = self.revision;
        source.members = self.members.iter().map(Member::describe).collect();

        let lineage = self.lineage().unwrap_or_default();
        source.initial_state = lineage.initial_state;
        source.set_earlier(lineage.source);

        source
    }

    /// What the directory records about the past of its cluster.
    pub(super) fn lineage(&self) -> Option<Lineage> {
        let json = std::fs::read(self.path.join("member").join(LINEAGE_FILE)).ok()?;
        let lineage = Lineage::from_json(&json).ok()?;

        // A directory without its WAL has no cluster ID to compare.
        self.member.is_none_or(|own| own.cluster_id == lineage.cluster).then_some(lineage)
    }

    /// The member's display name, or "a snapshot".
    pub fn owner(&self) -> String {
        self.member.map_or_else(|| "a snapshot".to_owned(), |own| self.member_name(own.id))
    }
}

/// Whether acknowledged writes may be lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataLoss {
    /// No write is lost: every quorum includes a surviving member, and the newest log has
    /// everything that any of them acknowledged.
    Nothing,
    /// Writes may be lost: these members are gone, and together they could acknowledge writes
    /// without the others.
    Possible(Vec<String>),
    /// All writes after the snapshot are lost.
    SinceSnapshot,
}

fn check_same_cluster(all: &[Candidate]) -> Result<(), RecoveryError> {
    let clusters: BTreeSet<u64> =
        all.iter().filter_map(|candidate| Some(candidate.member?.cluster_id)).collect();
    if clusters.len() > 1 {
        return Err(RecoveryError::DifferentClusters {
            cluster_ids: clusters.into_iter().collect(),
        });
    }
    Ok(())
}

/// Chooses the candidate with the most recent log, and returns what may be lost. The command
/// compares the copies' writes instead, which also orders them across a restore or a rollback.
///
/// # Errors
/// There are no candidates, they are from different clusters, or their order is not certain.
pub fn choose(all: &[Candidate]) -> Result<(&Candidate, DataLoss), RecoveryError> {
    check_same_cluster(all)?;

    // Compare logs as raft does: a higher term wins over a longer log. Snapshots contain only
    // committed entries.
    let best = all
        .iter()
        .max_by_key(|candidate| (candidate.term, candidate.index, candidate.member.is_some()))
        .ok_or(RecoveryError::NoCandidates)?;
    if let Some(other) = all.iter().find(|other| !best.can_follow(other)) {
        return Err(RecoveryError::NotComparable {
            paths: [best, other].map(|candidate| candidate.path.clone()),
        });
    }

    if best.member.is_none() {
        return Ok((best, DataLoss::SinceSnapshot));
    }

    Ok((best, loss_without_others(best, &all.iter().collect::<Vec<_>>())))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(id: Option<u64>, term: u64, index: u64) -> Candidate {
        let member = |id: u64| Member {
            id,
            name: format!("m{id}"),
            ..Member::new("", vec![format!("http://m{id}:2380")], "", None)
        };
        Candidate {
            path: format!("/{id:?}").into(),
            member: id.map(|id| MemberIdentity { id, cluster_id: 7 }),
            term,
            index,
            revision: 1,
            members: (1..=3).map(member).collect(),
        }
    }

    #[test]
    fn chooses_the_most_up_to_date_log() {
        let short = candidate(Some(1), 3, 10);
        let long = candidate(Some(2), 2, 20);
        let all = [short.clone(), long.clone(), candidate(None, 3, 9)];
        let (best, loss) = choose(&all).unwrap();
        assert_eq!((best.path.clone(), loss), (short.path, DataLoss::Nothing));
        let gone = ["m1", "m3"].map(str::to_owned).to_vec();
        assert_eq!(choose(&[long]).unwrap().1, DataLoss::Possible(gone));
    }

    #[test]
    fn copies_from_both_sides_of_a_restore_are_not_ranked() {
        let at = |revision, copy| Candidate { revision, ..copy };
        let mut renamed = candidate(None, 2, 38);
        renamed.members.iter_mut().for_each(|member| member.id += 10);
        for all in [
            [at(31, candidate(None, 2, 38)), at(36, candidate(Some(1), 2, 12))],
            [at(31, candidate(None, 2, 38)), at(36, candidate(None, 2, 12))],
            [at(16, candidate(None, 2, 8)), at(11, candidate(Some(1), 2, 18))],
            [at(32, candidate(Some(1), 2, 38)), at(1_000, candidate(Some(2), 2, 12))],
            [at(32, candidate(Some(1), 3, 38)), at(1_000, candidate(Some(2), 2, 12))],
            [renamed, candidate(Some(1), 2, 12)],
        ] {
            assert!(matches!(choose(&all), Err(RecoveryError::NotComparable { .. })), "{all:?}");
        }
        // A deposed leader's entries that were never committed do not count.
        let all = [at(5, candidate(Some(1), 3, 10)), at(9, candidate(Some(2), 2, 20))];
        assert_eq!(choose(&all).unwrap().0.revision, 5);
    }

    #[test]
    fn snapshot_is_chosen_only_if_newest() {
        let all = [candidate(None, 3, 30), candidate(Some(1), 3, 30)];
        assert!(choose(&all).unwrap().0.member.is_some());
        let all = [candidate(None, 3, 31), candidate(Some(1), 3, 30)];
        assert_eq!(choose(&all).unwrap().1, DataLoss::SinceSnapshot);
        assert!(choose(&[]).is_err());
    }
}
