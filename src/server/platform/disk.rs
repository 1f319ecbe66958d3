//! The `Disk` implementation on real files: one worker thread per queue, so that a sync never
//! blocks the node thread.
//!
//! Names are relative to the data directory, except for WAL files with `--wal-dir`. A failed write
//! or sync latches: every later operation fails too, because the failed one left an unknown state.
//! A full disk does not latch.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;

use bytes::Bytes;
pub use norn_files::lock;
use norn_files::lock::{DirectoryLock, LockError};
use norn_files::{DataDirPaths, entries, to_disk_error};
use norn_storage::{Completion, Disk, DiskBatch, DiskError, DiskOp, DiskQueue, DiskRead, FileName};

pub use self::metrics::DiskMetrics;
use self::open_readers::OpenReaders;
use self::prefetch::Prefetcher;
use self::writer::FileWriter;
use crate::platform::open_files::FdBudget;
use crate::platform::supervisor::supervise_thread;

pub(crate) mod cpu_yield;
mod direct;
mod metrics;
mod open_readers;
mod prefetch;
#[allow(dead_code, reason = "the simulated runtime has its own")]
pub(crate) mod received_snapshot;
pub(crate) mod repair_metrics;
#[allow(dead_code, reason = "the simulated runtime has its own")]
pub(crate) mod scrub;
mod writer;

/// Reads up to this size allocate their buffer without checking the file length first. Most reads
/// are one cache block.
const UNCHECKED_READ_BYTES: usize = 64 << 10;

/// State that all handles share.
#[derive(Debug)]
struct SharedDisk {
    paths: DataDirPaths,
    no_sync: bool,
    readers: Mutex<OpenReaders>,
    latched: AtomicBool,
    /// Incremented when a file is created, renamed or removed. An older write handle may point to
    /// an unlinked file, so a thread drops its handles when this changes.
    namespace_version: AtomicU64,
    /// Length of the last WAL write.
    wal_write_bytes: AtomicUsize,
    metrics: Arc<DiskMetrics>,
    prefetcher: Arc<Prefetcher>,
    /// Whether `try_read_at` blocks like `read_at`.
    is_prefetch_disabled: AtomicBool,
}

/// Read access to the files. It can be cloned.
#[derive(Clone, Debug)]
pub struct FileReader {
    root: Arc<SharedDisk>,
}

/// The disk with its single writer.
#[derive(Debug)]
pub struct FileDisk {
    root: Arc<SharedDisk>,
    writer: FileWriter,
    /// The writers of the worker threads, each of which is locked during a batch.
    worker_writers: Vec<Arc<Mutex<FileWriter>>>,
    lock: Arc<DirectoryLock>,
    log: Option<mpsc::Sender<DiskBatch>>,
    bulk: Option<mpsc::Sender<DiskBatch>>,
    done: mpsc::Receiver<Completion>,
    workers: Vec<JoinHandle<()>>,
}

impl FileDisk {
    /// Opens the data directory and locks it. `wake` is called after each completion and each
    /// prefetch, from another thread.
    pub fn open(
        dir: &Path,
        wal_dir: Option<&Path>,
        no_sync: bool,
        metrics: Arc<DiskMetrics>,
        wake: impl Fn() + Clone + Send + 'static,
    ) -> Result<FileDisk, DiskError> {
        if let Some(wal_dir) = wal_dir {
            let name = FileName::new(wal_dir.to_string_lossy());
            let made = entries::create_dir_durably(wal_dir);
            made.map_err(|error| to_disk_error(&name, "create", &error))?;
        }

        let paths = DataDirPaths { data_dir: dir.to_owned(), wal_dir: wal_dir.map(Path::to_owned) };
        let lock = DirectoryLock::for_server(paths.clone()).map_err(lock_error)?;
        let lock = Arc::new(lock);

        let root = Arc::new(SharedDisk {
            paths,
            no_sync,
            readers: Mutex::new(OpenReaders::new(FdBudget::current().read_files)),
            latched: AtomicBool::new(false),
            namespace_version: AtomicU64::new(0),
            wal_write_bytes: AtomicUsize::new(0),
            prefetcher: Prefetcher::new(wake.clone()),
            is_prefetch_disabled: AtomicBool::new(false),
            metrics,
        });

        let (completions, done) = mpsc::channel();
        let mut workers = Vec::new();
        let mut worker_writers = Vec::new();
        let mut start = |name: &str, yields_cpu: bool| {
            let (batch_sender, batches) = mpsc::channel::<DiskBatch>();
            let done = completions.clone();
            let wake = wake.clone();
            let writer =
                Arc::new(Mutex::new(FileWriter::new(Arc::clone(&root), Arc::clone(&lock))));
            worker_writers.push(Arc::clone(&writer));

            let work = supervise_thread(move || {
                for batch in batches {
                    // The wait for a batch was a pause, so a new time slice begins.
                    if yields_cpu {
                        cpu_yield::enable();
                    }
                    let mut locked = writer.lock().expect("no other holder of this lock panics");
                    let (ran, result) = locked.run_batch(&batch);
                    drop(locked);

                    if done.send(Completion { id: batch.id, ran, result }).is_err() {
                        return;
                    }
                    wake();
                }
            });
            let worker = std::thread::Builder::new().name(name.to_owned()).spawn(work);
            let worker =
                worker.map_err(|error| to_disk_error(&FileName::new(name), "spawn", &error))?;
            workers.push(worker);
            Ok::<_, DiskError>(batch_sender)
        };

        let log = Some(start("norn-log", false)?);
        let bulk = Some(start("norn-bulk", true)?);
        let writer = FileWriter::new(Arc::clone(&root), Arc::clone(&lock));
        Ok(FileDisk { root, writer, worker_writers, lock, log, bulk, done, workers })
    }

    pub fn reader(&self) -> FileReader {
        FileReader { root: Arc::clone(&self.root) }
    }

    /// Lets the worker threads finish what was submitted, and ends them.
    pub fn close(&mut self) {
        self.log = None;
        self.bulk = None;
        for worker in self.workers.drain(..) {
            // A panic of a worker has been printed already.
            let _ = worker.join();
        }
    }
}

impl Drop for FileDisk {
    fn drop(&mut self) {
        self.close();
    }
}

impl SharedDisk {
    fn close_reader(&self, name: &FileName) {
        if let Ok(mut readers) = self.readers.lock() {
            readers.close(name);
        }
    }

    /// Closes the cached readers whose names start with `prefix`.
    fn close_readers_under(&self, prefix: &str) {
        if let Ok(mut readers) = self.readers.lock() {
            readers.close_under(prefix);
        }
    }

    fn reader(&self, name: &FileName) -> Result<Arc<File>, DiskError> {
        let mut readers = self.readers.lock().map_err(|_| DiskError::Latched)?;

        let file = readers.get_or_open(name, || File::open(self.paths.path(name)));
        file.map_err(|error| to_disk_error(name, "open", &error))
    }
}

/// The error for a data directory that could not be locked.
fn lock_error(error: LockError) -> DiskError {
    match error {
        LockError::Held(path) => DiskError::Locked { file: FileName::new(path.to_string_lossy()) },
        LockError::Io(path, error) => {
            to_disk_error(&FileName::new(path.to_string_lossy()), "lock", &error)
        }
    }
}

/// The result for a path that does not resolve. A dangling symbolic link is not an absent file: its
/// target may be on an unmounted disk.
fn absent<T: Default>(name: &FileName, path: &Path) -> Result<T, DiskError> {
    if !path.is_symlink() {
        return Ok(T::default());
    }
    let reason = "the target of this symbolic link does not exist".to_owned();
    Err(DiskError::Io { file: name.clone(), action: "follow", reason })
}

impl DiskRead for FileReader {
    fn list(&self, dir: &FileName) -> Result<Vec<String>, DiskError> {
        let path = self.root.paths.path(dir);
        let entries = match std::fs::read_dir(&path) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return absent(dir, &path),
            Err(error) => return Err(to_disk_error(dir, "list", &error)),
        };

        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(|error| to_disk_error(dir, "list", &error))?;
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn len(&self, file: &FileName) -> Result<Option<u64>, DiskError> {
        let path = self.root.paths.path(file);
        match std::fs::metadata(&path) {
            Ok(metadata) => Ok(metadata.is_file().then_some(metadata.len())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => absent(file, &path),
            Err(error) => Err(to_disk_error(file, "stat", &error)),
        }
    }

    fn read_at(&self, file: &FileName, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        cpu_yield::if_due();
        let handle = self.root.reader(file)?;

        let mut len = len;
        if len > UNCHECKED_READ_BYTES {
            let end = handle.metadata().map_err(|error| to_disk_error(file, "stat", &error))?.len();
            len = len.min(usize::try_from(end.saturating_sub(offset)).unwrap_or(usize::MAX));
        }

        prefetch::read_blocking(&handle, offset, len)
            .map_err(|error| to_disk_error(file, "read", &error))
    }

    fn try_read_at(
        &self,
        file: &FileName,
        offset: u64,
        len: usize,
    ) -> Result<Option<Bytes>, DiskError> {
        if self.root.is_prefetch_disabled.load(Ordering::Relaxed) {
            return self.read_at(file, offset, len).map(Some);
        }

        cpu_yield::if_due();
        let read = self.root.prefetcher.try_read(&self.root.reader(file)?, offset, len);
        read.map_err(|error| to_disk_error(file, "read", &error))
    }
}

/// Makes all reads of this disk block, so that their results do not depend on the page cache.
#[allow(dead_code, reason = "the simulated runtime has its own")]
pub(crate) fn disable_prefetch(reader: &FileReader) {
    reader.root.is_prefetch_disabled.store(true, Ordering::Relaxed);
}

impl DiskRead for FileDisk {
    fn list(&self, dir: &FileName) -> Result<Vec<String>, DiskError> {
        self.reader().list(dir)
    }

    fn len(&self, file: &FileName) -> Result<Option<u64>, DiskError> {
        self.reader().len(file)
    }

    fn read_at(&self, file: &FileName, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        self.reader().read_at(file, offset, len)
    }
}

impl Disk for FileDisk {
    fn execute(&mut self, op: &DiskOp) -> Result<(), DiskError> {
        cpu_yield::if_due();
        // The workers close their handles before a rename, which makes them stale anyway. On a
        // network share, open handles could prevent the rename.
        if matches!(op, DiskOp::Rename { .. }) {
            for writer in &self.worker_writers {
                if let Ok(mut idle) = writer.try_lock() {
                    idle.close_all();
                }
            }
        }

        self.writer.run(op)
    }

    fn submit(&mut self, batch: DiskBatch) {
        let queue = match batch.queue {
            DiskQueue::Log => &self.log,
            DiskQueue::Bulk => &self.bulk,
        };
        // The queue is gone only after `close`, when nothing is submitted. A worker that panics
        // latches the disk, and that ends the process.
        if let Some(queue) = queue {
            let _ = queue.send(batch);
        }
    }

    fn poll(&mut self) -> Option<Completion> {
        // Handles that were opened while booting are not needed any more.
        self.writer.close_all();
        self.done.try_recv().ok()
    }
}

#[cfg(test)]
mod tests {
    use norn_storage::BatchId;

    use super::*;

    pub(super) fn name(text: &str) -> FileName {
        FileName::new(text)
    }

    pub(super) fn open(dir: &Path) -> FileDisk {
        FileDisk::open(dir, None, false, Arc::default(), || {}).unwrap()
    }

    pub(super) fn wait(disk: &FileDisk) -> Completion {
        disk.done.recv().unwrap()
    }

    #[test]
    fn file_disk_satisfies_the_disk_contract() {
        let mut dirs = Vec::new();
        let mut fresh = || {
            dirs.push(tempfile::tempdir().unwrap());
            open(dirs.last().unwrap().path())
        };
        norn_storage::contract::check_operations(&mut fresh);
        norn_storage::contract::check_batches(fresh, |disk| wait(disk));
    }

    #[test]
    fn batch_operations_run_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = open(dir.path());
        let file = name("member/a");
        let ops = vec![
            DiskOp::Create { file: file.clone() },
            DiskOp::Write { file: file.clone(), offset: 2, data: Bytes::from_static(b"xyz") },
            DiskOp::Sync { file: file.clone() },
            DiskOp::Rename { from: file.clone(), to: name("member/b") },
            DiskOp::Write { file: name("member/b"), offset: 0, data: Bytes::from_static(b"ab") },
            DiskOp::SyncDir { dir: name("member") },
        ];

        disk.submit(DiskBatch { id: BatchId(7), queue: DiskQueue::Bulk, ops });
        assert_eq!(wait(&disk), Completion { id: BatchId(7), ran: 6, result: Ok(()) });

        let reader = disk.reader();
        assert_eq!(reader.read_at(&name("member/b"), 0, 100).unwrap(), &b"abxyz"[..]);
        assert_eq!(reader.len(&file), Ok(None));
        assert_eq!(reader.list(&name("member")).unwrap(), [".lock", "b"]);
    }

    #[test]
    fn renamed_directory_invalidates_cached_readers() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = open(dir.path());
        let reader = disk.reader();
        let at = |dir: &str| name(&format!("member/{dir}/f"));
        for (dir, data) in [("rev", "old"), ("rev.next", "new")] {
            for op in [
                DiskOp::MakeDir { dir: name(&format!("member/{dir}")) },
                DiskOp::Create { file: at(dir) },
                DiskOp::Write { file: at(dir), offset: 0, data: data.into() },
            ] {
                disk.execute(&op).unwrap();
            }
            assert_eq!(reader.read_at(&at(dir), 0, 9).unwrap(), data);
        }

        for (from, to) in [("rev", "rev.old"), ("rev.next", "rev")] {
            let [from, to] = [from, to].map(|dir| name(&format!("member/{dir}")));
            disk.execute(&DiskOp::Rename { from, to }).unwrap();
        }

        assert_eq!(reader.read_at(&at("rev"), 0, 9).unwrap(), "new");
        let old = name("member/rev.old");
        assert!(disk.execute(&DiskOp::Remove { file: at("rev.old") }).is_ok());
        assert!(disk.execute(&DiskOp::Remove { file: old.clone() }).is_ok());
        assert!(disk.execute(&DiskOp::Remove { file: old }).is_ok(), "again");
        assert_eq!(reader.list(&name("member")).unwrap(), [".lock", "rev"]);
    }

    #[test]
    fn a_failure_latches() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = open(dir.path());
        let missing = DiskOp::Sync { file: name("member/none") };
        for id in 0..2 {
            let ops = vec![missing.clone()];
            disk.submit(DiskBatch { id: BatchId(id), queue: DiskQueue::Log, ops });
        }
        let file = name("member/none");
        assert_eq!(wait(&disk).result, Err(DiskError::NotFound { file }));
        assert_eq!(wait(&disk).result, Err(DiskError::Latched));
    }

    #[test]
    fn data_directory_is_locked() {
        let dir = tempfile::tempdir().unwrap();
        let _first = open(dir.path());
        let second = FileDisk::open(dir.path(), None, false, Arc::default(), || {});
        assert!(matches!(second, Err(DiskError::Locked { .. })));
    }
}
