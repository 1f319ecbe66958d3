//! `export`: converts a member's data directory into one for etcd. etcd then runs as the same
//! member of the same cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_raft::{Index, codec};
use norn_storage::wal::{WalEntry, WalState};

use crate::database::Database;
use crate::found::{self, Beginning, Position};
use crate::layered_disk::Place;
use crate::layered_disk::lock::DirectoryLock;
use crate::offline_member::{Entries, OfflineMember, with_salvage_hint};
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
pub fn export(from: Place, to: &Place, patience: Duration) -> Result<Exported, String> {
    found::check_free(to)?;
    let _lock = DirectoryLock::of_tool(&from, patience)?;
    let scratch = source::scratch()?;
    let hinted = |reason: String| with_salvage_hint(&reason, &from);
    let member = OfflineMember::look_at(from.clone(), Entries::Committed, scratch.path());
    let mut member = member.map_err(hinted)?;
    let database = Database::open(&member.export().map_err(hinted)?)?;
    let node = member.node();
    let raft = node.raft();
    let hard = raft.status().hard_state;
    let applied = Position { index: node.applied(), term: node.applied_term() };
    // Entries not known to be committed may be committed nonetheless. This member has acknowledged
    // them and must keep them.
    let following = (applied.index + 1..=raft.last_index().0).map_while(|index| {
        let entry = raft.entry(Index(index))?;
        Some(WalEntry { term: entry.term.0, index, data: codec::encode_entry(entry) })
    });
    let beginning = Beginning {
        id: node.id(),
        cluster_id: node.cluster_id(),
        founding: Vec::new(),
        applied,
        following: following.collect(),
        state: WalState {
            term: hard.term.0,
            vote: hard.vote.0,
            commit: hard.commit.0.max(applied.index),
        },
        conf_state: node.members().conf_state(),
        members_json: node.members().v2_store_json(node.cluster_version()),
    };
    found::write(to, &beginning, &database, BTreeMap::new())?;
    Ok(Exported {
        id: node.id(),
        revision: node.store().current(),
        version: node.storage_version(),
    })
}
