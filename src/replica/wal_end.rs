//! The file `wal-end`, which names a record that the WAL has had on disk. A WAL without its newest
//! segment looks complete, and so does an older copy of it.

use norn_storage::wal::WalMark;
use norn_storage::{DiskError, DiskOp, DiskRead, FileName};

fn file() -> FileName {
    FileName::new("wal-end")
}

pub(crate) fn exists(disk: &impl DiskRead) -> Result<bool, DiskError> {
    Ok(disk.len(&file())?.is_some())
}

/// `None` if the file is missing or damaged, which says nothing about the WAL.
pub(crate) fn read(disk: &impl DiskRead) -> Result<Option<WalMark>, DiskError> {
    if !exists(disk)? {
        return Ok(None);
    }

    let content = disk.read_at(&file(), 0, usize::MAX)?;
    let is_intact = |(body, crc): &(&[u8], &[u8; 4])| crc32c::crc32c(body).to_le_bytes() == **crc;

    let checked = content.split_last_chunk().filter(is_intact);
    Ok(checked.and_then(|(body, _)| postcard::from_bytes(body).ok()))
}

/// The operations that replace the file. The record must be durable already.
pub(crate) fn write(mark: WalMark) -> Vec<DiskOp> {
    let mut content = postcard::to_vec(&mark).expect("plain data is encodable");
    content.extend(crc32c::crc32c(&content).to_le_bytes());

    let next = FileName::new("wal-end.next");
    vec![
        DiskOp::Create { file: next.clone() },
        DiskOp::Write { file: next.clone(), offset: 0, data: content.into() },
        DiskOp::Sync { file: next.clone() },
        DiskOp::Close { file: next.clone() },
        DiskOp::Rename { from: next, to: file() },
        DiskOp::SyncDir { dir: FileName::new("") },
    ]
}
