//! A member opened without clients, peers or a real clock, to read or modify its data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use norn_membership::{Lineage, Position};
use norn_node::{
    CallId, Config, Credentials, Error, ExportPart, Host, LINEAGE_FILE, LargeRange, Method, Node,
    NodeEvent, NodeInput, Ports, StreamId, Time, WatchPart, lineage_kept_by_etcd,
};
use norn_raft::Message;
use norn_storage::wal::{Save, Wal, WalHardState, WalOptions, WalPosition};
use norn_storage::{Disk as _, DiskRead, DiskReader, FileName};

use super::MemberError;
use crate::data_dir::placeholder::is_placeholder;
use norn_files::{DataDirPaths, LayeredDisk};

/// If the node's next deadline is further away than this, it is considered idle.
const IDLE_THRESHOLD_MS: u64 = 60_000;

pub struct OfflineMember {
    host: Host<LayeredDisk>,
    outputs: CollectedOutputs,
    now: Time,
    last_stored: Position,
    lineage: Lineage,
    place: DataDirPaths,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberIdentity {
    pub id: u64,
    pub(crate) cluster_id: u64,
}

/// Which log entries to apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryScope {
    /// Entries that this member knows to be committed.
    Committed,
    /// All entries of this member. Without a quorum, it is unknown which of the last ones were
    /// acknowledged.
    All,
}

#[derive(Default)]
struct CollectedOutputs {
    replies: BTreeMap<u64, Result<Bytes, Error>>,
    failed: Option<String>,
}

impl Ports for CollectedOutputs {
    fn send(&mut self, _: Vec<Message>) {}

    fn reply(&mut self, call_id: CallId, result: Result<Bytes, Error>) {
        self.replies.insert(call_id.0, result);
    }

    fn range(&mut self, _: CallId, _: LargeRange) {
        unreachable!("an offline member is only exported and defragmented");
    }

    fn watch(&mut self, _: StreamId, _: Bytes) {}

    fn watch_part(&mut self, _: StreamId, _: WatchPart) {}

    fn export_part(&mut self, _: FileName, _: ExportPart) {
        unreachable!("an offline member is exported to a file");
    }

    fn event(&mut self, event: NodeEvent) {
        if let NodeEvent::Failed { reason } = event {
            self.failed = Some(reason);
        }
    }
}

impl OfflineMember {
    /// Opens the member in `place` without modifying it. New files go to `scratch`.
    ///
    /// # Errors
    /// The member could not start there: there is no log, or the data is damaged.
    pub(crate) fn read_only(
        place: DataDirPaths,
        entries: EntryScope,
        scratch: &Path,
    ) -> Result<OfflineMember, MemberError> {
        let disk = LayeredDisk::overlay(place, scratch);
        OfflineMember::open(disk, entries, DataDirPaths::new(scratch))
    }

    /// Opens the member in `place` to change it.
    ///
    /// # Errors
    /// The member could not start there: there is no log, or the data is damaged.
    pub(crate) fn writable(place: DataDirPaths) -> Result<OfflineMember, MemberError> {
        OfflineMember::open(LayeredDisk::plain(place.clone()), EntryScope::Committed, place)
    }

    fn open(
        mut disk: LayeredDisk,
        entries: EntryScope,
        place: DataDirPaths,
    ) -> Result<OfflineMember, MemberError> {
        let config = Config::offline();
        let data_dir = disk.display_path().to_owned();
        let start_error =
            |error| MemberError::Start { data_dir: data_dir.clone(), source: Box::new(error) };
        let has_log =
            Wal::exists(&disk, &config.wal_dir).map_err(|error| start_error(error.into()))?;
        if !has_log {
            return Err(MemberError::NoWal { data_dir });
        }
        if entries == EntryScope::All {
            commit_all(&mut disk, &config.wal_dir).map_err(start_error)?;
        }

        // Opening the node imports etcd's database, and drops the record in it.
        let recorded = read_lineage(&disk);

        let reader = DiskReader::new(disk.reader());
        let node = Node::open(&mut disk, reader, config, Time::default())
            .map_err(|error| start_error(error.into()))?;
        let index = node.raft().status().last_index;
        let term = node.raft().term_at(index).map_or(node.applied_term(), |term| term.0);

        let mut member = OfflineMember {
            last_stored: Position::new(term, index.0),
            lineage: recorded
                .filter(|lineage| lineage.cluster == node.cluster_id())
                .unwrap_or_else(|| Lineage::new(node.cluster_id())),
            host: Host::new(node, disk),
            outputs: CollectedOutputs::default(),
            now: Time::default(),
            place,
        };
        member.run_until_idle().map_err(start_error)?;
        Ok(member)
    }

    /// The last entry of the log as it was found. A sole voter elects itself when it is opened,
    /// and appends another.
    pub(crate) fn last_stored(&self) -> Position {
        self.last_stored
    }

    /// What the directory records about its cluster.
    pub(crate) fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Makes later exports record the cluster's epochs, as snapshots do.
    pub(crate) fn export_with_history(&mut self) {
        let record = self.lineage.to_snapshot_record(self.node().id());
        self.host.run_turn(self.now, [NodeInput::SetHistory(record.into())], &mut self.outputs);
    }

    pub fn node(&self) -> &Node {
        self.host.node()
    }

    /// Runs turns until the next deadline is far away.
    fn run_until_idle(&mut self) -> Result<(), MemberError> {
        loop {
            let next = self.host.run_turn(self.now, [], &mut self.outputs);
            if let Some(reason) = self.outputs.failed.take() {
                return Err(MemberError::Stopped { reason });
            }
            if next.since(self.now) > IDLE_THRESHOLD_MS {
                return Ok(());
            }
            self.now = next.max(self.now + 1);
        }
    }

    /// # Errors
    /// The member refuses the call, or has stopped.
    pub(crate) fn request(&mut self, method: Method, body: Bytes) -> Result<Bytes, MemberError> {
        let call_id = CallId(1);
        let call = NodeInput::Call { id: call_id, method, body, credentials: Credentials::Server };
        self.host.run_turn(self.now, [call], &mut self.outputs);

        loop {
            if let Some(result) = self.outputs.replies.remove(&call_id.0) {
                return result.map_err(MemberError::Refused);
            }
            if let Some(reason) = self.outputs.failed.take() {
                return Err(MemberError::Stopped { reason });
            }
            let next = self.host.run_turn(self.now, [], &mut self.outputs);
            if next.since(self.now) > IDLE_THRESHOLD_MS && self.outputs.replies.is_empty() {
                return Err(MemberError::NeedsQuorum);
            }
            self.now = next.max(self.now + 1).min(self.now + 1_000);
        }
    }

    /// Writes the state as a bbolt database. Returns its path.
    ///
    /// # Errors
    /// The disk is full, or the data is damaged.
    pub(crate) fn export_database(&mut self) -> Result<PathBuf, MemberError> {
        let name = self.request(Method::Export, Bytes::new())?;
        Ok(self.place.path(&FileName::new(String::from_utf8_lossy(&name))))
    }
}

/// Reads the record of a data directory, which may be about an earlier cluster in it.
pub(crate) fn read_lineage(disk: &impl DiskRead) -> Option<Lineage> {
    let file = FileName::new("member").join(LINEAGE_FILE);
    let read_file = || {
        let len = usize::try_from(disk.len(&file).ok()??).ok()?;
        Lineage::from_json(&disk.read_at(&file, 0, len).ok()?).ok()
    };

    read_file().or_else(|| lineage_kept_by_etcd(disk, &Config::offline()))
}

/// Marks all entries of the log as committed.
fn commit_all(disk: &mut LayeredDisk, dir: &FileName) -> Result<(), MemberError> {
    let start = Wal::newest_snapshot(disk, dir)?;
    let start = start.map_or(WalPosition::default(), |snapshot| WalPosition {
        index: snapshot.index,
        term: snapshot.term,
    });
    let (mut wal, replay) = Wal::open(disk, dir.clone(), start, WalOptions::default())?;
    let Some(state) = replay.state else { return Ok(()) };
    let commit = replay.entries.last().map_or(start.index, |entry| entry.index);

    let mut ops = Vec::new();
    let state = Some(WalHardState { commit: commit.max(state.commit), ..state });
    wal.append(&Save { state, sync: true, ..Save::default() }, &mut ops);
    Ok(ops.iter().try_for_each(|op| disk.execute(op))?)
}

/// The path of etcd's database.
pub(crate) const ETCD_DATABASE: &str = "member/snap/db";

/// Whether the directory was last used by etcd.
pub(crate) fn is_etcd_dir(place: &DataDirPaths) -> bool {
    let database = place.path(&FileName::new(ETCD_DATABASE));
    database.is_file()
        && !is_placeholder(&database)
        && !place.path(&FileName::new("member/rev")).exists()
}
