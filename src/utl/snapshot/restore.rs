//! `snapshot restore`: creates a member of a new cluster from a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::num::TryFromIntError;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::{Duration, SystemTime};

use norn_membership::{Epoch, EpochKind, EpochStart, Lineage};
use norn_mvcc::Revision;
use norn_node::{Member, Members, Terms, lineage_of_database, terms_of_database};
use norn_storage::bbolt::BoltError;

use crate::bbolt::{BucketEdit, Database, DatabaseError};
use crate::data_dir::bootstrap::{self, BootstrapError, InitialLog, LogPosition};
use crate::log;
use crate::snapshot::restored_id;
use norn_files::DataDirPaths;

/// The highest revision that a new cluster may start with. Members accept revisions up to twice
/// this from each other, which leaves headroom for all future writes.
const INITIAL_REVISION_MAX: i64 = Revision::MAIN_MAX / 2;

/// Why a snapshot cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("--bump-revision must be at most {bump_max} for this snapshot")]
    BumpTooLarge { bump_max: i64 },
    /// The bump does not fit in the type of a revision.
    #[error(transparent)]
    BumpOverflow(TryFromIntError),
    #[error(transparent)]
    Bolt(#[from] BoltError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
}

/// Options of the new cluster.
pub struct RestoreOptions<'a> {
    pub name: &'a str,
    /// Peer URLs by member name.
    pub cluster: &'a BTreeMap<String, Vec<String>>,
    pub token: &'a str,
    /// Added to the revision so that clients with watches and caches do not mistake new revisions
    /// for old ones.
    pub bump_revision: u64,
    pub mark_compacted: bool,
}

pub struct RestoredMember {
    pub id: u64,
    pub(crate) cluster_id: u64,
    pub members: Vec<Member>,
}

/// What a new epoch records about the terms of its source.
pub(crate) fn record_of_terms(terms: &Terms) -> serde_json::Value {
    // Every report has the record of every epoch. A term has up to two entries.
    const ENTRIES_MAX: usize = 16;

    serde_json::to_value(terms.last(ENTRIES_MAX)).expect("plain data has a JSON form")
}

impl RestoreOptions<'_> {
    /// Writes the member's data directory.
    ///
    /// # Errors
    /// The options or the snapshot are invalid, or the disk failed. The files that were written are
    /// removed.
    pub fn restore(
        &self,
        from: &Database,
        to: &DataDirPaths,
    ) -> Result<RestoredMember, RestoreError> {
        self.restore_at(from, to, SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
    }

    /// Like [`RestoreOptions::restore`], at the Unix time `now`.
    ///
    /// # Errors
    /// As for [`RestoreOptions::restore`].
    pub fn restore_at(
        &self,
        from: &Database,
        to: &DataDirPaths,
        now: Duration,
    ) -> Result<RestoredMember, RestoreError> {
        let source = Epoch {
            members: from.members()?.iter().map(Member::describe).collect(),
            revision: last_revision(from)?,
            ..lineage_of_database(&from.reader)?.unwrap_or_default().epoch()
        };

        let first = source.revision.saturating_add_unsigned(self.bump_revision);
        let epoch_start = Some(EpochStart {
            source_terms: record_of_terms(&terms_of_database(&from.reader)?),
            ..EpochStart::restored(EpochKind::Restore, source, first, now, 0)
        });

        self.restore_edited(
            from,
            BTreeMap::new(),
            Lineage { epoch_start, ..Lineage::default() },
            to,
        )
    }

    /// Restores a copy with the record of the new cluster, whose ID is filled in, and with `edits`
    /// to buckets that a restore leaves alone.
    pub(crate) fn restore_edited(
        &self,
        from: &Database,
        mut edits: BTreeMap<&'static str, BucketEdit>,
        mut lineage: Lineage,
        to: &DataDirPaths,
    ) -> Result<RestoredMember, RestoreError> {
        let member = |(name, urls): (&String, &Vec<String>)| {
            Member::new(name, urls.clone(), self.token, None)
        };
        let mut members: Vec<Member> = self.cluster.iter().map(member).collect();
        members.sort_by_key(|member| member.id);

        let version = from.value("cluster", b"clusterVersion")?;
        let version = version.map(|version| String::from_utf8_lossy(&version).into_owned());
        let mut initial_log = InitialLog::from_members(self.name, &members, version.as_deref())?;
        initial_log.cluster_id =
            restored_id::choose_cluster_id(from, &members, self.bump_revision)?;

        let membership = Members::new(members.clone(), BTreeSet::new());
        edits.extend(membership_edits(&membership, initial_log.applied));
        let mut meta = edits.remove("meta").unwrap_or_default();

        if self.mark_compacted {
            let bump = i64::try_from(self.bump_revision).map_err(RestoreError::BumpOverflow)?;
            let last = last_revision(from)?;
            let latest = last.checked_add(bump).filter(|latest| *latest <= INITIAL_REVISION_MAX);
            let latest = latest.ok_or_else(|| {
                let bump_max = INITIAL_REVISION_MAX.saturating_sub(last).max(0);
                RestoreError::BumpTooLarge { bump_max }
            })?;
            let (key, len) = Revision::new(latest, 0).to_bytes(false);
            let key = key[..len].to_vec();
            if bump > 0 {
                edits.insert("key", BucketEdit::default().put(key.clone(), Vec::new()));
            }
            meta = meta.put("scheduledCompactRev", key);
        }
        edits.insert("meta", meta);

        lineage.cluster = initial_log.cluster_id;
        bootstrap::write_member_with(to, &initial_log, from, edits, Some(&lineage))?;

        Ok(RestoredMember { id: initial_log.id, cluster_id: initial_log.cluster_id, members })
    }
}

/// The edits that give a database these members, as of the entry `applied`.
pub(crate) fn membership_edits(
    members: &Members,
    applied: LogPosition,
) -> BTreeMap<&'static str, BucketEdit> {
    let cleared = || BucketEdit { clears: true, ..BucketEdit::default() };
    let present = members
        .iter()
        .fold(cleared(), |edit, member| edit.put(format!("{:x}", member.id), member.to_json()));
    let removed =
        members.removed().fold(cleared(), |edit, id| edit.put(format!("{id:x}"), "removed"));
    let meta = BucketEdit::default()
        .put("consistent_index", applied.index.to_be_bytes().to_vec())
        .put("term", applied.term.to_be_bytes().to_vec())
        .put("confState", conf_state_json(members));
    BTreeMap::from([("members", present), ("members_removed", removed), ("meta", meta)])
}

/// A `raftpb.ConfState` in Go's JSON.
fn conf_state_json(members: &Members) -> String {
    let list = |name: &str, is_learner: bool| {
        let chosen = members.iter().filter(|member| member.is_learner == is_learner);
        let ids: Vec<String> = chosen.map(|member| member.id.to_string()).collect();
        if ids.is_empty() { String::new() } else { format!("\"{name}\":[{}],", ids.join(",")) }
    };
    format!("{{{}{}\"auto_leave\":false}}", list("voters", false), list("learners", true))
}

/// The newest revision of the keys, by a binary search.
///
/// # Errors
/// A page that the search reads is damaged.
pub fn last_revision(database: &Database) -> Result<i64, BoltError> {
    let mut newest_found = 1;
    let mut upper_bound = i64::MAX;

    while newest_found < upper_bound {
        let middle = upper_bound - (upper_bound - newest_found) / 2;

        let mut found = None;
        database.scan_revisions(middle, &mut |revision, _, _| {
            found = Some(revision.main);
            ControlFlow::Break(())
        })?;

        match found {
            Some(revision) if revision >= middle => newest_found = revision,
            _ => upper_bound = middle - 1,
        }
    }
    Ok(newest_found)
}

/// Opens a snapshot to restore it.
///
/// # Errors
/// The file is not a database, or its checksum is missing or wrong. The message is etcdutl's.
pub(crate) fn open_snapshot(
    path: &Path,
    skips_hash_check: bool,
) -> Result<Database, DatabaseError> {
    let database = Database::from_file(path)?;
    if !skips_hash_check {
        database.verify_checksum(path)?;
    } else if database.has_checksum() && database.verify_checksum(path).is_err() {
        let text = "the snapshot does not match its checksum, and is restored because of --skip-hash-check";
        log::line("warn", text, &[("path", &path.display().to_string())]);
    }
    Ok(database)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_revision_is_found_among_any_revisions() {
        let dense: Vec<i64> = (2..2_000).collect();

        for revisions in [&[][..], &[2], &[5, 1 << 40], &[7, i64::MAX], &dense] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("db");
            crate::bbolt::create(&path, |writer| {
                writer.bucket(b"key")?;
                for main in revisions {
                    let (key, len) = Revision::new(*main, 3).to_bytes(main % 2 == 0);
                    writer.put(&key[..len], b"record")?;
                }
                writer.bucket(b"meta")
            })
            .unwrap();

            let found = last_revision(&Database::from_file(&path).unwrap()).unwrap();
            assert_eq!(found, revisions.last().copied().unwrap_or(1));
        }
    }
}
