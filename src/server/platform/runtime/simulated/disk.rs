//! The disk of a simulated machine, on a `MemDisk`. Batches take time, so everything that arrives
//! during a sync is the next batch, as on real disks.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use norn_files::lock::Presence;
use norn_storage::scrub::{ScrubError, ScrubTarget};
use norn_storage::{
    BatchId, Completion, DiskBatch, DiskError, DiskOp, DiskQueue, DiskRead as _, FileName, MemDisk,
};
use tokio::sync::oneshot;

use super::{Host, current_host, with_world};
use crate::platform::disk::DiskMetrics;
use crate::platform::received_file::{ReceivedFile, TEMPORARY_PREFIX, TemporaryFile};

pub type Reader = MemDisk;

/// Makes all reads find their bytes in the page cache.
pub(crate) fn disable_prefetch(reader: &Reader) {
    reader.miss_page_cache(0);
}

/// Copies the disk of the current machine into real files, for the flight recorder.
pub(crate) const MIRROR: Option<norn_flight::MirrorFn> = Some(|to| {
    // Recordings have hard links to the last copy, so it must not be overwritten.
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    norn_files::copy_to_dir(&super::disk_of(current_host().expect("disks belong to machines")), to)
});

/// The choices for how often a read misses the page cache: one read in this many, or none for 0.
/// Each start of a member draws one of them.
const PAGE_CACHE_MISSES: [u64; 4] = [0, 0, 1, 5];

/// Batch IDs from this value on belong to foreign batches, which are not the node's.
const FIRST_FOREIGN_BATCH_ID: u64 = 1 << 60;

type CompletionSenders = BTreeMap<u64, oneshot::Sender<Result<(), DiskError>>>;

#[derive(Clone)]
pub struct Disk {
    host: Host,
    inner: MemDisk,
    /// The number of volumes that had been mounted on the machine when the disk was opened.
    mounts: u64,
    wake: Rc<dyn Fn()>,
    /// Whether each queue has a batch in flight.
    is_busy: Rc<[Cell<bool>; 2]>,
    foreign: Rc<RefCell<CompletionSenders>>,
    next_foreign: Rc<Cell<u64>>,
}

thread_local! {
    /// Open disks by machine, for databases that other members send.
    static OPEN: RefCell<BTreeMap<Host, Disk>> = const { RefCell::new(BTreeMap::new()) };
}

impl Disk {
    /// Opens the machine's disk. The arguments are those of the real disk, and are not used.
    ///
    /// # Panics
    /// The caller does not run on a machine.
    pub fn open(
        _: &Path,
        _: Option<&Path>,
        _: bool,
        _: Arc<DiskMetrics>,
        wake: impl Fn() + Clone + Send + 'static,
    ) -> Result<Disk, DiskError> {
        let host = current_host().expect("disks belong to machines");
        let inner = with_world(|world| world.machines[host].disk.clone());
        inner.defer(true);
        inner.miss_page_cache(PAGE_CACHE_MISSES[super::seed() as usize % PAGE_CACHE_MISSES.len()]);

        let disk = Disk {
            host,
            inner,
            mounts: with_world(|world| world.machines[host].mounts),
            wake: Rc::new(wake),
            is_busy: Rc::default(),
            foreign: Rc::default(),
            next_foreign: Rc::new(Cell::new(FIRST_FOREIGN_BATCH_ID)),
        };

        OPEN.with_borrow_mut(|open| open.insert(host, disk.clone()));
        Ok(disk)
    }

    pub fn reader(&self) -> Reader {
        self.inner.clone()
    }

    /// Lets the disk finish its batches.
    pub fn close(&mut self) {
        self.inner.defer(false);
    }

    /// Works through a queue, one batch at a time.
    fn process_queue(&self, queue: DiskQueue) {
        if self.is_busy[queue as usize].replace(true) {
            return;
        }

        let disk = self.clone();
        madsim::task::spawn_local(async move {
            while disk.inner.waiting(queue) > 0 {
                let delay = with_world(|world| world.fate.disk_delay(disk.host));
                madsim::time::sleep(delay).await;
                disk.inner.complete_next(queue);
                (disk.wake)();
            }
            disk.is_busy[queue as usize].set(false);
        });
    }

    /// Submits operations that are not the node's. They run even if the result is dropped.
    fn submit_foreign(&self, ops: Vec<DiskOp>) -> impl Future<Output = io::Result<()>> + use<> {
        let number = self.next_foreign.replace(self.next_foreign.get() + 1);
        let (done, waiting) = oneshot::channel();
        self.foreign.borrow_mut().insert(number, done);

        let batch = DiskBatch { id: BatchId(number), queue: DiskQueue::Bulk, ops };
        norn_storage::Disk::submit(&mut self.clone(), batch);
        async { waiting.await.map_err(io::Error::other)?.map_err(io::Error::other) }
    }

    fn complete_foreign(&self, done: Completion) {
        if !matches!(done.result, Ok(()) | Err(DiskError::NoSpace { .. })) {
            with_world(|world| world.fate.on_disk_failure(self.host));
        }
        if let Some(waiting) = self.foreign.borrow_mut().remove(&done.id.0) {
            // An error means that the sender of the file has gone.
            let _ = waiting.send(done.result);
        }
    }
}

norn_storage::reads_through! { Disk, inner }

impl norn_storage::Disk for Disk {
    fn execute(&mut self, op: &DiskOp) -> Result<(), DiskError> {
        // The node only executes single operations while none of its batches is in flight. Foreign
        // batches are completed first.
        while !self.foreign.borrow().is_empty()
            && self.inner.complete_next(DiskQueue::Bulk).is_some()
        {
            while let Some(done) = norn_storage::Disk::poll(&mut self.inner) {
                assert!(
                    done.id.0 >= FIRST_FOREIGN_BATCH_ID,
                    "execute beside a batch of the node: {:?}",
                    done.id
                );
                self.complete_foreign(done);
            }
        }

        self.inner.execute(op)
    }

    fn submit(&mut self, batch: DiskBatch) {
        let queue = batch.queue;
        self.inner.submit(batch);
        self.process_queue(queue);
    }

    fn poll(&mut self) -> Option<Completion> {
        loop {
            let done = norn_storage::Disk::poll(&mut self.inner)?;
            if done.id.0 < FIRST_FOREIGN_BATCH_ID {
                return Some(done);
            }
            self.complete_foreign(done);
        }
    }
}

// The operations of a scrub, as in `platform::disk::scrub`. A simulated disk has no page cache to
// bypass, and no threads.

#[allow(clippy::unused_async)]
pub(crate) async fn in_background<T>(
    work: impl FnOnce(&dyn Fn() -> bool) -> T,
) -> Result<T, DiskError> {
    Ok(work(&|| true))
}

pub(crate) async fn verify(reader: &Reader, target: ScrubTarget) -> Result<u64, ScrubError> {
    let host = current_host().expect("disks belong to machines");
    madsim::time::sleep(with_world(|world| world.fate.disk_delay(host))).await;
    target.verify(reader)?;
    Ok(norn_storage::DiskRead::len(reader, target.file())?.unwrap_or(0))
}

/// A simulated disk has no hard links, so no copy is kept.
#[allow(clippy::unused_async)]
pub(crate) async fn preserve(
    _: &Reader,
    target: &ScrubTarget,
    _: FileName,
) -> Result<FileName, DiskError> {
    let file = target.file().clone();
    let reason = "not supported".to_owned();
    Err(DiskError::Io { file, action: "link", reason })
}

#[allow(clippy::unused_async)]
pub(crate) async fn free_bytes(reader: &Reader) -> Option<u64> {
    reader.free_bytes()
}

/// A simulated disk overwrites in place.
#[allow(clippy::unused_async)]
pub(crate) async fn copies_on_write(_: &Reader) -> bool {
    false
}

/// A simulated host has one disk.
#[allow(clippy::unused_async)]
pub(crate) async fn free_wal_bytes(_: &Reader) -> Option<u64> {
    None
}

/// A simulated disk caches no handles.
pub(crate) fn close_replaced(_: &Reader, _: &FileName) {}

/// A simulated disk has only one location for the WAL.
pub(crate) fn misplaced_wal(_: &Path, _: &Path) -> Option<std::path::PathBuf> {
    None
}

/// Checks that no volume was mounted on the machine since its disk was opened.
pub(crate) struct PresenceCheck {
    host: Host,
    mounts: u64,
}

impl PresenceCheck {
    pub(crate) fn new(disk: &Disk) -> PresenceCheck {
        PresenceCheck { host: disk.host, mounts: disk.mounts }
    }

    pub(crate) fn run(&self) -> impl Future<Output = Presence> + use<> {
        let is_same = with_world(|world| world.machines[self.host].mounts) == self.mounts;
        std::future::ready(if is_same { Presence::Intact } else { Presence::DirectoryGone })
    }
}

/// A database that another member sends.
pub struct SnapshotReceiver(ReceivedFile<SimulatedFile>);

impl SnapshotReceiver {
    pub fn create(_: &Path, name: &FileName) -> io::Result<SnapshotReceiver> {
        let disk = current_disk()?;
        let number = disk.next_foreign.get();
        let temporary =
            name.parent().join(&format!("{TEMPORARY_PREFIX}{}-{number:x}", name.base()));
        drop(disk.submit_foreign(vec![DiskOp::Create { file: temporary.clone() }]));

        // A task removes the file: destructors also run when a process is killed, and tasks do not.
        let (removal, is_wanted) = oneshot::channel();
        let remover = disk.clone();
        let file = temporary.clone();
        madsim::task::spawn_local(async move {
            if is_wanted.await.is_ok() {
                drop(remover.submit_foreign(vec![DiskOp::Remove { file }]));
            }
        });

        let target = name.clone();
        let removal = Some(removal);
        let file = SimulatedFile { disk, temporary, target, written: 0, removal };
        Ok(SnapshotReceiver(ReceivedFile::new(file)))
    }

    pub(crate) fn open_segment(
        _: &Path,
        name: &FileName,
        offset: u64,
    ) -> io::Result<SnapshotReceiver> {
        let disk = current_disk()?;
        if offset == 0 {
            drop(disk.submit_foreign(vec![DiskOp::Create { file: name.clone() }]));
        }

        let temporary = name.clone();
        let target = name.clone();
        let file = SimulatedFile { disk, temporary, target, written: offset, removal: None };
        Ok(SnapshotReceiver(ReceivedFile::new(file)))
    }

    pub(crate) async fn sync(&mut self) -> io::Result<()> {
        self.0.sync().await
    }

    pub async fn write(&mut self, data: &[u8]) -> io::Result<()> {
        self.0.write(data).await
    }

    pub async fn finish(self) -> Result<(), Box<dyn std::error::Error>> {
        Ok(self.0.finish().await?)
    }
}

fn current_disk() -> io::Result<Disk> {
    let disk = current_host().and_then(|host| OPEN.with_borrow(|open| open.get(&host).cloned()));

    disk.ok_or_else(|| io::Error::other("no disk is open"))
}

#[allow(clippy::unused_async)]
pub(crate) async fn extend_checksum(
    _: &Path,
    segment: &FileName,
    len: u64,
    checksum: u32,
) -> io::Result<Option<u32>> {
    let read = current_disk()?.inner.read_at(segment, 0, len as usize);
    let bytes = read.map_err(io::Error::other)?;

    Ok((bytes.len() as u64 == len).then(|| crc32c::crc32c_append(checksum, &bytes)))
}

pub(crate) async fn create_segment_dir(_: &Path, dir: &FileName) -> io::Result<()> {
    let ops = vec![DiskOp::MakeDir { dir: dir.clone() }, DiskOp::SyncDir { dir: dir.parent() }];

    current_disk()?.submit_foreign(ops).await
}

pub(crate) async fn sync_segment_dir(_: &Path, dir: &FileName) -> io::Result<()> {
    let ops = vec![DiskOp::SyncDir { dir: dir.clone() }, DiskOp::SyncDir { dir: dir.parent() }];

    current_disk()?.submit_foreign(ops).await
}

pub(crate) async fn remove_segments(_: &Path, dir: &FileName) -> io::Result<()> {
    let disk = current_disk()?;
    let names = disk.inner.list(dir).map_err(io::Error::other)?;

    let mut ops: Vec<_> =
        names.iter().map(|name| DiskOp::Remove { file: dir.join(name) }).collect();
    ops.push(DiskOp::Remove { file: dir.clone() });
    disk.submit_foreign(ops).await
}

struct SimulatedFile {
    disk: Disk,
    temporary: FileName,
    target: FileName,
    written: u64,
    removal: Option<oneshot::Sender<()>>,
}

impl TemporaryFile for SimulatedFile {
    async fn write(&mut self, data: &[u8]) -> io::Result<()> {
        let file = self.temporary.clone();
        let offset = self.written;
        self.written += data.len() as u64;
        let data = data.to_vec().into();
        self.disk.submit_foreign(vec![DiskOp::Write { file, offset, data }]).await
    }

    async fn sync(&mut self) -> io::Result<()> {
        self.disk.submit_foreign(vec![DiskOp::Sync { file: self.temporary.clone() }]).await
    }

    async fn rename(&mut self) -> io::Result<()> {
        let from = self.temporary.clone();
        let to = self.target.clone();
        self.disk.submit_foreign(vec![DiskOp::Rename { from, to }]).await
    }

    async fn sync_dir(&mut self) -> io::Result<()> {
        self.disk.submit_foreign(vec![DiskOp::SyncDir { dir: self.target.parent() }]).await
    }

    fn remove(&mut self) {
        // An error means that the process has ended.
        let _ = self.removal.take().map(|removal| removal.send(()));
    }
}
