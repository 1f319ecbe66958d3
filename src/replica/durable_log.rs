//! Raft's state on a disk: the WAL in `wal/`, and the newest snapshot in `snap/`.
//!
//! A snapshot counts once the WAL has its record. So its file is durable before that record is
//! written, and older files and segments are removed only afterwards.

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
    /// Opens or creates the log. `initial` is the membership before its first entry.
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
        let snapshot = match Wal::newest_snapshot(disk, &dir)?.filter(|it| it.index > 0) {
            Some(WalSnapshot { index, term, .. }) => {
                let file = SnapName { term, index }.file(&FileName::new(SNAPSHOT_DIR));
                let body = disk.read_at(&file, 0, usize::MAX)?;
                codec::decode_snapshot(snap_file::decode(&file, &body)?)?
            }
            None => Snapshot { conf_state: initial, ..Snapshot::default() },
        };
        let start = WalPosition { index: snapshot.index.0, term: snapshot.term.0 };
        // Opening writes, so the owner is checked first.
        if Wal::read_only(disk, &dir, start)?.metadata != owner {
            return Err(Error::ForeignLog(id));
        }
        let (wal, replay) = Wal::open(disk, dir, start, options)?;
        let entries = replay.entries.into_iter().map(|entry| codec::decode_entry(entry.data));
        let entries: Vec<Entry> = entries.collect::<Result<_, _>>()?;
        // A crash may keep entries and lose their commit index. But a membership change proves that
        // the one before it is committed, and a member two behind could form its own quorum.
        let proven = entries.iter().filter(|it| it.kind != EntryKind::Normal).nth_back(1);
        let WalHardState { term, vote, commit } = replay.state.unwrap_or_default();
        let commit = proven.map_or(Index::ZERO, |it| it.index).max(Index(commit));
        let state = HardState { term: Term(term), vote: NodeId(vote), commit };
        // The same crash may have lost the term of those entries, in which no vote was sent.
        let state = match entries.last().filter(|it| it.term > state.term) {
            Some(last) => HardState { term: last.term, vote: NodeId::NONE, commit },
            None => state,
        };
        Ok((DurableLog { wal }, MemStorage::recovered(snapshot, state, entries)))
    }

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
        // A higher commit index must wait for its entries.
        let state = wal_state(HardState { commit: snapshot.index, ..state });
        self.add_snapshot(disk, snapshot, |wal, record, ops| wal.skip_to(&record, state, ops))
    }

    fn add_snapshot(
        &mut self,
        disk: &mut impl Disk,
        snapshot: &Snapshot,
        write_record: impl FnOnce(&mut Wal, WalSnapshot, &mut Vec<DiskOp>),
    ) -> Result<(), DiskError> {
        let dir = FileName::new(SNAPSHOT_DIR);
        let index = snapshot.index.0;
        let term = snapshot.term.0;
        // An interrupted attempt may have left a record for this name, so it is never truncated.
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
        execute(disk, &std::mem::take(&mut ops))?;
        self.wal.release_to(index);
        self.wal.purge(1, &mut ops);
        // Nothing here prepares a spare segment, so none is kept for that.
        ops.extend(self.wal.discard_spare().into_iter().map(|file| DiskOp::Remove { file }));
        snap_file::purge_up_to(disk, &dir, index, 1, &|_| false, &mut ops)?;
        execute(disk, &ops)
    }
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
        let entries = [1, 2].map(|at| Entry { kind, term, index: Index(at), ..Entry::default() });
        open(&mut disk, 1).unwrap().0.append(&mut disk, &entries, None, true).unwrap();
        let state = open(&mut disk, 1).unwrap().1.hard_state();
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
