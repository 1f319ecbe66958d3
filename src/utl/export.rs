//! `export`: converts a member's data directory into one for etcd. etcd then runs as the same
//! member of the same cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_raft::{Index, codec};
use norn_storage::wal::{WalEntry, WalHardState};

use crate::bootstrap::{self, InitialLog, LogPosition};
use crate::database::Database;
use crate::layered_disk::DataDirPaths;
use crate::layered_disk::lock::DirectoryLock;
use crate::offline_member::{EntryScope, OfflineMember, with_salvage_hint};
use crate::source;

pub struct Exported {
    pub id: u64,
    pub revision: i64,
    /// The newest etcd version that has written to this cluster, if known. Older versions may not
    /// start with the data.
    pub version: Option<String>,
}

/// Writes the member in `from` to `to`. `from` does not change.
///
/// # Errors
/// `from` is in use or damaged, `to` is not empty, or the disk is full.
pub fn export(
    from: DataDirPaths,
    to: &DataDirPaths,
    timeout: Duration,
) -> Result<Exported, String> {
    bootstrap::check_empty(to)?;
    let _lock = DirectoryLock::for_tool(&from, timeout)?;
    let scratch = source::scratch_dir()?;
    let hinted = |reason: String| with_salvage_hint(&reason, &from);
    let member = OfflineMember::open_read_only(from.clone(), EntryScope::Committed, scratch.path());
    let mut member = member.map_err(hinted)?;
    let database = Database::open(&member.export().map_err(hinted)?)?;
    let node = member.node();
    let raft = node.raft();
    let hard = raft.status().hard_state;
    let applied = LogPosition { index: node.applied(), term: node.applied_term() };
    // Entries not known to be committed may be committed nonetheless. This member has acknowledged
    // them and must keep them.
    let following = (applied.index + 1..=raft.last_index().0).map_while(|index| {
        let entry = raft.entry(Index(index))?;
        Some(WalEntry { term: entry.term.0, index, data: codec::encode_entry(entry) })
    });
    let initial_log = InitialLog {
        id: node.id(),
        cluster_id: node.cluster_id(),
        founding: Vec::new(),
        applied,
        following: following.collect(),
        state: WalHardState {
            term: hard.term.0,
            vote: hard.vote.0,
            commit: hard.commit.0.max(applied.index),
        },
        conf_state: node.members().conf_state(),
        members_json: node.members().v2_store_json(node.cluster_version()),
    };
    bootstrap::write_member(to, &initial_log, &database, BTreeMap::new())?;
    Ok(Exported {
        id: node.id(),
        revision: node.store().current(),
        version: node.storage_version(),
    })
}
