//! The membership in raft's log: that of a snapshot, with the changes that were committed after it.
//!
//! An etcd database has the members too, but they can be wrong. etcd 3.5.1 does not record a
//! learner's promotion there, and `etcdctl` 3.4 restores a backup with the members of the original
//! cluster. Raft has followed its log, so the database is corrected before it becomes the state.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_raft::{ConfChange, Entry, EntryKind, Snapshot, codec};
use norn_storage::revlog::{Table, TableRecord};

use crate::command::published_attributes;
use crate::command::v2_request::V2Request;
use crate::error::boot::BootError;
use crate::members::learner_limit::LearnerEvidence;
use crate::members::v2_store::V2Store;
use crate::members::{ChangeContext, Member, Members};

/// A log line: message and fields.
pub(crate) type Note = (&'static str, Vec<(&'static str, String)>);

/// The membership information in the raft log.
#[derive(Debug, Default)]
pub(crate) struct RecordedMembership {
    /// The snapshot at which the log starts. Its data is the v2 store tree, if available. It is
    /// empty if the log is complete.
    pub(crate) snapshot: Snapshot,
    /// Entries after the snapshot.
    pub(crate) entries: Vec<Entry>,
}

impl RecordedMembership {
    /// Corrects the members in a database that has applied all entries up to `applied`. The notes
    /// describe the corrections.
    ///
    /// # Errors
    /// The log names a member whose URLs are unknown, or a key that only the v2 store could keep.
    pub(crate) fn correct(
        &self,
        applied: u64,
        tables: &mut Vec<TableRecord>,
    ) -> Result<Vec<Note>, BootError> {
        let stored = stored_members(tables)?;
        let Some(members) = self.members(applied, &stored)? else { return Ok(Vec::new()) };
        let notes = differences(&stored, &members);

        let removed = |members: &Members| members.removed().collect::<BTreeSet<u64>>();
        if !members.iter().eq(stored.iter()) || removed(&members) != removed(&stored) {
            tables.retain(|row| !matches!(row.table, Table::Members | Table::MembersRemoved));
            let row = |table, id: u64, value: Bytes| TableRecord {
                table,
                key: format!("{id:x}").into(),
                value: Some(value),
            };
            tables.extend(
                members
                    .iter()
                    .map(|member| row(Table::Members, member.id, member.to_json().into())),
            );
            let removed = members.removed();
            tables.extend(removed.map(|id| row(Table::MembersRemoved, id, "removed".into())));
        }

        Ok(notes)
    }

    /// The members after the last entry, according to the log alone.
    pub(crate) fn known_members(&self) -> Members {
        // `u64::MAX` replays all entries, and there is no database to supply members.
        self.members(u64::MAX, &Members::default()).ok().flatten().unwrap_or_default()
    }

    /// The members after the entry `applied`. `None` if the log does not determine them. `stored`
    /// are the database's members, which supply what the log lacks.
    fn members(&self, applied: u64, stored: &Members) -> Result<Option<Members>, BootError> {
        let Some(mut members) = self.members_of_snapshot(stored)? else { return Ok(None) };

        let mut evidence = LearnerEvidence::from_entries(&self.entries);
        evidence
            .add_learners(stored.iter().filter(|member| member.is_learner).map(|member| member.id));
        evidence.add_members(stored.iter().map(|member| member.id).chain(stored.removed()));

        for entry in self.entries.iter().take_while(|entry| entry.index.0 <= applied) {
            // Without evidence, etcd's default limit of 1 applies. So a learner that even the
            // database lacks counts as rejected, unless it was the only learner: the database may
            // be wrong.
            let limit = |change: &ConfChange| evidence.limit(entry.index, change).or(Some(1));
            match entry.kind {
                EntryKind::Normal => replay_attributes(entry, &mut members)?,
                EntryKind::ConfChange => replay_change(entry, &mut members, limit)?,
                // etcd writes no such entry, so it is not replayed, and the members stay
                // undetermined.
                EntryKind::ConfChangeV2 => return Ok(None),
            }
        }

        // A member that has published no name in the log takes its name and client URLs from the
        // database.
        let complete = members.iter().map(|member| {
            let own = match stored.member(member.id) {
                Some(stored) if !member.is_started() => stored,
                _ => member,
            };
            Member {
                name: own.name.clone(),
                client_urls: own.client_urls.clone(),
                ..member.clone()
            }
        });

        let removed = stored.removed().filter(|id| members.member(*id).is_none());
        let removed = members.removed().chain(removed).collect();
        Ok(Some(Members::new(complete.collect::<Vec<_>>(), removed)))
    }

    /// The members at the start of the log, with details from `stored` where the snapshot lacks
    /// them. `None` if the log is empty, or if its snapshot names no voters.
    fn members_of_snapshot(&self, stored: &Members) -> Result<Option<Members>, BootError> {
        let Snapshot { data, index, conf_state, .. } = &self.snapshot;
        if self.snapshot.is_empty() {
            return Ok((!self.entries.is_empty()).then(Members::default));
        }

        let tree = if data.is_empty() {
            V2Store::default()
        } else {
            V2Store::read(data)
                .map_err(|error| BootError(format!("snapshot of entry {index}: {error}")))?
        };
        if let Some(key) = tree.user_key {
            return Err(BootError(v2_key_error(&key)));
        }

        if conf_state.voters.is_empty() {
            return Ok(None);
        }

        // Raft knows the ids and roles, and the tree or the database has the rest.
        let voters = conf_state.voters.iter().map(|id| (id.0, false));
        let learners = conf_state.learners.iter().map(|id| (id.0, true));
        let mut members = Vec::new();
        let mut unknown = Vec::new();
        for (id, is_learner) in voters.chain(learners) {
            match tree.members.member(id).or_else(|| stored.member(id)) {
                Some(member) => members.push(Member { is_learner, ..member.clone() }),
                None => unknown.push(format!("{id:x}")),
            }
        }

        if !unknown.is_empty() {
            let known: Vec<String> =
                stored.iter().map(|member| format!("{:x}", member.id)).collect();
            return Err(BootError(format!(
                "the log and the database disagree on who belongs to the cluster: by the snapshot of entry {index} \
                 these are members, and nothing says at which URLs: {}; the database has: {}. Restore this member \
                 from a backup, or remove it from the cluster and add it again",
                unknown.join(", "),
                known.join(", ")
            )));
        }

        Ok(Some(Members::new(members, tree.members.removed().collect())))
    }
}

/// The error for data with keys of the v2 API, which cannot be taken over.
pub(crate) fn v2_key_error(key: &str) -> String {
    format!(
        "this data has keys of the v2 API (such as {key}), which no server since etcd 3.6 can keep: delete them with \
         etcd 3.5 and --enable-v2, let it write a snapshot (--snapshot-count=1), and start again"
    )
}

/// Reads the current and the removed members from a database's rows.
pub(crate) fn stored_members(tables: &[TableRecord]) -> Result<Members, BootError> {
    let mut members = BTreeMap::new();
    let mut removed = BTreeSet::new();
    for row in tables {
        let id = || u64::from_str_radix(std::str::from_utf8(&row.key).ok()?, 16).ok();
        match (row.table, &row.value) {
            (Table::Members, Some(json)) => {
                let member = Member::from_json(json)
                    .map_err(|error| BootError(format!("stored member: {error}")))?;
                members.insert(member.id, member);
            }
            (Table::MembersRemoved, Some(_)) => {
                if let Some(id) = id() {
                    removed.insert(id);
                }
            }
            _ => {}
        }
    }

    Ok(Members::new(members.into_values(), removed))
}

/// Applies the attributes that a member publishes in an entry. The database has applied everything
/// else.
fn replay_attributes(entry: &Entry, members: &mut Members) -> Result<(), BootError> {
    if let Some(V2Request::Key(key)) = V2Request::read(&entry.data) {
        return Err(BootError(v2_key_error(&key)));
    }
    if let Some((id, name, client_urls)) = published_attributes(&entry.data) {
        members.set_attributes(id, name, client_urls);
    }
    Ok(())
}

/// Applies the membership change of an entry, unless the cluster has rejected it.
///
/// # Errors
/// The entry is malformed, or its learner limit is not known.
pub(crate) fn replay_change(
    entry: &Entry,
    members: &mut Members,
    learner_limit: impl FnOnce(&ConfChange) -> Option<usize>,
) -> Result<(), BootError> {
    let in_entry =
        |error: String| BootError(format!("write-ahead log entry {}: {error}", entry.index));
    let change = codec::decode_conf_change(entry.data.clone())
        .map_err(|error| in_entry(error.to_string()))?;
    let context = ChangeContext::read(&change.context)
        .map_err(|error| in_entry(format!("member JSON: {error}")))?;

    let id = change.node_id.0;
    let limit = learner_limit(&change).ok_or_else(|| {
        in_entry(format!("no record shows whether the learner {id:x} was accepted"))
    })?;

    if members.check(change.kind, id, &context, limit).is_ok() {
        members.apply(change.kind, id, &context);
    }
    Ok(())
}

/// Returns a note for every member whose existence, role or peer URLs are wrong in the database.
/// Client URLs are not compared: etcd 3.5.1 databases never have them, and every member republishes
/// them at startup.
fn differences(stored: &Members, members: &Members) -> Vec<Note> {
    let ids: BTreeSet<u64> = stored.iter().chain(members.iter()).map(|member| member.id).collect();

    let describe = |member: Option<&Member>| match member {
        Some(member) => {
            let role = if member.is_learner { "learner" } else { "voter" };
            format!("{role} at {}", member.peer_urls.join(","))
        }
        None => "no member".to_owned(),
    };

    let note = |id: u64| {
        let database = describe(stored.member(id));
        let log = describe(members.member(id));
        let differs = database != log;
        let fields = vec![("member-id", format!("{id:x}")), ("database", database), ("log", log)];
        differs.then_some((
            "the database has a stale member record; correcting it from the log",
            fields,
        ))
    };

    ids.into_iter().filter_map(note).collect()
}
