//! A member's directory. Each queue of writes has a thread, so no sync holds up the event loop.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::thread::JoinHandle;

use norn_files::{DataDirPaths, LayeredDisk, LayeredReader, entries};
use norn_replica::member::JobDisk;
use norn_storage::{Completion, Disk, DiskBatch, DiskError, DiskOp, DiskQueue, FileName};
use tokio::sync::Notify;

use crate::error::ServerError;
use crate::saved::LOCK_FILE;

/// Marks a group that was created at the address of another group's member.
pub(super) const CONFLICT_FILE: &str = "conflict";

pub(super) struct ThreadedDisk {
    files: LayeredDisk,
    log: mpsc::Sender<DiskBatch>,
    bulk: mpsc::Sender<DiskBatch>,
    completions: mpsc::Receiver<Completion>,
    threads: [JoinHandle<()>; 2],
    /// Notified after each completion.
    pub(super) progress: Arc<Notify>,
    pub(super) for_jobs: Arc<JobFiles>,
    _fence: Fence,
}

pub(super) struct JobFiles {
    reader: LayeredReader,
    /// A job may outlive its member, and must not write into the directory of the next one.
    writable: Mutex<Option<LockedDir>>,
}

/// Ends the writes of jobs when the member's disk is dropped, however that happens.
struct Fence(Arc<JobFiles>);

/// A directory that this process has locked. Its writes block.
pub(super) struct LockedDir {
    pub(super) files: LayeredDisk,
    lock: Arc<File>,
}

impl LockedDir {
    /// Creates the directory if it is missing.
    pub(super) fn open(dir: &Path) -> Result<LockedDir, ServerError> {
        let failed = |source| ServerError::Directory { dir: dir.to_owned(), source };

        entries::create_dir_durably(dir).map_err(failed)?;
        let lock = Arc::new(entries::create_file(&dir.join(LOCK_FILE)).map_err(failed)?);

        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => Err(ServerError::Locked(dir.to_owned())),
            Err(TryLockError::Error(source)) => Err(failed(source)),
            Ok(()) => Ok(LockedDir { files: LayeredDisk::plain(DataDirPaths::new(dir)), lock }),
        }
    }
}

impl ThreadedDisk {
    pub(super) fn new(dir: LockedDir) -> Result<ThreadedDisk, ServerError> {
        let LockedDir { files, lock } = dir;
        let failed =
            |source| ServerError::Directory { dir: files.display_path().to_owned(), source };

        let progress = Arc::new(Notify::new());
        let (done, completions) = mpsc::channel();

        let spawn = |name: &str| {
            let (sender, batches) = mpsc::channel();
            let writer = Writer {
                files: files.another_queue(),
                done: done.clone(),
                progress: progress.clone(),
                _lock: lock.clone(),
            };

            let thread = std::thread::Builder::new().name(name.to_owned());
            thread.spawn(move || writer.run(&batches)).map(|thread| (sender, thread))
        };
        let (log, log_thread) = spawn("norn-wal").map_err(failed)?;
        let (bulk, bulk_thread) = spawn("norn-files").map_err(failed)?;

        let writable = Mutex::new(Some(LockedDir { files: files.another_queue(), lock }));
        let for_jobs = Arc::new(JobFiles { reader: files.reader(), writable });
        let _fence = Fence(for_jobs.clone());

        let threads = [log_thread, bulk_thread];
        Ok(ThreadedDisk { files, log, bulk, completions, threads, progress, for_jobs, _fence })
    }

    /// Keeps a supervisor from starting this member again.
    pub(super) fn mark_conflict(&mut self) -> Result<(), DiskError> {
        self.files.execute(&DiskOp::Create { file: FileName::new(CONFLICT_FILE) })?;
        self.files.execute(&DiskOp::SyncDir { dir: FileName::new("") })
    }

    /// Blocks until the submitted writes have ended, and the directory is unlocked.
    pub(super) fn close(self) {
        drop((self.log, self.bulk));

        for thread in self.threads {
            let _ = thread.join();
        }
    }
}

impl JobFiles {
    fn lock(&self) -> MutexGuard<'_, Option<LockedDir>> {
        self.writable.lock().expect("no holder of this lock panics")
    }
}

norn_storage::reads_through! { JobFiles, reader }

impl JobDisk for JobFiles {
    fn write(&self, op: &DiskOp) -> Result<(), DiskError> {
        self.lock().as_mut().ok_or(DiskError::Latched)?.files.execute(op)
    }
}

impl Drop for Fence {
    fn drop(&mut self) {
        self.0.lock().take();
    }
}

struct Writer {
    files: LayeredDisk,
    done: mpsc::Sender<Completion>,
    progress: Arc<Notify>,
    /// No other server may open the directory while a write is in progress.
    _lock: Arc<File>,
}

impl Writer {
    fn run(mut self, batches: &mpsc::Receiver<DiskBatch>) {
        for batch in batches {
            self.files.submit(batch);
            let completion = self.files.poll().expect("this disk completes a batch at once");

            // A later batch depends on this one, even if that has only run out of space.
            let has_failed = completion.result.is_err();
            let is_abandoned = self.done.send(completion).is_err();
            self.progress.notify_one();

            if has_failed || is_abandoned {
                return;
            }
        }
    }
}

norn_storage::reads_through! { ThreadedDisk, files }

impl Disk for ThreadedDisk {
    fn execute(&mut self, op: &DiskOp) -> Result<(), DiskError> {
        self.files.execute(op)
    }

    fn submit(&mut self, batch: DiskBatch) {
        let queue = if batch.queue == DiskQueue::Log { &self.log } else { &self.bulk };

        // A thread ends early only after a completion with an error, which stops the member.
        let _ = queue.send(batch);
    }

    fn poll(&mut self) -> Option<Completion> {
        self.completions.try_recv().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_that_outlives_its_member_neither_writes_nor_keeps_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let disk = ThreadedDisk::new(LockedDir::open(dir.path()).unwrap()).unwrap();

        let of_job = disk.for_jobs.clone();
        let create = DiskOp::Create { file: FileName::new("draft") };
        assert_eq!(of_job.write(&create), Ok(()));

        disk.close();
        assert_eq!(of_job.write(&create), Err(DiskError::Latched));
        assert!(LockedDir::open(dir.path()).is_ok());
    }
}
