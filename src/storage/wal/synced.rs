//! Reading a WAL while its member appends to it.

use bytes::Bytes;

use crate::disk::{DiskError, DiskRead, FileName};

use super::WalMark;
use super::frame::{FRAME_HEADER_BYTES, FrameHeader};
use super::segment::SegmentName;

/// A view of a disk in which the WAL ends with a synced record.
///
/// The bytes after that record change during a read. A reader could see zeros where a record is
/// about to be written, and later records after them, which looks like a hole in synced data.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SyncedWal<D> {
    disk: D,
    dir: FileName,
    last_record: WalMark,
}

impl<D: DiskRead> SyncedWal<D> {
    /// Hides what follows `last_record` in the WAL in `dir`. All other files are unchanged.
    pub fn new(disk: D, dir: FileName, last_record: WalMark) -> SyncedWal<D> {
        SyncedWal { disk, dir, last_record }
    }

    /// The offset from which the bytes of a file are hidden.
    fn end_of(&self, file: &FileName) -> Result<u64, DiskError> {
        let WalMark { sequence, offset, .. } = self.last_record;

        let segment = SegmentName::parse(file.base()).filter(|_| file.parent() == self.dir);
        if segment.is_none_or(|segment| segment.sequence != sequence) {
            return Ok(u64::MAX);
        }

        let header = self.disk.read_at(file, offset, FRAME_HEADER_BYTES as usize)?;
        let Some(header) = header.first_chunk() else { return Ok(offset) };
        let header = FrameHeader::parse(u64::from_le_bytes(*header));

        Ok(offset + FRAME_HEADER_BYTES + header.len + header.padding)
    }
}

impl<D: DiskRead> DiskRead for SyncedWal<D> {
    fn list(&self, dir: &FileName) -> Result<Vec<String>, DiskError> {
        let mut names = self.disk.list(dir)?;

        if *dir == self.dir {
            let is_later = |segment: SegmentName| segment.sequence > self.last_record.sequence;
            names.retain(|name| !SegmentName::parse(name).is_some_and(is_later));
        }
        Ok(names)
    }

    fn len(&self, file: &FileName) -> Result<Option<u64>, DiskError> {
        let Some(len) = self.disk.len(file)? else { return Ok(None) };

        Ok(Some(len.min(self.end_of(file)?)))
    }

    fn read_at(&self, file: &FileName, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        let visible = self.end_of(file)?.saturating_sub(offset);
        let len = len.min(usize::try_from(visible).unwrap_or(usize::MAX));

        self.disk.read_at(file, offset, len)
    }
}
