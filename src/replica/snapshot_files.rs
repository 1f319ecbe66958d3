//! The files in `snap/`. A snapshot is written under a temporary name, because after an interrupted
//! attempt the WAL may already refer to the final one, and that file must never be truncated.

use bytes::Bytes;
use norn_raft::{Index, Snapshot, codec};
use norn_storage::snap_file::{self, SnapName};
use norn_storage::{DiskError, DiskOp, DiskRead, FileName};

use crate::error::Error;

/// A large file is synced after this many bytes. Otherwise one sync writes all of it, and holds up
/// those of the WAL.
pub(crate) const SYNC_INTERVAL_BYTES: u64 = 8 << 20;

/// The protobuf tags with which a file begins: those of its two fields, and that of the state.
pub(crate) const CRC_TAG: u8 = 0x08;
pub(crate) const SNAPSHOT_TAG: u8 = 0x12;
pub(crate) const DATA_TAG: u8 = 0x0a;

pub(crate) fn dir() -> FileName {
    FileName::new("snap")
}

pub(crate) fn being_saved() -> FileName {
    dir().join("next")
}

pub(crate) fn being_received() -> FileName {
    dir().join("received")
}

pub(crate) fn name_of(snapshot: &Snapshot) -> FileName {
    SnapName { term: snapshot.term.0, index: snapshot.index.0 }.file(&dir())
}

pub(crate) fn decode(file: &FileName, content: &Bytes) -> Result<Snapshot, Error> {
    Ok(codec::decode_snapshot(snap_file::decode(file, content)?)?)
}

/// Makes the file that was saved durable, and gives it its final name.
pub(crate) fn adopt_saved(snapshot: &Snapshot, ops: &mut Vec<DiskOp>) {
    ops.push(DiskOp::Sync { file: being_saved() });
    ops.push(DiskOp::Close { file: being_saved() });
    ops.extend(rename(being_saved(), snapshot));
}

/// Emits the write of the next piece of a file that will have `len` bytes.
pub(crate) fn write_piece(
    file: &FileName,
    offset: u64,
    data: Bytes,
    len: u64,
    ops: &mut Vec<DiskOp>,
) {
    let end = offset + data.len() as u64;

    if offset == 0 {
        ops.push(DiskOp::Create { file: file.clone() });
    }
    ops.push(DiskOp::Write { file: file.clone(), offset, data });

    if end == len || end / SYNC_INTERVAL_BYTES > offset / SYNC_INTERVAL_BYTES {
        ops.push(DiskOp::Sync { file: file.clone() });
    }
    if end == len {
        ops.push(DiskOp::Close { file: file.clone() });
    }
}

/// Gives the received file its final name.
pub(crate) fn adopt_received(snapshot: &Snapshot) -> [DiskOp; 2] {
    rename(being_received(), snapshot)
}

fn rename(from: FileName, snapshot: &Snapshot) -> [DiskOp; 2] {
    [DiskOp::Rename { from, to: name_of(snapshot) }, DiskOp::SyncDir { dir: dir() }]
}

pub(crate) fn remove_older(disk: &impl DiskRead, index: Index) -> Result<Vec<DiskOp>, DiskError> {
    let names = disk.list(&dir())?;
    let names = names.iter().filter_map(|name| SnapName::parse(name));

    let older = names.filter(|name| name.index < index.0);
    Ok(older.map(|name| DiskOp::Remove { file: name.file(&dir()) }).collect())
}

pub(crate) fn remove_unfinished() -> [DiskOp; 2] {
    [being_saved(), being_received()].map(|file| DiskOp::Remove { file })
}
