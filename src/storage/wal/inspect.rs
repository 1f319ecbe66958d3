//! The read-only half of opening a WAL. A caller can compare the result with its other files, and
//! refuse to start, before anything is written.

use crate::disk::{DiskRead, FileName};

use super::frame::{self, FRAME_HEADER_BYTES, FrameHeader, RecordKind};
use super::scan::{self, ReplayBuilder, Tail};
use super::segment::{self, SegmentName};
use super::{Replay, WalError, WalMark, WalPosition, WalSnapshot, hole};

/// A WAL that was read and verified from a start position on, and not changed.
pub struct InspectedWal {
    pub(super) dir: FileName,
    pub(super) segments: Vec<SegmentName>,
    /// Position in `segments` of the first one that was read.
    pub(super) first: usize,
    pub(super) tail: Tail,
    pub(super) last_index: u64,
    pub(super) replay: Replay,
    later_snapshots: Vec<WalPosition>,
}

impl InspectedWal {
    /// Reads the entries after `start`.
    pub fn read(
        disk: &dyn DiskRead,
        dir: &FileName,
        start: WalPosition,
    ) -> Result<InspectedWal, WalError> {
        let segments = segment::list(disk, dir)?;
        let first = segment::find_start_segment(&segments, dir, start.index)?;

        let mut builder = ReplayBuilder::new(start);
        let mut tail =
            scan::scan(disk, dir, &segments[first..], &mut |record| builder.take(record))?;
        check_end(disk, &mut tail)?;

        let last_index = builder.last_index.max(start.index);
        let later_snapshots = std::mem::take(&mut builder.later_snapshots);
        let replay = builder.finish(&tail)?;
        let dir = dir.clone();
        Ok(InspectedWal { dir, segments, first, tail, last_index, replay, later_snapshots })
    }

    /// The metadata, hard state and entries that were read.
    pub fn replay(&self) -> &Replay {
        &self.replay
    }

    /// Snapshot records with an index above the start, in the order in which they were written.
    pub fn later_snapshots(&self) -> &[WalPosition] {
        &self.later_snapshots
    }

    /// Whether the marked record is in this WAL, or in a segment that was purged from it.
    pub fn contains(&self, disk: &dyn DiskRead, mark: WalMark) -> Result<bool, WalError> {
        let last = self.segments.last().expect("a tail was read");
        if (mark.sequence, mark.offset) >= (last.sequence, self.tail.offset) {
            return Ok(false);
        }

        // The segment is older than all that are left, so it was purged.
        let Some(segment) = self.segments.iter().find(|name| name.sequence == mark.sequence) else {
            return Ok(true);
        };

        let file = segment.file(&self.dir);
        let header = disk.read_at(&file, mark.offset, FRAME_HEADER_BYTES as usize)?;
        let Some(header) = header.first_chunk() else { return Ok(false) };
        let header = FrameHeader::parse(u64::from_le_bytes(*header));
        let len = FRAME_HEADER_BYTES + header.len + header.padding;
        if mark.offset + len > disk.len(&file)?.unwrap_or(0) {
            return Ok(false);
        }

        let frame = disk.read_at(&file, mark.offset, len as usize)?;
        Ok(hole::record_at(&frame).is_some_and(|(record, _)| record.crc == mark.crc))
    }
}

/// Checks the bytes after the last intact record. Anything but zeros is damage, or a torn write,
/// which is noted in `tail`.
pub(super) fn check_end(disk: &dyn DiskRead, tail: &mut Tail) -> Result<(), WalError> {
    if scan::is_zero(disk, &tail.file, tail.offset, tail.file_bytes)? {
        return Ok(());
    }

    if hole::was_synced(disk, &tail.file, tail.offset, tail.file_bytes)? {
        let file = tail.file.clone();
        let offset = tail.offset;
        return Err(WalError::Corrupt { file, offset, what: "a hole that synced records follow" });
    }
    tail.torn.get_or_insert("data after the last record");
    Ok(())
}

/// The newest committed snapshot record with an index of at most `index`. Reads segments from the
/// newest backwards, so that damage in one that is no longer needed does not prevent a start.
pub(super) fn newest_snapshot(
    disk: &dyn DiskRead,
    dir: &FileName,
    index: u64,
) -> Result<Option<WalSnapshot>, WalError> {
    let segments = segment::list(disk, dir)?;
    if segments.is_empty() {
        return Err(WalError::NotFound { dir: dir.clone(), index: 0 });
    }

    let mut snapshots = Vec::new();
    let mut commit = None;
    for segment in segments.chunks(1).rev() {
        let (found, last_commit) = snapshots_in(disk, dir, segment)?;
        snapshots.extend(found);
        // The newest segment that has a state gives the commit index.
        commit = commit.or(last_commit);
        if let Some(commit) = commit {
            snapshots.retain(|snapshot| snapshot.index <= commit.min(index));
            if !snapshots.is_empty() {
                break;
            }
        }
    }

    // Without any state, only the empty snapshot at index 0 counts as committed.
    snapshots.retain(|snapshot| snapshot.index <= commit.unwrap_or(0));
    Ok(snapshots.into_iter().max_by_key(|snapshot| snapshot.index))
}

/// The snapshot records of these segments, and the commit index of their last state.
pub(super) fn snapshots_in(
    disk: &dyn DiskRead,
    dir: &FileName,
    segments: &[SegmentName],
) -> Result<(Vec<WalSnapshot>, Option<u64>), WalError> {
    let mut snapshots = Vec::new();
    let mut commit = None;
    scan::scan(disk, dir, segments, &mut |record| {
        match record.kind {
            RecordKind::Snapshot => {
                let snapshot = frame::parse_snapshot(record.data.clone());
                let snapshot =
                    snapshot.ok_or_else(|| record.corrupt("unreadable snapshot record"))?;
                snapshots.push(snapshot);
            }
            RecordKind::State => {
                let state = frame::parse_state(record.data.clone());
                let state = state.ok_or_else(|| record.corrupt("unreadable state"))?;
                commit = Some(state.commit);
            }
            _ => {}
        }
        Ok(())
    })?;
    Ok((snapshots, commit))
}
