//! Creates and opens Raft's state on a disk: the WAL in `wal/`, and the newest snapshot in `snap/`.
//!
//! A snapshot is valid once the WAL has its record. So its file must be durable before that record
//! is written, and older files and segments are removed only afterwards.

use bytes::Bytes;
use norn_raft::{ConfState, Entry, EntryKind, HardState, Index, NodeId, Snapshot, Term, codec};
use norn_storage::snap_file::{SnapError, SnapName};
use norn_storage::wal::{InspectedWal, Save, Wal, WalHardState, WalPosition};
use norn_storage::{Disk, DiskOp, DiskRead, FileName};

use crate::encoding::Pieces;
use crate::error::Error;
use crate::log_writer::{wal_record, wal_state};
use crate::options::Options;
use crate::snapshot::file_reader::{self, Restored};
use crate::snapshot::file_writer::FileWriter;
use crate::{snapshot_files as files, wal_end};

const WAL_DIR: &str = "wal";
/// The size in which a start reads the snapshot.
const PIECE_BYTES: usize = 256 << 10;

pub(crate) struct Recovered<M> {
    pub(crate) wal: Wal,
    pub(crate) restored: Restored<M>,
    pub(crate) state: HardState,
    pub(crate) entries: Vec<Entry>,
}

/// Refuses a disk that has any data of a member.
pub(crate) fn check_is_empty(disk: &impl DiskRead) -> Result<(), Error> {
    let has_wal = Wal::exists(disk, &FileName::new(WAL_DIR))?;
    let has_snapshot = !disk.list(&files::dir())?.is_empty();

    if has_wal || has_snapshot || wal_end::exists(disk)? {
        Err(Error::MemberExists)
    } else {
        Ok(())
    }
}

pub(crate) fn create(disk: &mut impl Disk, options: &Options) -> Result<(), Error> {
    create_wal(disk, options).map(drop)
}

fn create_wal(disk: &mut impl Disk, options: &Options) -> Result<Wal, Error> {
    check_is_empty(disk)?;

    disk.execute(&DiskOp::MakeDir { dir: files::dir() })?;
    disk.execute(&DiskOp::SyncDir { dir: FileName::new("") })?;
    Ok(Wal::create(disk, FileName::new(WAL_DIR), owner(options.id), options.wal)?)
}

/// Creates a member whose log begins after `snapshot`, which has this `data`.
pub(crate) fn create_at(
    disk: &mut impl Disk,
    options: &Options,
    snapshot: &Snapshot,
    data: Bytes,
) -> Result<(), Error> {
    let mut wal = create_wal(disk, options)?;

    let mut ops = FileWriter::whole(snapshot, data).ops;
    files::adopt_saved(snapshot, &mut ops);

    let state = HardState { term: snapshot.term, vote: NodeId::NONE, commit: snapshot.index };
    wal.skip_to(&wal_record(snapshot), wal_state(state), &mut ops);
    wal.append(&Save { entries: &[], state: None, snapshot: None, sync: true }, &mut ops);

    Ok(ops.iter().try_for_each(|op| disk.execute(op))?)
}

/// The state of the member `id` at its snapshot, and the later entries. It changes no file.
pub(crate) fn read<M>(
    disk: &impl DiskRead,
    id: NodeId,
    restore: impl FnOnce(Option<&mut Pieces>) -> Result<M, Error>,
) -> Result<(Restored<M>, Vec<Entry>), Error> {
    let (restored, inspected) = inspect(disk, id, restore)?;
    let entries = inspected.replay().entries.iter();

    let entries = entries.map(|entry| codec::decode_entry(entry.data.clone()));
    Ok((restored, entries.collect::<Result<_, _>>()?))
}

/// `restore` gets the newest snapshot, if there is one.
fn inspect<M>(
    disk: &impl DiskRead,
    id: NodeId,
    restore: impl FnOnce(Option<&mut Pieces>) -> Result<M, Error>,
) -> Result<(Restored<M>, InspectedWal), Error> {
    let dir = FileName::new(WAL_DIR);
    if !Wal::exists(disk, &dir)? {
        check_is_empty(disk).map_err(|_| Error::MissingLog)?;
        return Err(Error::NoMember);
    }

    // The record with index 0 marks the start of a WAL, and has no file.
    let record = Wal::newest_snapshot(disk, &dir)?.filter(|record| record.index > 0);
    let (index, term) = record.map_or((0, 0), |record| (record.index, record.term));
    let start = WalPosition { index, term };

    let inspected = InspectedWal::read(disk, &dir, start)?;
    if inspected.replay().metadata != owner(id) {
        return Err(Error::ForeignLog(id));
    }
    if let Some(end) = wal_end::read(disk)?
        && !inspected.contains(disk, end)?
    {
        return Err(Error::ShortenedLog);
    }

    if index == 0 {
        let state = restore(None)?;
        return Ok((Restored { state, snapshot: Snapshot::default(), file_bytes: 0 }, inspected));
    }

    let file = SnapName { term, index }.file(&files::dir());
    let restored = file_reader::restore(disk, &file, PIECE_BYTES, |pieces| restore(Some(pieces)))?;
    if files::name_of(&restored.snapshot) != file {
        return Err(SnapError::Corrupt { file, what: "it has another snapshot's content" }.into());
    }
    Ok((restored, inspected))
}

pub(crate) fn open<M>(
    disk: &mut impl Disk,
    options: &Options,
    restore: impl FnOnce(Option<&mut Pieces>) -> Result<M, Error>,
) -> Result<Recovered<M>, Error> {
    // Opening may write, so the owner is checked first. Another member's log must stay intact.
    let (mut restored, inspected) = inspect(disk, options.id, restore)?;
    if restored.snapshot.is_empty() {
        let voters = options.initial_voters.clone();
        restored.snapshot.conf_state = ConfState { voters, ..ConfState::default() };
    }

    let (wal, replay) = Wal::open_inspected(disk, inspected, options.wal)?;
    let entries = replay.entries.into_iter().map(|entry| codec::decode_entry(entry.data));
    let entries = entries.collect::<Result<Vec<_>, _>>()?;

    for op in files::remove_unfinished() {
        disk.execute(&op)?;
    }

    let state = recover_hard_state(replay.state.unwrap_or_default(), &entries);
    Ok(Recovered { wal, restored, state, entries })
}

fn owner(id: NodeId) -> Bytes {
    id.to_string().into()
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

#[cfg(test)]
mod tests {
    use norn_storage::MemDisk;

    use super::*;

    fn options(id: u64) -> Options {
        Options::new(NodeId(id), Vec::new(), 0)
    }

    #[test]
    fn entries_without_their_state_prove_a_term_and_a_commit_index() {
        let kind = EntryKind::ConfChange;
        let term = Term(3);
        let entries =
            [1, 2].map(|index| Entry { kind, term, index: Index(index), ..Entry::default() });

        let state = recover_hard_state(WalHardState::default(), &entries);
        assert_eq!((state.term, state.commit), (term, Index(1)));
    }

    #[test]
    fn another_members_log_is_refused_and_left_unchanged() {
        let mut disk = MemDisk::new();
        create(&mut disk, &options(1)).unwrap();
        let writes = disk.ops();

        assert!(matches!(open(&mut disk, &options(2), |_| Ok(())), Err(Error::ForeignLog(_))));
        assert!(matches!(create(&mut disk, &options(2)), Err(Error::MemberExists)));
        assert_eq!(disk.ops(), writes);
    }

    #[test]
    fn file_of_another_snapshot_is_refused() {
        let snapshot =
            |index| Snapshot { index: Index(index), term: Term(1), ..Snapshot::default() };
        let mut disk = MemDisk::new();
        create_at(&mut disk, &options(1), &snapshot(9), "newer".into()).unwrap();

        let mut ops = FileWriter::whole(&snapshot(5), "older".into()).ops;
        files::adopt_saved(&snapshot(9), &mut ops);
        ops.iter().for_each(|op| disk.execute(op).unwrap());

        assert!(matches!(open(&mut disk, &options(1), |_| Ok(())), Err(Error::SnapshotFile(_))));
    }

    #[test]
    fn empty_disk_is_not_taken_for_a_member() {
        let mut disk = MemDisk::new();

        assert!(matches!(open(&mut disk, &options(1), |_| Ok(())), Err(Error::NoMember)));
        assert_eq!(disk.ops(), 0);
    }
}
