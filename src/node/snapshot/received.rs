//! Databases received from leaders. Each waits until the WAL has its snapshot, becomes the state,
//! and is then removed.

use std::collections::BTreeMap;

use norn_knobs::sometimes;
use norn_raft::{Index, Message, NodeId};
use norn_storage::{DiskOp, DiskRead, DiskReader, FileName, snap_file};
use serde::{Deserialize, Serialize};

use crate::Config;
use crate::log::Log;
use crate::log::writes::{BulkPart, PendingInstall, WriteQueues};
use crate::turn::Turn;
use crate::turn::dropped::DropReason;

/// Maximum number of pending databases: one about to be read, and a newer one that superseded it in
/// raft. More would fill a stalled disk while leaders keep sending.
pub(crate) const WAITING_MAX: usize = 2;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReceivedDatabases {
    /// Pending databases by the index of their snapshot.
    pub(crate) waiting: BTreeMap<u64, FileName>,
    /// Files whose removal is pending. A new database with one of these names is refused, because
    /// the removal could hit it.
    removing: Vec<FileName>,
    /// Databases that an earlier process received. They stay while there is no leader, because a
    /// corrupt WAL may have lost their records.
    left: BTreeMap<u64, FileName>,
}

impl ReceivedDatabases {
    /// Takes ownership of the databases that startup has kept.
    pub(crate) fn find(disk: &dyn DiskRead, config: &Config) -> ReceivedDatabases {
        // If the directory cannot be listed, they are left for the next start.
        let left = config.received_databases(disk).unwrap_or_default();
        ReceivedDatabases { left, ..ReceivedDatabases::default() }
    }

    pub(crate) fn on_removed(&mut self, file: &FileName) {
        let before = self.removing.len();
        if let Some(position) = self.removing.iter().position(|other| other == file) {
            self.removing.swap_remove(position);
        }
        assert!(self.removing.len() < before, "{file} is gone, and was not to be removed");
    }

    /// Schedules the removals of a discarded bulk batch again.
    pub(crate) fn repeat_removals(&mut self, work: &mut WriteQueues, parts: Vec<BulkPart>) {
        for part in parts {
            if let BulkPart::Removed(file) = part {
                self.on_removed(&file);
                self.remove(work, file);
            }
        }
    }

    /// Accepts a database from a leader, and steps raft with its message. A database whose sender
    /// is not admitted is removed.
    pub(crate) fn receive(
        &mut self,
        turn: &mut Turn,
        log: &mut Log,
        reader: &dyn DiskRead,
        message: Message,
        file: FileName,
        is_admitted: bool,
    ) {
        let Some(snapshot) = &message.snapshot else { return };
        let index = snapshot.index.0;
        self.left.remove(&index);
        // A repeated snapshot has the same file, which must stay for the pending one.
        if self.waiting.contains_key(&index) {
            sometimes!("a snapshot is repeated while the first one waits");
            if is_admitted {
                log.step_peer(turn, message);
            }
            return;
        }

        // Two leaders may send the same index:
        //
        // 1. The first database arrives, and its removal is scheduled.
        // 2. The second database is stored under the same name.
        // 3. The removal takes the second file, and completes before this call.
        if let Ok(None) = reader.len(&file) {
            sometimes!("a received database is removed before it reaches the node");
            turn.log_drop(DropReason::SnapshotBacklog, &message);
            return;
        }

        let has_capacity = self.waiting.len() < WAITING_MAX && !self.removing.contains(&file);
        let before = log.raft.committed().0;
        if is_admitted && has_capacity {
            self.waiting.insert(index, file.clone());
            assert!(self.waiting.len() <= WAITING_MAX, "{:?} wait", self.waiting);
            log.step_peer(turn, message);
        } else if is_admitted {
            turn.log_drop(DropReason::SnapshotBacklog, &message);
        }

        // Remove the database unless raft has just accepted its snapshot. Raft refuses one that is
        // too old or from a former leader. One that was dropped above counts as lost: the leader
        // will probe and send another.
        if before >= index || log.raft.committed().0 != index {
            sometimes!("raft refuses a received snapshot", is_admitted && has_capacity);
            self.waiting.remove(&index);
            self.remove(&mut log.work, file);
        }
    }

    /// Completes raft append messages that are now in the WAL. If one has a snapshot, its database
    /// is scheduled for installation.
    pub(crate) fn complete_appends(&self, turn: &mut Turn, log: &mut Log, appends: Vec<Message>) {
        for append in appends {
            if let Some(snapshot) = append.snapshot.clone().filter(|snapshot| !snapshot.is_empty())
            {
                let Some(file) = self.waiting.get(&snapshot.index.0).cloned() else {
                    turn.fail("raft accepted a snapshot whose database was not received");
                    continue;
                };
                // An error means only that the log is already beyond the snapshot.
                let _ = log.raft.storage_mut().apply_snapshot((*snapshot).clone());
                let last_index = log.raft.storage().last_index();
                debug_assert!(last_index >= snapshot.index, "the log lacks its snapshot");

                let other = log.work.install.replace(PendingInstall::new(file, *snapshot));
                assert!(other.is_none(), "two snapshots are installed at once: {other:?}");
            }
            log.complete_append(turn, append);
        }
    }

    /// Removes databases that are not newer than the state.
    pub(crate) fn remove_stale(&mut self, work: &mut WriteQueues, applied: Index) {
        let stale: Vec<u64> = self.waiting.range(..=applied.0).map(|(index, _)| *index).collect();
        for index in stale {
            if let Some(file) = self.waiting.remove(&index) {
                self.remove(work, file);
            }
        }
    }

    /// Removes the databases of an earlier process that the commit index has reached, before a
    /// newer one is installed. Until then a leader may send the same index again, and the removal
    /// could hit the new file.
    pub(crate) fn remove_left(&mut self, log: &mut Log) {
        while log.raft.leader() != NodeId::NONE
            && let Some(old) = self.left.first_entry()
            && *old.key() <= log.raft.committed().0
        {
            let file = old.remove();
            self.remove(&mut log.work, file);
        }
    }

    /// Removes the oldest snapshot files and databases, except pending ones. `recorded` is the
    /// index of the checkpoint that the WAL has just recorded.
    pub(crate) fn purge(
        &mut self,
        turn: &Turn,
        work: &mut WriteQueues,
        reader: &DiskReader,
        recorded: u64,
    ) {
        let mut ops = Vec::new();
        // A file whose removal is pending may or may not still be listed. It is skipped, so that
        // the replay of a recording does not depend on the disk's timing.
        let is_left = |file: &FileName| {
            self.waiting.values().chain(&self.removing).any(|other| other == file)
        };
        let dir = &turn.config.snap_dir;
        let max = turn.config.snapshots_max;
        // A directory that cannot be listed now will be purged at the next checkpoint.
        let _ = snap_file::purge(reader, dir, recorded, max, &is_left, &mut ops);

        work.next_bulk.end_part(BulkPart::Other);
        for op in ops {
            match op {
                DiskOp::Remove { file } => self.remove(work, file),
                op => work.next_bulk.ops().push(op),
            }
        }
    }

    fn remove(&mut self, work: &mut WriteQueues, file: FileName) {
        self.removing.push(file.clone());
        let remove = DiskOp::Remove { file: file.clone() };
        work.next_bulk.add(remove, BulkPart::Removed(file));
    }
}
