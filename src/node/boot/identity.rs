//! A node's identity and raft state: created at the first start, or read from disk.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use norn_raft::{
    Entry, EntryKind, HardState, Index, LogLevel, MemStorage, NodeId, Peer, RawNode, Snapshot,
    Term, codec,
};
use norn_storage::snap_file::{self, SnapName};
use norn_storage::wal::salvage::SalvagedWal;
use norn_storage::wal::{Replay, Wal, WalEntry, WalHardState, WalPosition};
use norn_storage::{Disk, DiskRead, FileName};
use prost::Message;

use super::force_new_cluster::Survivor;
use super::plan::Owner;
use super::replay_check::{Checkpoint, gather_evidence};
use crate::config::{Config, Start};
use crate::error::boot::BootError;
use crate::members::learner_limit::LearnerEvidence;
use crate::members::recorded::Note;
use crate::members::{Member, Members, cluster_id};
use crate::state::log_id::LogId;
use crate::state::terms::Terms;

/// Ids of a node and its cluster, with its raft and its write-ahead log.
pub(super) struct Identity {
    pub(super) id: u64,
    pub(super) cluster_id: u64,
    pub(super) log_id: LogId,
    pub(super) terms: Terms,
    pub(super) raft: RawNode,
    pub(super) wal: Wal,
    pub(super) saved: WalHardState,
    pub(super) evidence: LearnerEvidence,
    /// Whether a rebuild from the WAL needs a checkpoint of the current members.
    pub(super) wants_checkpoint: bool,
}

/// Creates the identity at the first start, when a node bootstraps a cluster or joins one.
pub(super) fn create_identity(disk: &mut dyn Disk, config: &Config) -> Result<Identity, BootError> {
    let (id, cluster_id, peers) = match &config.start {
        Start::New { members, .. } => {
            let own =
                members.iter().find(|member| member.name == config.name).ok_or_else(|| {
                    let name = &config.name;
                    BootError(format!(
                        "couldn't find local name \"{name}\" in the initial cluster configuration"
                    ))
                })?;

            (own.id, cluster_id(members.iter().map(|member| member.id)), bootstrap_peers(members))
        }
        Start::Join { cluster_id, member_id, .. } => (*member_id, *cluster_id, Vec::new()),
    };

    let metadata = wal_metadata(id, cluster_id);
    let wal = Wal::create(disk, config.wal_dir.clone(), metadata, config.wal_options())?;
    let mut raft = new_raft(config, id, Index::ZERO, MemStorage::new())?;
    if !peers.is_empty() {
        raft.bootstrap(peers).map_err(|error| BootError(error.to_string()))?;
    }

    let evidence = match &config.start {
        Start::Join { members, .. } => LearnerEvidence::at_join(members),
        _ => LearnerEvidence::default(),
    };
    let log_id = LogId::default();
    let terms = Terms::default();
    let saved = WalHardState::default();
    Ok(Identity {
        id,
        cluster_id,
        log_id,
        terms,
        raft,
        wal,
        saved,
        evidence,
        wants_checkpoint: false,
    })
}

/// The initial members as raft's peers, in order of their ids. They are recorded with their names.
/// A member that joins later has no name until it publishes one.
fn bootstrap_peers(members: &[Member]) -> Vec<Peer> {
    let mut members = members.to_vec();
    members.sort_by_key(|member| member.id);

    members
        .iter()
        .map(|member| Peer { id: NodeId(member.id), context: member.to_json().into() })
        .collect()
}

/// A WAL that was opened, with its content after the snapshot `start`.
pub(super) struct OpenWal {
    pub(super) owner: Owner,
    pub(super) start: WalPosition,
    pub(super) wal: Wal,
    pub(super) replay: Replay,
    /// The newest snapshot, which is after `start` if the store is being rebuilt.
    pub(super) checkpoint: Option<Checkpoint>,
}

/// Restores the identity of a member that has run before. Its store has applied the entry `applied`
/// and has these members.
pub(super) fn restart(
    disk: &mut dyn Disk,
    config: &Config,
    open: OpenWal,
    applied: u64,
    members: &Members,
    notes: &mut Vec<Note>,
) -> Result<Identity, BootError> {
    let OpenWal { owner, start, mut wal, replay, checkpoint } = open;
    let Owner { member: id, cluster: cluster_id } = owner;
    let mut saved = replay.state.unwrap_or_default();
    let mut entries = decode_entries(&replay.entries)?;
    let last = entries.last().map_or(start.index, |entry| entry.index.0);
    assert!(
        (start.index..=last).contains(&applied),
        "entry {applied} is not in {start:?}..={last}"
    );

    // The first write has the hard state after its entries. Without a term, that write was torn,
    // and no other member has seen its entries, so they are dropped.
    let is_unused = start.index == 0 && saved.term == 0 && applied == 0;
    if is_unused {
        entries.clear();
    }

    // The saved commit index may be stale, because it is not synced by itself. So take the highest
    // index that anything on disk proves committed.
    let mut commit = saved.commit.max(applied).max(start.index).max(proven_commit(&entries));

    let evidence = gather_evidence(&entries, checkpoint.as_ref());
    if config.force_new_cluster && !is_unused {
        let survivor = Survivor {
            id,
            members: members.clone(),
            applied,
            state: WalHardState { commit, ..saved },
            entries: &mut entries,
            evidence: &evidence,
        };
        let (state, forced) = survivor.force_new_cluster(disk, &mut wal, config)?;
        saved = state;
        commit = state.commit;
        notes.extend(forced);
    }

    let wants_checkpoint = evidence.is_incomplete(&entries) && !config.is_offline();
    let vote = NodeId(saved.vote);
    let hard_state = HardState { term: Term(saved.term), vote, commit: Index(commit) };
    let conf_state = members.conf_state();
    let snapshot = Snapshot {
        data: Bytes::new(),
        index: Index(start.index),
        term: Term(start.term),
        conf_state,
    };
    let storage = MemStorage::recovered(snapshot, hard_state, entries);
    let mut raft = new_raft(config, id, Index(applied), storage)?;

    // A member that joined is not an initial member, whatever its flags say at the next start: it
    // waits for the leader. So does a member whose flags describe another cluster by now.
    if is_unused
        && let Start::New { members, .. } = &config.start
        && members.iter().any(|member| member.id == id)
        && crate::members::cluster_id(members.iter().map(|member| member.id)) == cluster_id
    {
        // Recreate all bootstrap entries. With only some of them, the member would know too few
        // peers to ever learn the rest.
        raft.bootstrap(bootstrap_peers(members)).map_err(|error| BootError(error.to_string()))?;
    }

    // A start does not depend on this file, so an unreadable one counts as empty.
    let file = SnapName { term: start.term, index: start.index }.file(&config.snap_dir);
    let data = read_snapshot(disk, &file).ok().flatten().unwrap_or_default().data;
    let mut log_id = LogId::from_snapshot_data(&data);
    log_id.update(&raft);

    let (index, term) = (Index(start.index), Term(start.term));
    let mut terms = Terms::of_snapshot(&Snapshot { data, index, term, ..Snapshot::default() });
    let applied_entries = (start.index + 1..=applied).filter_map(|index| raft.entry(Index(index)));
    applied_entries.for_each(|entry| terms.add(entry));

    Ok(Identity { id, cluster_id, log_id, terms, raft, wal, saved, evidence, wants_checkpoint })
}

/// The terms of the committed entries that a directory still shows, although it cannot be opened:
/// one record for each run of entries without a gap.
pub fn salvage_terms(disk: &dyn DiskRead, config: &Config) -> Vec<Terms> {
    let names = disk.list(&config.snap_dir).unwrap_or_default();
    let newest = names.iter().filter_map(|name| SnapName::parse(name)).max();

    let snapshot =
        newest.and_then(|name| read_snapshot(disk, &name.file(&config.snap_dir)).ok()?);
    let snapshot = snapshot.unwrap_or_default();

    let wal = SalvagedWal::scan(disk, &config.wal_dir);
    let committed = snapshot.index.0 + 1..=wal.commit;
    let later = wal.entries.into_values().filter(|entry| committed.contains(&entry.index));

    let mut records = Vec::new();
    let mut terms = Terms::of_snapshot(&snapshot);
    for entry in later.filter_map(|entry| codec::decode_entry(entry.data).ok()) {
        if !terms.ends_at(entry.index.0 - 1) {
            records.push(std::mem::take(&mut terms));
        }
        terms.add(&entry);
    }

    records.push(terms);
    records
}

/// Reads a snapshot file. `None` if it is missing or corrupt. The WAL's snapshot record has the
/// member ids too.
pub(super) fn read_snapshot(
    disk: &dyn DiskRead,
    file: &FileName,
) -> Result<Option<Snapshot>, BootError> {
    let Some(len) = disk.len(file)? else { return Ok(None) };
    let body = disk.read_at(file, 0, usize::try_from(len).unwrap_or(usize::MAX))?;
    let snapshot = snap_file::decode(file, &body).ok();
    Ok(snapshot.and_then(|bytes| codec::decode_snapshot(bytes).ok()))
}

pub(super) fn decode_entries(entries: &[WalEntry]) -> Result<Vec<Entry>, BootError> {
    let decode = |WalEntry { index, data, .. }: &WalEntry| {
        codec::decode_entry(data.clone())
            .map_err(|error| BootError(format!("write-ahead log entry {index}: {error}")))
    };
    entries.iter().map(decode).collect()
}

/// The last entry that the log itself proves committed: the second-to-last membership change. A
/// leader proposes a change only after applying the previous one.
///
/// The commit index shows this too, but it is written after the entries that came with it, and a
/// crash can separate them. Without this rule, the member could be elected by a majority of the
/// configuration before both changes, which need not overlap with a majority of the configuration
/// after them.
fn proven_commit(entries: &[Entry]) -> u64 {
    let mut changes = entries.iter().rev().filter(|entry| entry.kind != EntryKind::Normal);
    changes.nth(1).map_or(0, |entry| entry.index.0)
}

fn new_raft(
    config: &Config,
    id: u64,
    applied: Index,
    storage: MemStorage,
) -> Result<RawNode, BootError> {
    let mut raft =
        RawNode::with_log_level(config.raft_config(id, applied), storage, LogLevel::Info)
            .map_err(|error| BootError(error.to_string()))?;
    raft.mute_stale_acks();
    Ok(raft)
}

fn wal_metadata(node_id: u64, cluster_id: u64) -> Bytes {
    let metadata = pb::Metadata { node_id: Some(node_id), cluster_id: Some(cluster_id) };
    metadata.encode_to_vec().into()
}

pub(super) fn parse_metadata(bytes: &Bytes) -> Option<Owner> {
    let metadata = pb::Metadata::decode(bytes.clone()).ok()?;
    Some(Owner { member: metadata.node_id(), cluster: metadata.cluster_id() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_conf_change_proves_the_first_committed() {
        let log = |kinds: &[EntryKind]| -> Vec<Entry> {
            let entries = kinds.iter().zip(5..);
            let entry = |(kind, index): (&EntryKind, u64)| Entry {
                kind: *kind,
                term: Term(2),
                index: Index(index),
                data: Bytes::new(),
            };
            entries.map(entry).collect()
        };
        let normal = EntryKind::Normal;
        let change = EntryKind::ConfChange;

        assert_eq!(proven_commit(&log(&[])), 0);
        assert_eq!(proven_commit(&log(&[normal, change, normal])), 0);
        assert_eq!(proven_commit(&log(&[change, normal, change, normal])), 5);
        assert_eq!(proven_commit(&log(&[change, normal, change, EntryKind::ConfChangeV2])), 7);
    }
}
