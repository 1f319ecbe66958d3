//! The files in `snap/`. A snapshot is written under a temporary name, because after an interrupted
//! attempt the WAL may already refer to the final one, and that file must never be truncated.

use bytes::Bytes;
use norn_raft::{Index, Snapshot, codec};
use norn_storage::snap_file::{self, SnapName};
use norn_storage::{DiskError, DiskOp, DiskRead, FileName};

use crate::error::Error;

/// A large file is synced after this many bytes. Otherwise one sync writes all of it, and holds up
/// those of the WAL.
const SYNC_INTERVAL_BYTES: u64 = 8 << 20;

pub(crate) fn dir() -> FileName {
    FileName::new("snap")
}

fn being_saved() -> FileName {
    dir().join("next")
}

pub(crate) fn being_received() -> FileName {
    dir().join("received")
}

pub(crate) fn name_of(snapshot: &Snapshot) -> FileName {
    SnapName { term: snapshot.term.0, index: snapshot.index.0 }.file(&dir())
}

/// Reads and verifies a snapshot. Also returns the length of its file.
pub(crate) fn read(disk: &impl DiskRead, file: &FileName) -> Result<(Snapshot, u64), Error> {
    // A read stops at the end of the file, so this reads the whole file.
    let content = disk.read_at(file, 0, usize::MAX)?;

    Ok((decode(file, &content)?, content.len() as u64))
}

pub(crate) fn decode(file: &FileName, content: &Bytes) -> Result<Snapshot, Error> {
    Ok(codec::decode_snapshot(snap_file::decode(file, content)?)?)
}

/// The content of a snapshot's file.
pub(crate) fn encode(snapshot: Snapshot) -> Bytes {
    let encoded = codec::encode_snapshot(&snapshot);

    // The state may be large, so at most two copies of it exist at once.
    drop(snapshot);
    snap_file::encode(&encoded)
}

pub(crate) fn save(snapshot: &Snapshot, mut content: Bytes) -> Vec<DiskOp> {
    let file = being_saved();
    let len = content.len() as u64;
    let mut ops = Vec::new();

    for offset in (0..len).step_by(SYNC_INTERVAL_BYTES as usize) {
        let piece = content.split_to(content.len().min(SYNC_INTERVAL_BYTES as usize));
        write_piece(&file, offset, piece, len, &mut ops);
    }

    ops.extend(rename(file, snapshot));
    ops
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
