//! Writes to the WAL's files that bypass the page cache.
//!
//! The WAL is rarely read, so caching it only costs a new page for every block, and the work of
//! writing that page back. A direct write still needs its fsync, which flushes the disk's cache.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::cpu_yield;
use crate::platform::os;

/// The unit of direct writes, in the file and in memory. A smaller one would make most disks and
/// file systems read the rest of their block first.
const BLOCK_BYTES: usize = 4 << 10;
/// Bytes of one system call that appends. The buffer grows to that only if appends are so large.
const APPEND_BYTES_MAX: usize = 2 << 20;
/// Bytes of one system call that writes zeros. An fsync of the WAL may have to wait for them.
const ZERO_BYTES_MAX: usize = 256 << 10;

/// Memory that begins at a multiple of [`BLOCK_BYTES`], and is zero at first.
struct AlignedBuffer {
    memory: Vec<u8>,
    aligned: Range<usize>,
}

impl AlignedBuffer {
    fn new(len: usize) -> AlignedBuffer {
        let memory = vec![0; len + BLOCK_BYTES];
        let address = memory.as_ptr().addr();
        let start = address.next_multiple_of(BLOCK_BYTES) - address;

        AlignedBuffer { memory, aligned: start..start + len }
    }

    fn bytes(&mut self) -> &mut [u8] {
        &mut self.memory[self.aligned.clone()]
    }
}

/// Appends records to a WAL segment, which has only zeros after its last record.
///
/// ```text
///   |.. block ..|.. block ..|.. block ..|
///   | earlier records | new records |000|
///               `----- one write -------'
/// ```
pub(super) struct DirectAppender {
    file: File,
    file_len: u64,
    /// The end of the last append. `buffer` begins with the bytes of that block up to there.
    end: Option<u64>,
    buffer: AlignedBuffer,
}

impl std::fmt::Debug for DirectAppender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DirectAppender").field("end", &self.end).finish_non_exhaustive()
    }
}

impl DirectAppender {
    /// `None` unless the file system says that it supports such writes. The appender must be
    /// dropped when the file is changed in another way.
    pub(super) fn open(path: &Path) -> Option<DirectAppender> {
        let file = os::open_for_direct_writes(path, BLOCK_BYTES)?;
        let file_len = file.metadata().ok()?.len();
        let buffer = AlignedBuffer::new(BLOCK_BYTES);

        Some(DirectAppender { file, file_len, end: None, buffer })
    }

    /// Whether the file has the whole block in which an append would end. The zeros that complete
    /// that block must not change the file's length.
    pub(super) fn fits(&self, end: u64) -> bool {
        end.next_multiple_of(BLOCK_BYTES as u64) <= self.file_len
    }

    /// Writes `parts`, which have `len` bytes together.
    pub(super) fn append<'a>(
        &mut self,
        offset: u64,
        len: usize,
        parts: impl Iterator<Item = &'a [u8]>,
    ) -> io::Result<()> {
        self.reserve(BLOCK_BYTES + len);

        let buffer = self.buffer.bytes();
        let mut filled = offset as usize % BLOCK_BYTES;
        let mut block_offset = offset - filled as u64;

        // After an error, the buffer has no known content.
        let has_first_block = self.end.take() == Some(offset);
        if !has_first_block && filled > 0 {
            self.file.read_exact_at(&mut buffer[..BLOCK_BYTES], block_offset)?;
        }

        for mut rest in parts {
            while !rest.is_empty() {
                if filled == buffer.len() {
                    self.file.write_all_at(buffer, block_offset)?;
                    block_offset += filled as u64;
                    filled = 0;
                }

                let (now, later) = rest.split_at(rest.len().min(buffer.len() - filled));
                buffer[filled..][..now.len()].copy_from_slice(now);
                filled += now.len();
                rest = later;
            }
        }

        let padded = filled.next_multiple_of(BLOCK_BYTES);
        buffer[filled..padded].fill(0);
        self.file.write_all_at(&buffer[..padded], block_offset)?;

        buffer.copy_within(filled - filled % BLOCK_BYTES..filled, 0);
        self.end = Some(block_offset + filled as u64);
        Ok(())
    }

    /// Grows the buffer towards `len` bytes, and keeps its first block.
    fn reserve(&mut self, len: usize) {
        let len = len.next_power_of_two().min(APPEND_BYTES_MAX);
        if len <= self.buffer.bytes().len() {
            return;
        }

        let mut larger = AlignedBuffer::new(len);
        larger.bytes()[..BLOCK_BYTES].copy_from_slice(&self.buffer.bytes()[..BLOCK_BYTES]);
        self.buffer = larger;
    }
}

/// Writes zeros over the whole blocks within `range`, and returns those. `None` unless there are
/// any, and the file system says that it supports such writes.
pub(super) fn zero_blocks(path: &Path, range: Range<u64>) -> io::Result<Option<Range<u64>>> {
    let start = range.start.next_multiple_of(BLOCK_BYTES as u64);
    let end = range.end - range.end % BLOCK_BYTES as u64;
    if start >= end {
        return Ok(None);
    }
    let Some(file) = os::open_for_direct_writes(path, BLOCK_BYTES) else { return Ok(None) };

    let mut zeros = AlignedBuffer::new(ZERO_BYTES_MAX);
    for offset in (start..end).step_by(ZERO_BYTES_MAX) {
        cpu_yield::if_due();
        let len = (end - offset).min(ZERO_BYTES_MAX as u64) as usize;
        file.write_all_at(&zeros.bytes()[..len], offset)?;
    }

    Ok(Some(start..end))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use norn_storage::{BatchId, Disk, DiskBatch, DiskOp, DiskQueue, DiskRead};
    use proptest::prelude::*;

    use super::super::tests::{name, open, wait};
    use super::*;

    #[derive(Clone, Debug)]
    enum Change {
        /// One batch of records with these lengths.
        Append(Vec<usize>),
        /// What the node does after a full disk, and when it seals a segment.
        Truncate,
        /// Zeros after the last record, as at a start.
        Zero(usize),
    }

    fn change() -> impl Strategy<Value = Change> {
        let record_len = prop_oneof![
            20 => 1..600usize,
            5 => BLOCK_BYTES - 8..BLOCK_BYTES + 8,
            1 => APPEND_BYTES_MAX - BLOCK_BYTES..APPEND_BYTES_MAX + BLOCK_BYTES,
        ];

        prop_oneof![
            8 => prop::collection::vec(record_len, 1..4).prop_map(Change::Append),
            1 => Just(Change::Truncate),
            1 => (1..3 * BLOCK_BYTES).prop_map(Change::Zero),
            2 => (1..3 * APPEND_BYTES_MAX).prop_map(Change::Zero),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// The reads between the changes leave blocks in the page cache, which must not go stale.
        #[test]
        fn segment_has_exactly_the_bytes_that_were_written(
            changes in prop::collection::vec(change(), 1..30),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let mut disk = open(dir.path());
            let file = name("member/wal/0000000000000000-0000000000000000.wal");
            disk.execute(&DiskOp::MakeDir { dir: file.parent() }).unwrap();
            disk.execute(&DiskOp::Create { file: file.clone() }).unwrap();

            let mut expected = Vec::new();
            let mut end = 0;
            let mut byte = 0u8;
            for change in changes {
                let mut ops = Vec::new();
                match change {
                    Change::Append(lengths) => {
                        for len in lengths {
                            byte = byte % 255 + 1;
                            let data = Bytes::from(vec![byte; len]);
                            expected.resize(expected.len().max(end + len), 0);
                            expected[end..end + len].copy_from_slice(&data);

                            ops.push(DiskOp::Write { file: file.clone(), offset: end as u64, data });
                            end += len;
                        }
                    }
                    Change::Truncate => {
                        expected.truncate(end);
                        ops.push(DiskOp::SetLen { file: file.clone(), len: end as u64 });
                    }
                    Change::Zero(len) => {
                        expected.resize(expected.len().max(end + len), 0);
                        let offset = end as u64;
                        ops.push(DiskOp::Zero { file: file.clone(), offset, len: len as u64 });
                    }
                }

                disk.submit(DiskBatch { id: BatchId(1), queue: DiskQueue::Log, ops });
                prop_assert_eq!(wait(&disk).result, Ok(()));
                prop_assert!(disk.read_at(&file, 0, expected.len() + 1).unwrap() == expected);
            }
        }
    }

    /// Without this, the other tests could pass by way of the page cache.
    #[test]
    #[cfg(target_os = "linux")]
    fn appender_opens_wherever_the_kernel_reports_usual_alignments() {
        use rustix::fs::{AtFlags, StatxFlags, statx};

        let file = tempfile::NamedTempFile::new().unwrap();
        let status = statx(file.as_file(), "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).unwrap();
        let is_supported =
            matches!(status.stx_dio_offset_align, 512 | 4096) && status.stx_blksize <= 4096;

        assert_eq!(DirectAppender::open(file.path()).is_some(), is_supported);
    }

    #[test]
    fn zeroing_a_spare_keeps_the_bytes_around_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = open(dir.path());
        let file = name("member/wal/0.tmp");
        let mut expected = vec![7; 2 * ZERO_BYTES_MAX];
        let zeroed = 100..ZERO_BYTES_MAX + 2 * BLOCK_BYTES + 100;

        for op in [
            DiskOp::MakeDir { dir: file.parent() },
            DiskOp::Create { file: file.clone() },
            DiskOp::Write { file: file.clone(), offset: 0, data: expected.clone().into() },
            DiskOp::Zero { file: file.clone(), offset: 100, len: zeroed.len() as u64 },
        ] {
            disk.execute(&op).unwrap();
        }

        expected[zeroed].fill(0);
        assert!(disk.read_at(&file, 0, expected.len() + 1).unwrap() == expected);
    }
}
