//! Raft's state on a disk: the WAL in `wal/`, and the newest snapshot in `snap/`.
//!
//! A snapshot is valid once the WAL has its record. So its file must be durable before that record
//! is written, and older files and segments are removed only afterwards.

use bytes::Bytes;
use norn_raft::{
    ConfState, Entry, EntryKind, HardState, Index, MemStorage, NodeId, Snapshot, Term, codec,
};
use norn_storage::snap_file::{self, SnapName};
use norn_storage::wal::{Save, Wal, WalEntry, WalHardState, WalOptions, WalPosition, WalSnapshot};
use norn_storage::{Disk, DiskError, DiskOp, FileName};

use crate::error::Error;

const WAL_DIR: &str = "wal";
const SNAPSHOT_DIR: &str = "snap";

pub(crate) struct DurableLog {
    wal: Wal,
}

impl DurableLog {
    /// Opens or creates the log. `initial` is the membership before its first entry. Also returns
    /// the recovered snapshot, hard state and entries, as Raft's storage.
    pub(crate) fn open(
        disk: &mut impl Disk,
        id: NodeId,
        initial: ConfState,
        options: WalOptions,
    ) -> Result<(DurableLog, MemStorage), Error> {
        let dir = FileName::new(WAL_DIR);
        let owner = Bytes::from(id.to_string());
        if !Wal::exists(disk, &dir)? {
            disk.execute(&DiskOp::MakeDir { dir: FileName::new(SNAPSHOT_DIR) })?;
            disk.execute(&DiskOp::SyncDir { dir: FileName::new("") })?;
            Wal::create(disk, dir.clone(), owner.clone(), options)?;
        }

        let snapshot = match read_newest_snapshot(disk, &dir)? {
            Some(snapshot) => snapshot,
            None => Snapshot { conf_state: initial, ..Snapshot::default() },
        };
        let start = WalPosition { index: snapshot.index.0, term: snapshot.term.0 };

        // `Wal::open` may write, so check the owner first. Another member's log must stay intact.
        if Wal::read_only(disk, &dir, start)?.metadata != owner {
            return Err(Error::ForeignLog(id));
        }

        let (wal, replay) = Wal::open(disk, dir, start, options)?;
        let mut entries = Vec::with_capacity(replay.entries.len());
        for entry in replay.entries {
            entries.push(codec::decode_entry(entry.data)?);
        }

        let state = recover_hard_state(replay.state.unwrap_or_default(), &entries);
        Ok((DurableLog { wal }, MemStorage::recovered(snapshot, state, entries)))
    }

    /// Writes entries and a changed hard state to the WAL. With `sync`, they are durable on return.
    pub(crate) fn append(
        &mut self,
        disk: &mut impl Disk,
        entries: &[Entry],
        state: Option<HardState>,
        sync: bool,
    ) -> Result<(), DiskError> {
        let entries: Vec<_> = entries
            .iter()
            .map(|entry| WalEntry {
                term: entry.term.0,
                index: entry.index.0,
                data: codec::encode_entry(entry),
            })
            .collect();
        let state = state.map(wal_state);

        let mut ops = Vec::new();
        self.wal.append(&Save { entries: &entries, state, snapshot: None, sync }, &mut ops);
        execute(disk, &ops)
    }

    /// Saves a snapshot of this member's own state. The entries after it stay.
    pub(crate) fn save_snapshot(
        &mut self,
        disk: &mut impl Disk,
        snapshot: &Snapshot,
        state: HardState,
    ) -> Result<(), DiskError> {
        self.add_snapshot(disk, snapshot, |wal, record, ops| {
            let state = Some(wal_state(state));
            let snapshot = Some(record);
            wal.append(&Save { entries: &[], state, snapshot, sync: true }, ops);
        })
    }

    /// Replaces the whole log with the leader's snapshot.
    pub(crate) fn install_snapshot(
        &mut self,
        disk: &mut impl Disk,
        snapshot: &Snapshot,
        state: HardState,
    ) -> Result<(), DiskError> {
        // The entries after the snapshot are not durable yet, so the stored commit index must not
        // point beyond the snapshot.
        let state = wal_state(HardState { commit: snapshot.index, ..state });
        self.add_snapshot(disk, snapshot, |wal, record, ops| wal.skip_to(&record, state, ops))
    }

    /// Makes a snapshot's file durable, lets `write_record` add its record to the WAL, and removes
    /// the files that it makes obsolete.
    fn add_snapshot(
        &mut self,
        disk: &mut impl Disk,
        snapshot: &Snapshot,
        write_record: impl FnOnce(&mut Wal, WalSnapshot, &mut Vec<DiskOp>),
    ) -> Result<(), DiskError> {
        let dir = FileName::new(SNAPSHOT_DIR);
        let index = snapshot.index.0;
        let term = snapshot.term.0;

        // Write under a temporary name. After an interrupted attempt, the WAL may already refer to
        // the final name, so that file must never be truncated.
        let file = dir.join("next");
        let to = SnapName { term, index }.file(&dir);
        let data = snap_file::encode(&codec::encode_snapshot(snapshot));
        let mut ops = vec![
            DiskOp::Create { file: file.clone() },
            DiskOp::Write { file: file.clone(), offset: 0, data },
            DiskOp::Sync { file: file.clone() },
            DiskOp::Close { file: file.clone() },
            DiskOp::Rename { from: file, to },
            DiskOp::SyncDir { dir: dir.clone() },
        ];

        let conf_state = codec::encode_conf_state(&snapshot.conf_state);
        write_record(&mut self.wal, WalSnapshot { index, term, conf_state }, &mut ops);
        execute(disk, &ops)?;

        // The snapshot is durable, so older segments and snapshots can go. Each purge keeps at
        // least the one newest file.
        let mut ops = Vec::new();
        self.wal.release_to(index);
        self.wal.purge(1, &mut ops);
        // This crate never prepares a spare segment, so it keeps no file to reuse as one.
        for file in self.wal.discard_spare() {
            ops.push(DiskOp::Remove { file });
        }
        snap_file::purge(disk, &dir, index, 1, &|_| false, &mut ops)?;
        execute(disk, &ops)
    }
}

/// Reads the newest snapshot that the WAL in `wal_dir` has a record of.
fn read_newest_snapshot(disk: &impl Disk, wal_dir: &FileName) -> Result<Option<Snapshot>, Error> {
    // The record with index 0 marks the start of a WAL, and has no file.
    let record = Wal::newest_snapshot(disk, wal_dir)?.filter(|record| record.index > 0);
    let Some(WalSnapshot { index, term, .. }) = record else { return Ok(None) };

    let file = SnapName { term, index }.file(&FileName::new(SNAPSHOT_DIR));
    // A read stops at the end of the file, so this reads the whole file.
    let content = disk.read_at(&file, 0, usize::MAX)?;
    let encoded = snap_file::decode(&file, &content)?;
    Ok(Some(codec::decode_snapshot(encoded)?))
}

/// Completes the stored hard state with what the entries prove. A crash can keep entries, and lose
/// the hard state that was written with them.
fn recover_hard_state(stored: WalHardState, entries: &[Entry]) -> HardState {
    let mut state = HardState {
        term: Term(stored.term),
        vote: NodeId(stored.vote),
        commit: Index(stored.commit),
    };

    // A leader appends a membership change only after it has applied the previous one. So all
    // changes but the last are committed. They must be applied: a member that is two changes
    // behind could form a quorum that does not overlap the current one.
    let mut changes = entries.iter().filter(|entry| entry.kind != EntryKind::Normal);
    if let Some(second_last) = changes.nth_back(1) {
        state.commit = state.commit.max(second_last.index);
    }

    // If the term of the entries was lost, no vote was sent in it: votes wait for the disk.
    if let Some(last) = entries.last()
        && last.term > state.term
    {
        state.term = last.term;
        state.vote = NodeId::NONE;
    }

    state
}

fn wal_state(state: HardState) -> WalHardState {
    WalHardState { term: state.term.0, vote: state.vote.0, commit: state.commit.0 }
}

fn execute(disk: &mut impl Disk, ops: &[DiskOp]) -> Result<(), DiskError> {
    ops.iter().try_for_each(|op| disk.execute(op))
}

#[cfg(test)]
mod tests {
    use norn_storage::MemDisk;

    use super::*;

    fn open(disk: &mut MemDisk, id: u64) -> Result<(DurableLog, MemStorage), Error> {
        let options = WalOptions { segment_bytes: 4096, spare_pieces: 1 };
        DurableLog::open(disk, NodeId(id), ConfState::default(), options)
    }

    #[test]
    fn entries_without_their_state_prove_a_term_and_a_commit_index() {
        let mut disk = MemDisk::new();
        let kind = EntryKind::ConfChange;
        let term = Term(3);
        let entries =
            [1, 2].map(|index| Entry { kind, term, index: Index(index), ..Entry::default() });
        let (mut log, _) = open(&mut disk, 1).unwrap();
        log.append(&mut disk, &entries, None, true).unwrap();

        let (_, storage) = open(&mut disk, 1).unwrap();
        let state = storage.hard_state();
        assert_eq!((state.term, state.commit), (term, Index(1)));
    }

    #[test]
    fn another_members_log_is_refused_and_left_unchanged() {
        let mut disk = MemDisk::new();
        open(&mut disk, 1).unwrap();
        let writes = disk.ops();

        assert!(matches!(open(&mut disk, 2), Err(Error::ForeignLog(_))));
        assert_eq!(disk.ops(), writes);
    }
}
