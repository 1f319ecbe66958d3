//! `export`: converts a member's data directory into one for etcd. etcd then runs as the same
//! member of the same cluster.

mod error;
mod version;

use std::time::Duration;

use norn_raft::{Index, codec};
use norn_storage::wal::{WalEntry, WalHardState};

use self::version::{ExportVersion, format_version};
use super::MemberError;
use crate::bbolt::Database;
use crate::data_dir::bootstrap::{self, InitialLog, LogPosition};
use crate::data_dir::migrate::Version;
use crate::data_dir::offline_member::{EntryScope, OfflineMember};
use crate::data_dir::source;
use crate::log;
use norn_files::DataDirPaths;
use norn_files::lock::DirectoryLock;

pub(crate) use self::error::ExportError;

pub(crate) struct Exported {
    pub id: u64,
    pub revision: i64,
    /// The oldest etcd version that starts with the data, if known.
    pub version: Option<String>,
}

/// Writes the member in `from` to `to`. `from` does not change. The export is for the etcd version
/// `target`, or else for the one that the cluster was migrated from.
///
/// # Errors
/// `from` is in use or damaged, `to` is not empty, or the disk is full.
pub(crate) fn export(
    from: DataDirPaths,
    to: &DataDirPaths,
    timeout: Duration,
    target: Option<Version>,
) -> Result<Exported, ExportError> {
    bootstrap::check_empty(to)?;
    let _lock = DirectoryLock::for_tool(&from, timeout)?;
    let scratch = source::temporary_dir()?;

    let hinted = |error: MemberError| error.with_salvage_hint(&from);
    let member = OfflineMember::read_only(from.clone(), EntryScope::Committed, scratch.path());
    let mut member = member.map_err(hinted)?;

    // etcd keeps the record, also in its snapshots. A cluster's first epoch needs none.
    if member.lineage().epoch_start.is_some() {
        member.export_with_history();
    }
    let database = Database::from_file(&member.export_database().map_err(hinted)?)?;

    let node = member.node();
    let raft = node.raft();
    let hard_state = raft.status().hard_state;
    let applied = LogPosition { index: node.applied(), term: node.applied_term() };
    let version = ExportVersion::choose(&database, target, node.downgrade_target().as_deref())?;
    let lowered = version.lowered.map(format_version);

    // Entries not known to be committed may be committed nonetheless. This member has acknowledged
    // them and must keep them.
    let mut following = Vec::new();
    for entry in (applied.index + 1..=raft.last_index().0).map_while(|at| raft.entry(Index(at))) {
        if let Some(limit) = target.or(version.lowered) {
            version::check_entry(entry, limit)?;
        }
        let term = entry.term.0;
        let index = entry.index.0;
        following.push(WalEntry { term, index, data: codec::encode_entry(entry) });
    }

    let initial_log = InitialLog {
        id: node.id(),
        cluster_id: node.cluster_id(),
        bootstrap_entries: Vec::new(),
        applied,
        following,
        state: WalHardState {
            term: hard_state.term.0,
            vote: hard_state.vote.0,
            commit: hard_state.commit.0.max(applied.index),
        },
        conf_state: node.members().conf_state(),
        members_json: node.members().v2_store_json(lowered.as_deref().or(node.cluster_version())),
    };
    bootstrap::write_member(to, &initial_log, &database, version.edits())?;

    if let Some(lowered) = lowered.as_deref().filter(|_| node.members().len() > 1) {
        let text = "the export has a lower cluster version than the other members: stop and export \
                    all of them before you start etcd. For a rolling rollback, pass their version \
                    as --target-version";
        let current = node.cluster_version().unwrap_or_default();
        log::line("warn", text, &[("export-version", lowered), ("cluster-version", current)]);
    }

    Ok(Exported {
        id: node.id(),
        revision: node.store().current(),
        version: lowered.or_else(|| node.storage_version()),
    })
}
