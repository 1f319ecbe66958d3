//! `--force-new-cluster`: after permanent quorum loss, a member continues as a single-member
//! cluster, with its own id and all its data.

use bytes::Bytes;
use norn_raft::{ConfChange, ConfChangeKind, Entry, EntryKind, Index, NodeId, Term, codec};
use norn_storage::Disk;
use norn_storage::wal::{Save, Wal, WalEntry, WalHardState};

use crate::config::Config;
use crate::error::boot::BootError;
use crate::log::writes::wal_entry;
use crate::members::learner_limit::LearnerEvidence;
use crate::members::recorded::{Note, replay_change};
use crate::members::{ChangeContext, Member, Members};

/// The member that forms the new cluster, with its log.
pub(super) struct Survivor<'a> {
    pub(super) id: u64,
    /// Members as of the entry `applied`.
    pub(super) members: Members,
    pub(super) applied: u64,
    pub(super) state: WalHardState,
    pub(super) entries: &'a mut Vec<Entry>,
    pub(super) evidence: &'a LearnerEvidence,
}

impl Survivor<'_> {
    /// Durably removes every other member. Does nothing if this member is already the only one.
    /// Returns the resulting hard state and the warnings to log.
    ///
    /// All entries count as committed: this member cannot know which of the last ones were
    /// acknowledged, and no acknowledged entry may be lost.
    pub(super) fn force_new_cluster(
        mut self,
        disk: &mut dyn Disk,
        wal: &mut Wal,
        config: &Config,
    ) -> Result<(WalHardState, Vec<Note>), BootError> {
        // The new entries get a new term, so that a returning member cannot mistake its old entries
        // for them.
        let term = self.state.term + 1;
        let first_changed = self.drop_own_removal(term);
        let last = self.entries.last().map_or(0, |entry| entry.index.0);
        let commit = self.state.commit.max(last);

        // Bring the members up to date with the entries that are not applied yet.
        for entry in self.entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange) {
            if (self.applied + 1..=commit).contains(&entry.index.0) {
                // The node will apply the entry in the same way.
                replay_change(entry, &mut self.members, |change| {
                    self.evidence.limit(entry.index, change).or(Some(config.learners_max))
                })?;
            }
        }

        let changes = self.conf_changes(config);
        // Even without new changes, uncommitted entries must be committed here. They may be the
        // ones that remove the other members, and a normal commit would need those members.
        let is_settled = commit == self.state.commit;
        if changes.is_empty() && is_settled && first_changed.is_none() {
            return Ok((self.state, Vec::new()));
        }

        // Append the changes, and write them together with the entries that were rewritten.
        let first = first_changed.unwrap_or(self.entries.len());
        self.entries.extend(changes.iter().zip(commit + 1..).map(|(change, index)| Entry {
            kind: EntryKind::ConfChange,
            term: Term(term),
            index: Index(index),
            data: codec::encode_conf_change(change),
        }));

        let rewritten = &self.entries[first..];
        let state = WalHardState { term, vote: 0, commit: commit + changes.len() as u64 };
        let records: Vec<WalEntry> = rewritten.iter().map(wal_entry).collect();
        let mut ops = Vec::new();
        let save = Save { entries: &records, state: Some(state), snapshot: None, sync: true };
        wal.append(&save, &mut ops);
        ops.iter().try_for_each(|op| disk.execute(op))?;

        let fields = vec![
            ("local-member-id", format!("{:x}", self.id)),
            ("commit-index", commit.to_string()),
            ("removed-members", (self.members.len().saturating_sub(1)).to_string()),
        ];
        Ok((state, vec![("forcing restart member", fields)]))
    }

    /// Replaces uncommitted entries that would remove this member with empty ones, since the
    /// majority that could commit them is gone. All entries from the first such one on get the new
    /// `term`. Returns the position of that entry.
    fn drop_own_removal(&mut self, term: u64) -> Option<usize> {
        let commit = self.state.commit;
        let id = self.id;
        let removes = |entry: &Entry| {
            entry.index.0 > commit
                && entry.kind == EntryKind::ConfChange
                && codec::decode_conf_change(entry.data.clone()).is_ok_and(|change| {
                    change.kind == ConfChangeKind::RemoveNode && change.node_id.0 == id
                })
        };

        let first = self.entries.iter().position(removes)?;
        for entry in &mut self.entries[first..] {
            if removes(entry) {
                entry.kind = EntryKind::Normal;
                entry.data = Bytes::new();
            }
            entry.term = Term(term);
        }
        Some(first)
    }

    /// The configuration changes that make this the only member. It becomes a voter before the
    /// others are removed, so that there is always a voter.
    fn conf_changes(&self, config: &Config) -> Vec<ConfChange> {
        let own = self.members.member(self.id);
        let mut changes = Vec::new();
        if own.is_none_or(|own| own.is_learner) {
            let context = ChangeContext {
                member: match own {
                    Some(own) => Member { is_learner: false, ..own.clone() },
                    None => Member {
                        id: self.id,
                        ..Member::new(&config.name, config.peer_urls.clone(), "", None)
                    },
                },
                is_promote: own.is_some(),
            };
            changes.push(conf_change(ConfChangeKind::AddNode, self.id, context.to_json().into()));
        }

        let others = self.members.iter().filter(|member| member.id != self.id);
        for member in others {
            changes.push(conf_change(ConfChangeKind::RemoveNode, member.id, Bytes::new()));
        }

        changes
    }
}

fn conf_change(kind: ConfChangeKind, id: u64, context: Bytes) -> ConfChange {
    ConfChange { kind, node_id: NodeId(id), context, ..ConfChange::default() }
}
