//! Executes disk operations on real files for one thread. Large ones are split into chunks, so that
//! other threads do not wait long for the disk or a core.

use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use norn_files::entries;
use norn_files::lock::DirectoryLock;
use norn_storage::{DiskBatch, DiskError, DiskOp, DiskQueue, FileName};
use rustix::io::retry_on_intr;

use super::direct::{self, DirectAppender};
use super::{SharedDisk, cpu_yield, lock_error, to_disk_error};

/// Least chunk size of large writes outside the WAL. A write allocates memory page by page, and a
/// non-preemptive kernel keeps the core until the system call returns, which would also delay the
/// WAL thread.
const CHUNK_BYTES: usize = 64 << 10;
/// Larger chunks cost less CPU time per byte, up to about this size. They are as large as the last
/// WAL write, so that a WAL write waits for no more bytes than it has itself.
const CHUNK_BYTES_MAX: usize = 512 << 10;
/// Size of a page of the kernel's cache, on most machines.
const PAGE_BYTES: usize = 4 << 10;
/// Bytes of consecutive bulk writes that are combined. A full disk makes the node repeat them all.
const BULK_RUN_BYTES: usize = 4 << 20;
/// Unsynced chunks after which a file is synced automatically. Otherwise the kernel writes back a
/// lot at once and WAL syncs wait for it: a spare WAL segment is 64 MB of zeros. Temporary files
/// are exempt, because most are removed before any writeback.
const AUTO_SYNC_CHUNKS: u64 = 16;
/// Size from which a bulk write starts writeback at once instead of at its sync. A megabyte written
/// back in one go delays a WAL sync for its whole duration. With 60 MB/s of bulk writes, the p99 of
/// a WAL sync was 1.7 ms without this and 0.3 ms with it.
const WRITEBACK_BYTES: usize = 32 << 10;
/// Bytes of a removed file that are freed at once.
const FREE_BYTES: u64 = 1 << 20;
/// Number of buffers in one vectored write. The kernel takes at most 1024.
const IO_SLICES_MAX: usize = 512;

static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

/// Executes disk operations for one thread, and keeps its write handles.
#[derive(Debug)]
pub(super) struct FileWriter {
    root: Arc<SharedDisk>,
    files: HashMap<FileName, OpenFile>,
    /// The value of [`SharedDisk::namespace_version`] for which the handles are valid.
    namespace_version: u64,
    /// The queue of the current batch. `None` for single operations.
    queue: Option<DiskQueue>,
    lock: Arc<DirectoryLock>,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    /// Bytes written since the file was opened or last synced.
    unsynced: u64,
    /// It is opened for the first append to a WAL segment. The inner `None` means that the segment
    /// is written through the page cache.
    appender: Option<Option<DirectAppender>>,
    /// How long the last direct write has waited for the disk, unless it was synced since.
    direct_wait: Duration,
}

impl From<File> for OpenFile {
    fn from(file: File) -> OpenFile {
        OpenFile { file, unsynced: 0, appender: None, direct_wait: Duration::ZERO }
    }
}

impl FileWriter {
    pub(super) fn new(root: Arc<SharedDisk>, lock: Arc<DirectoryLock>) -> FileWriter {
        FileWriter { root, files: HashMap::new(), namespace_version: 0, queue: None, lock }
    }

    /// Closes all handles. They are opened again when needed.
    pub(super) fn close_all(&mut self) {
        if !self.files.is_empty() {
            self.files.clear();
        }
    }

    /// Runs a batch. Returns how many operations succeeded, and the error of the next one.
    pub(super) fn run_batch(&mut self, batch: &DiskBatch) -> (usize, Result<(), DiskError>) {
        if self.root.latched.load(Ordering::Acquire) {
            return (0, Err(DiskError::Latched));
        }

        let bytes_max = match batch.queue {
            DiskQueue::Log => usize::MAX,
            DiskQueue::Bulk => BULK_RUN_BYTES,
        };
        self.queue = Some(batch.queue);

        let mut ops = &batch.ops[..];
        while let Some(op) = ops.first() {
            cpu_yield::if_due();
            let run = count_contiguous_writes(ops, bytes_max);
            let result = if run > 1 { self.write_all(&ops[..run]) } else { self.run(op) };

            if let Err(error) = result {
                if !matches!(error, DiskError::NoSpace { .. }) {
                    self.root.latched.store(true, Ordering::Release);
                }
                return (batch.ops.len() - ops.len(), Err(error));
            }
            ops = &ops[run.max(1)..];
        }
        (batch.ops.len(), Ok(()))
    }

    /// Runs contiguous writes.
    fn write_all(&mut self, ops: &[DiskOp]) -> Result<(), DiskError> {
        let Some(DiskOp::Write { file, offset, .. }) = ops.first() else { return Ok(()) };
        self.drop_stale_handles();

        let started = Instant::now();
        let bytes = ops.iter().map(DiskOp::data_len).sum();
        if self.queue == Some(DiskQueue::Log) {
            self.root.wal_write_bytes.store(bytes, Ordering::Relaxed);
        }

        let data = ops.iter().filter_map(|op| match op {
            DiskOp::Write { data, .. } => Some(&data[..]),
            _ => None,
        });
        let result = match self.direct_appender(file, offset + bytes as u64)? {
            Some(appender) => {
                let appended = appender.append(*offset, bytes, data);
                self.open(file)?.direct_wait = started.elapsed();
                appended.map_err(|error| to_disk_error(file, "write", &error))
            }
            None => self.write_chunks(file, *offset, bytes, data),
        };
        self.root.metrics.record_write(started.elapsed(), bytes, file.as_str());
        result?;
        self.sync_if_due(file, bytes as u64)
    }

    /// The appender for a write that ends at `end`, if that write should bypass the page cache.
    /// Without fsyncs, nothing else would wait for the disk.
    fn direct_appender(
        &mut self,
        file: &FileName,
        end: u64,
    ) -> Result<Option<&mut DirectAppender>, DiskError> {
        let is_append = self.queue == Some(DiskQueue::Log) && file.as_str().ends_with(".wal");
        if !is_append || self.root.no_sync {
            return Ok(None);
        }

        let root = Arc::clone(&self.root);
        let appender = &mut self.open(file)?.appender;
        let appender = appender.get_or_insert_with(|| DirectAppender::open(&root.paths.path(file)));

        // The rest of a segment that has to grow goes through the page cache.
        appender.take_if(|appender| !appender.fits(end));
        Ok(appender.as_mut())
    }

    /// The size of the chunks into which writes are split. `None` for the WAL, which is written in
    /// one system call, so that no sector is ever half written.
    fn chunk_bytes(&self) -> Option<u64> {
        if self.queue == Some(DiskQueue::Log) {
            return None;
        }

        let wal_bytes = self.root.wal_write_bytes.load(Ordering::Relaxed);
        Some(1 << wal_bytes.clamp(CHUNK_BYTES, CHUNK_BYTES_MAX).ilog2())
    }

    /// Writes zeros. Only the WAL has them, so whole blocks bypass the page cache if they can.
    fn zero(&mut self, file: &FileName, offset: u64, len: u64) -> Result<(), DiskError> {
        let end = offset + len;
        let blocks = direct::zero_blocks(&self.root.paths.path(file), offset..end);
        let blocks = blocks.map_err(|error| to_disk_error(file, "zero", &error))?;
        let Some(blocks) = blocks else { return self.zero_cached(file, offset..end) };

        self.zero_cached(file, offset..blocks.start)?;
        self.zero_cached(file, blocks.end..end)?;
        self.sync_if_due(file, blocks.end - blocks.start)
    }

    /// Writes zeros, in pieces that are no larger than the last WAL write.
    ///
    /// The kernel caches each piece as one large page. A later write to a part of such a page makes
    /// all of it dirty, so a small WAL write into large pages would count many times its size.
    fn zero_cached(&mut self, file: &FileName, range: Range<u64>) -> Result<(), DiskError> {
        let Range { start: mut at, end } = range;

        while at < end {
            let wal_bytes = self.root.wal_write_bytes.load(Ordering::Relaxed);
            let piece_bytes = 1 << wal_bytes.clamp(PAGE_BYTES, CHUNK_BYTES_MAX).ilog2();
            let run_end = (at + 1).next_multiple_of(piece_bytes.max(CHUNK_BYTES as u64)).min(end);

            self.zero_run(file, at..run_end, piece_bytes)?;
            self.sync_if_due(file, run_end - at)?;
            at = run_end;
        }
        Ok(())
    }

    /// Writes zeros with one system call per piece, and then starts their writeback.
    fn zero_run(
        &mut self,
        file: &FileName,
        run: Range<u64>,
        piece_bytes: u64,
    ) -> Result<(), DiskError> {
        let needs_writeback = self.queue == Some(DiskQueue::Bulk) && !file.is_temporary();
        let handle = self.handle(file)?;
        cpu_yield::if_due();

        let mut at = run.start;
        while at < run.end {
            let bytes = ((at + 1).next_multiple_of(piece_bytes).min(run.end) - at) as usize;
            let zeros = (0..bytes).step_by(CHUNK_BYTES);
            let mut slices: Vec<_> =
                zeros.map(|done| IoSlice::new(&ZEROS[..CHUNK_BYTES.min(bytes - done)])).collect();

            write_slices(handle, &mut slices, at)
                .map_err(|error| to_disk_error(file, "zero", &error))?;
            at += bytes as u64;
        }

        if needs_writeback {
            start_writeback(handle, run.start, (run.end - run.start) as usize);
        }
        Ok(())
    }

    /// Writes `data`, which has `bytes` bytes, with one system call per chunk. Chunks are aligned,
    /// so that the kernel can use large pages, and writes none of them back twice.
    fn write_chunks<'a>(
        &mut self,
        file: &FileName,
        mut offset: u64,
        bytes: usize,
        data: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), DiskError> {
        let is_bulk = self.queue == Some(DiskQueue::Bulk);
        // Temporary files are exempt, as for `AUTO_SYNC_CHUNKS`.
        let needs_writeback = is_bulk && bytes >= WRITEBACK_BYTES && !file.is_temporary();
        let chunk_bytes = self.chunk_bytes();
        let end = offset + bytes as u64;
        let handle = self.handle(file)?;

        // `slices` collects the bytes `offset..at`, which are written when they reach the end of a
        // chunk.
        let mut slices = Vec::new();
        let mut at = offset;
        for mut rest in data {
            while !rest.is_empty() {
                let limit = chunk_bytes.map_or(end, |len| (at + 1).next_multiple_of(len).min(end));
                let (slice, later) = rest.split_at(rest.len().min((limit - at) as usize));
                rest = later;
                slices.push(IoSlice::new(slice));
                at += slice.len() as u64;

                if at == limit {
                    cpu_yield::if_due();
                    write_slices(handle, &mut slices, offset)
                        .map_err(|error| to_disk_error(file, "write", &error))?;
                    if needs_writeback {
                        start_writeback(handle, offset, (at - offset) as usize);
                    }
                    slices.clear();
                    offset = at;
                }
            }
        }
        Ok(())
    }

    /// Counts written bytes, and syncs the file when there are enough of them. The WAL is exempt,
    /// because it issues its own syncs.
    fn sync_if_due(&mut self, file: &FileName, bytes: u64) -> Result<(), DiskError> {
        if self.root.no_sync || file.is_temporary() {
            return Ok(());
        }
        let Some(chunk_bytes) = self.chunk_bytes() else { return Ok(()) };

        let open = self.open(file)?;
        open.unsynced += bytes;
        if open.unsynced < AUTO_SYNC_CHUNKS * chunk_bytes {
            return Ok(());
        }
        open.unsynced = 0;
        open.file.sync_data().map_err(|error| sync_failed(file, &error))
    }

    /// Drops all handles if another thread has renamed or removed files since, because they may be
    /// stale.
    fn drop_stale_handles(&mut self) {
        let version = self.root.namespace_version.load(Ordering::Acquire);
        if version != self.namespace_version {
            self.files.clear();
            self.namespace_version = version;
        }
    }

    pub(super) fn run(&mut self, op: &DiskOp) -> Result<(), DiskError> {
        self.drop_stale_handles();

        // An appender relies on the file's length and its last block.
        if !matches!(op, DiskOp::Write { .. } | DiskOp::Sync { .. })
            && let Some(open) = op.file().and_then(|file| self.files.get_mut(file))
        {
            open.appender = None;
        }

        let result = self.run_one(op);
        if matches!(op, DiskOp::Create { .. } | DiskOp::Rename { .. } | DiskOp::Remove { .. }) {
            // This thread's change keeps its own handles valid, unless another thread made a change
            // in between.
            let before = self.root.namespace_version.fetch_add(1, Ordering::AcqRel);
            if before == self.namespace_version {
                self.namespace_version = before + 1;
            }
        }
        result
    }

    fn run_one(&mut self, op: &DiskOp) -> Result<(), DiskError> {
        match op {
            DiskOp::MakeDir { dir } => entries::create_dir(&self.root.paths.path(dir))
                .map_err(|error| to_disk_error(dir, "create", &error)),
            DiskOp::Create { file } => {
                self.root.close_reader(file);
                let handle = entries::create_file(&self.root.paths.path(file))
                    .map_err(|error| to_disk_error(file, "create", &error))?;
                self.files.insert(file.clone(), handle.into());
                Ok(())
            }
            DiskOp::Write { .. } => self.write_all(std::slice::from_ref(op)),
            DiskOp::Zero { file, offset, len } => self.zero(file, *offset, *len),
            DiskOp::SetLen { file, len } => {
                self.handle(file)?.set_len(*len).map_err(|error| to_disk_error(file, "cut", &error))
            }
            // The spare WAL segment must really take its space, because the node survives a full
            // disk by releasing it. Without `fallocate` it is therefore zeroed.
            DiskOp::Reserve { file, len } if self.queue == Some(DiskQueue::Bulk) => {
                let failed = |error| to_disk_error(file, "reserve", &error);
                let handle = self.handle(file)?;
                if entries::try_reserve(handle, *len).map_err(failed)? {
                    return Ok(());
                }
                let offset = handle.metadata().map_err(failed)?.len();
                self.zero(file, offset, len.saturating_sub(offset))
            }
            DiskOp::Reserve { file, len } => entries::reserve(self.handle(file)?, *len)
                .map_err(|error| to_disk_error(file, "reserve", &error)),
            DiskOp::Sync { file } => {
                if self.root.no_sync {
                    return Ok(());
                }

                let started = Instant::now();
                let open = self.open(file)?;
                open.unsynced = 0;
                let result = open.file.sync_data();

                // etcd's fsync includes the writing of its pages, and alerts on slow disks rely on
                // that.
                let took = std::mem::take(&mut open.direct_wait) + started.elapsed();
                self.root.metrics.record_sync(took, file.as_str());
                result.map_err(|error| sync_failed(file, &error))
            }
            DiskOp::Rename { from, to } => self.rename(from, to),
            DiskOp::Remove { file } => {
                self.files.remove(file);
                self.root.close_reader(file);

                let path = self.root.paths.path(file);
                let removed =
                    if path.is_dir() { std::fs::remove_dir(path) } else { remove_file(&path) };
                match removed {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        Err(to_disk_error(file, "remove", &error))
                    }
                    _ => Ok(()),
                }
            }
            DiskOp::SyncDir { dir } => {
                if self.root.no_sync {
                    return Ok(());
                }
                entries::sync_dir(&self.root.paths.path(dir)).map_err(|error| match error.kind() {
                    io::ErrorKind::NotFound => DiskError::NotFound { file: dir.clone() },
                    _ => sync_failed(dir, &error),
                })
            }
            DiskOp::Close { file } => {
                self.files.remove(file);
                Ok(())
            }
        }
    }

    fn rename(&mut self, from: &FileName, to: &FileName) -> Result<(), DiskError> {
        let source = self.root.paths.path(from);
        let target = self.root.paths.path(to);

        // An SMB share renames no directory in which a file is open.
        let inside = format!("{from}/");
        self.root.close_readers_under(&inside);
        self.files.retain(|name, _| !name.as_str().starts_with(&inside));

        match entries::rename(&source, &target) {
            // The file was renamed before, by a batch that is submitted again.
            Err(error) if error.kind() == io::ErrorKind::NotFound && target.exists() => {}
            result => result.map_err(|error| to_disk_error(from, "rename", &error))?,
        }

        self.move_handles(from, to);
        self.lock.refresh_after_rename(&source).map_err(lock_error)
    }

    /// Moves the write handle of a renamed file, and closes the readers of both names.
    fn move_handles(&mut self, from: &FileName, to: &FileName) {
        self.root.close_reader(from);
        self.root.close_reader(to);
        self.files.remove(to);
        if let Some(handle) = self.files.remove(from) {
            self.files.insert(to.clone(), handle);
        }
        // A reader may have opened a file in the directory again before it was renamed.
        self.root.close_readers_under(&format!("{from}/"));
    }

    fn handle(&mut self, name: &FileName) -> Result<&File, DiskError> {
        self.open(name).map(|open| &open.file)
    }

    fn open(&mut self, name: &FileName) -> Result<&mut OpenFile, DiskError> {
        if !self.files.contains_key(name) {
            let path = self.root.paths.path(name);
            let file = match OpenOptions::new().write(true).open(&path) {
                // The WAL must stay writable until the member has rewritten it from memory.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    self.lock.segment_at(&path).ok_or(error)
                }
                opened => opened,
            };
            let file = file.map_err(|error| to_disk_error(name, "open", &error))?;
            self.files.insert(name.clone(), file.into());
        }
        Ok(self.files.get_mut(name).expect("inserted above"))
    }
}

fn write_slices(file: &File, mut slices: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
    while slices.len() > 1 {
        let written = retry_on_intr(|| rustix::io::pwritev(file, slices, offset))?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        IoSlice::advance_slices(&mut slices, written);
        offset += written as u64;
    }
    slices.first().map_or(Ok(()), |last| file.write_all_at(last, offset))
}

/// Starts writeback of a range without waiting for it.
///
/// `DONTNEED` triggers writeback and evicts only clean pages, so the data just written stays
/// cached.
pub(crate) fn start_writeback(file: &File, at: u64, bytes: usize) {
    // The call is only advice. If the system ignores it, the next sync writes everything.
    // `sync_file_range` would be more explicit, but needs `unsafe` code.
    crate::platform::os::advise_not_needed(file, at, bytes);
}

/// The error of a failed sync. This includes a full disk: the data of this sync may be lost,
/// and a later sync would not report that. So waiting for space does not help.
fn sync_failed(file: &FileName, error: &io::Error) -> DiskError {
    DiskError::Io { file: file.clone(), action: "sync", reason: error.to_string() }
}

/// Number of leading writes that are contiguous in the same file.
fn count_contiguous_writes(ops: &[DiskOp], bytes_max: usize) -> usize {
    let mut end = None;
    let mut bytes = 0;
    let mut count = 0;

    for op in ops.iter().take(IO_SLICES_MAX) {
        let DiskOp::Write { file, offset, data } = op else { break };
        bytes += data.len();
        if bytes > bytes_max || end.is_some_and(|end| end != (file, *offset)) {
            break;
        }

        end = Some((file, offset + data.len() as u64));
        count += 1;
    }

    count
}

/// Unlinks the file, then frees its space. After a crash in between, the file has no name, so the
/// file system frees it.
fn remove_file(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path);
    std::fs::remove_file(path)?;
    if let Ok(file) = file {
        free_unlinked(&file);
    }
    Ok(())
}

/// Frees the space of an unlinked file incrementally. A file system that frees 64 MB at once delays
/// WAL syncs for that long. The rest of the space is freed when the file is closed.
pub(super) fn free_unlinked(file: &File) {
    let Ok(metadata) = file.metadata() else { return };
    // A file with another name (a hard link) may be a backup.
    if metadata.nlink() > 0 {
        return;
    }

    let mut len = metadata.len();
    while len > FREE_BYTES {
        cpu_yield::if_due();
        len -= FREE_BYTES;
        if file.set_len(len).is_err() {
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use norn_storage::{BatchId, Disk, DiskRead};

    use super::super::tests::{name, open, wait};
    use super::*;

    #[test]
    fn contiguous_writes_are_coalesced() {
        let write = |file: &str, offset, data: &'static [u8]| DiskOp::Write {
            file: name(file),
            offset,
            data: Bytes::from_static(data),
        };
        let ops = [write("a", 0, b"one"), write("a", 3, b"two"), write("a", 7, b"x")];
        assert_eq!(count_contiguous_writes(&ops, usize::MAX), 2, "a gap");
        assert_eq!(count_contiguous_writes(&ops, 6), 2, "as many bytes as requested");
        assert_eq!(count_contiguous_writes(&ops, 5), 1, "as many bytes as requested");
        assert_eq!(
            count_contiguous_writes(&[write("a", 0, b"one"), write("b", 3, b"two")], usize::MAX),
            1,
            "another file"
        );
        assert_eq!(count_contiguous_writes(&[DiskOp::Sync { file: name("a") }], usize::MAX), 0);

        let dir = tempfile::tempdir().unwrap();
        let mut disk = open(dir.path());
        disk.execute(&DiskOp::Create { file: name("a") }).unwrap();
        let ops = (0..600).map(|n| write("a", 3 * n, if n % 2 == 0 { b"one" } else { b"two" }));
        let batch = DiskBatch { id: BatchId(1), queue: DiskQueue::Bulk, ops: ops.collect() };
        assert_eq!(disk.writer.run_batch(&batch), (600, Ok(())));
        assert_eq!(
            &disk.read_at(&name("a"), 0, 2000).unwrap()[..],
            "onetwo".repeat(300).as_bytes()
        );
    }

    /// Large writes are split into chunks, but the file has all of the data.
    #[test]
    fn chunked_writes_and_zeroing_are_complete() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = open(dir.path());
        let file = name("a");
        let len = 3 * CHUNK_BYTES + 17;
        // No two chunks have the same content.
        let mut content: Vec<u8> = (0..len as u32).flat_map(u32::to_le_bytes).take(len).collect();
        let (first, rest) = content.split_at(10);
        let zeroed = 1_000;
        let zeros = 2 * CHUNK_BYTES + 5;
        let write = |offset: u64, data: &[u8]| DiskOp::Write {
            file: file.clone(),
            offset,
            data: Bytes::copy_from_slice(data),
        };

        let ops = vec![
            DiskOp::Create { file: file.clone() },
            write(0, first),
            write(10, rest),
            DiskOp::Zero { file: file.clone(), offset: zeroed as u64, len: zeros as u64 },
        ];

        disk.submit(DiskBatch { id: BatchId(1), queue: DiskQueue::Bulk, ops });
        assert_eq!(wait(&disk).result, Ok(()));
        content[zeroed..zeroed + zeros].fill(0);
        assert!(disk.read_at(&file, 0, 2 * len).unwrap() == content);
    }

    /// A snapshot replaces files that another thread has open.
    #[test]
    fn a_replaced_file_is_written_under_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = open(dir.path());
        let file = name("member/a");
        let write = |text: &'static [u8], offset| DiskOp::Write {
            file: file.clone(),
            offset,
            data: Bytes::from_static(text),
        };

        let create = DiskOp::Create { file: file.clone() };
        let ops = vec![create.clone(), write(b"old", 0)];
        disk.submit(DiskBatch { id: BatchId(1), queue: DiskQueue::Bulk, ops });
        assert_eq!(wait(&disk).result, Ok(()));

        disk.execute(&DiskOp::Remove { file: file.clone() }).unwrap();
        disk.execute(&create).unwrap();
        disk.execute(&write(b"new", 0)).unwrap();

        let ops = vec![write(b"er", 3)];
        disk.submit(DiskBatch { id: BatchId(2), queue: DiskQueue::Bulk, ops });
        assert_eq!(wait(&disk).result, Ok(()));
        assert_eq!(disk.read_at(&file, 0, 100).unwrap(), &b"newer"[..]);
    }

    /// On an SMB share, such a file would prevent the atomic rename.
    #[test]
    #[cfg(target_os = "linux")]
    fn no_thread_keeps_a_file_open_in_a_renamed_directory() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = open(dir.path());
        let from = name("member/rev");
        let to = name("member/rev.old");
        disk.execute(&DiskOp::MakeDir { dir: from.clone() }).unwrap();
        disk.execute(&DiskOp::Create { file: name("member/rev/a") }).unwrap();
        let ops = vec![DiskOp::Create { file: name("member/rev/b") }];
        disk.submit(DiskBatch { id: BatchId(1), queue: DiskQueue::Bulk, ops });
        assert_eq!(wait(&disk).result, Ok(()));
        disk.read_at(&name("member/rev/a"), 0, 1).unwrap();

        disk.execute(&DiskOp::Rename { from, to }).unwrap();

        let renamed = dir.path().canonicalize().unwrap().join("member/rev.old");
        let descriptors = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
        let mut open = descriptors.filter_map(|entry| entry.path().read_link().ok());
        assert_eq!(open.find(|path| path.starts_with(&renamed)), None);
    }

    #[test]
    fn removal_keeps_a_hard_linked_file_intact() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = open(dir.path());
        let file = name("member/a");
        let data = Bytes::from(vec![7; 3 * FREE_BYTES as usize]);
        disk.execute(&DiskOp::Create { file: file.clone() }).unwrap();
        disk.execute(&DiskOp::Write { file: file.clone(), offset: 0, data: data.clone() }).unwrap();

        let backup = dir.path().join("backup");
        std::fs::hard_link(dir.path().join("member/a"), &backup).unwrap();

        disk.execute(&DiskOp::Remove { file: file.clone() }).unwrap();
        assert_eq!(DiskRead::len(&disk, &file), Ok(None));
        assert!(std::fs::read(backup).unwrap() == data);
    }
}
