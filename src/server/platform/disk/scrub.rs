//! The file operations of a scrub. Each runs on a thread of its own: it may take long, or hang with
//! the disk.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use norn_files::lock::{DirectoryLock, Presence};
use norn_files::{LayeredDisk, LayeredReader, entries, to_disk_error};
use norn_storage::scrub::{ScrubError, ScrubTarget};
use norn_storage::{Disk, DiskError, DiskRead, FileName, quarantine};
use rustix::io::Errno;
use tokio::sync::oneshot;

use super::{FileDisk, FileReader, cpu_yield};
use crate::platform::os;
use crate::platform::supervisor::supervise_thread;

/// Bytes per read, unless a page is larger. A sync of the WAL waits for at most one such read.
const READ_BYTES: usize = 64 << 10;
/// A scrub pauses for this many times the duration of each read and its verification. It thus takes
/// a tenth of the disk and of a core, and less of a busy disk. A wait for a CPU costs nobody
/// anything, so it does not count.
const PAUSE_FACTOR: u32 = 9;
/// Longest pause, so that one slow read does not stop the scrub.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Runs blocking work on a new thread. The work can check whether its result is still wanted.
///
/// The thread pauses for the others, but has the normal priority. With a lower one, any busy
/// program on the host would delay it many times over, while an operator or a repair waits.
pub(crate) async fn in_background<T: Send + 'static>(
    work: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
) -> Result<T, DiskError> {
    let (sender, result) = oneshot::channel();
    let name = FileName::new("norn-scrub");
    let run = supervise_thread(move || {
        cpu_yield::enable();
        let result = work(&|| !sender.is_closed());
        let _ = sender.send(result);
    });

    let spawned = std::thread::Builder::new().name(name.to_string()).spawn(run);
    spawned.map_err(|error| to_disk_error(&name, "spawn", &error))?;
    result.await.map_err(|_| DiskError::Latched)
}

/// Verifies a file as stored on the device, bypassing the page cache. Returns the bytes read.
pub(crate) async fn verify(reader: &FileReader, target: ScrubTarget) -> Result<u64, ScrubError> {
    let path = reader.root.paths.path(target.file());
    let others = LayeredDisk::plain(reader.root.paths.clone()).reader();

    in_background(move |is_wanted| {
        let (opened, is_direct) = match os::open_uncached(&path) {
            Err(Errno::INVAL) => (File::open(&path), false),
            opened => (opened.map_err(io::Error::from), true),
        };
        let file = opened.map_err(|error| to_disk_error(target.file(), "open", &error))?;

        let device = DeviceReader::new(file, is_direct, rustix::param::page_size(), is_wanted);
        target.verify(&TargetDisk { name: target.file(), device: &device, others })?;
        Ok(device.bytes.get())
    })
    .await?
}

/// Keeps a damaged file for the operator, before the node replaces it. Returns the name of the
/// copy.
pub(crate) async fn preserve(
    reader: &FileReader,
    target: &ScrubTarget,
    quarantine_dir: FileName,
) -> Result<FileName, DiskError> {
    let paths = reader.root.paths.clone();
    let file = target.file().clone();
    let is_wal = target.is_wal();
    in_background(move |_| {
        let mut disk = LayeredDisk::plain(paths.clone());
        let mut ops = Vec::new();
        let to = if is_wal {
            quarantine::reserve_wal_copy(&disk, &file, &mut ops)?
        } else {
            quarantine::reserve(&disk, &quarantine_dir, file.base(), &mut ops)?
        };
        ops.iter().try_for_each(|op| disk.execute(op))?;

        // A hard link needs no space, and no read of a sector that may be unreadable. Only the
        // identity file must be copied, because it is replaced in place.
        let from = paths.path(&file);
        let copy = paths.path(&to);
        let is_identity = file.base() == norn_storage::identity::FILE;
        let keep = if is_identity { entries::copy } else { entries::link_or_copy };
        keep(&from, &copy).map_err(|error| {
            // A partial copy may have taken the last free space.
            let _ = std::fs::remove_file(&copy);
            to_disk_error(&file, "copy", &error)
        })?;
        Ok(to)
    })
    .await?
}

/// Free space on the file system of the store. `None`: it is unknown.
pub(crate) async fn free_bytes(reader: &FileReader) -> Option<u64> {
    let dir = reader.root.paths.data_dir.join("member");

    tokio::task::spawn_blocking(move || free_bytes_at(&dir)).await.ok()?
}

/// Free space on the file system of the WAL. `None`: it is the store's, or the space is unknown. A
/// mount or a symbolic link can separate the two as well as `--wal-dir`.
pub(crate) async fn free_wal_bytes(reader: &FileReader) -> Option<u64> {
    let store = reader.root.paths.data_dir.join("member");
    let wal = reader.root.paths.path(&FileName::new("member/wal"));

    let measure = move || {
        let device = |dir: &Path| rustix::fs::stat(dir).ok().map(|stat| stat.st_dev);
        if device(&wal)? == device(&store)? { None } else { free_bytes_at(&wal) }
    };
    tokio::task::spawn_blocking(measure).await.ok()?
}

/// Whether the store's file system puts overwritten blocks in a new place.
pub(crate) async fn copies_on_write(reader: &FileReader) -> bool {
    /// The magic numbers of btrfs, ZFS and bcachefs on Linux.
    const KINDS: [u32; 3] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e];

    let dir = reader.root.paths.data_dir.join("member");
    let stat = tokio::task::spawn_blocking(move || rustix::fs::statfs(&dir)).await;

    // The type of the field differs between platforms, and the numbers have 32 bits.
    let is_such = |stat: rustix::fs::StatFs| KINDS.contains(&(i128::from(stat.f_type) as u32));
    cfg!(target_os = "macos") || stat.is_ok_and(|stat| stat.is_ok_and(is_such))
}

fn free_bytes_at(dir: &Path) -> Option<u64> {
    let stat = rustix::fs::statvfs(dir).ok()?;

    // Some file systems report no size at all.
    (stat.f_blocks > 0).then(|| stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Checks that the files that the server writes to have not been removed or replaced.
pub(crate) struct PresenceCheck(Weak<DirectoryLock>);

impl PresenceCheck {
    /// The check does not keep the directory locked.
    pub(crate) fn new(disk: &FileDisk) -> PresenceCheck {
        PresenceCheck(Arc::downgrade(&disk.lock))
    }

    pub(crate) fn run(&self) -> impl Future<Output = Presence> + use<> {
        let lock = self.0.upgrade();
        let check = move || lock.map_or(Presence::Intact, |lock| lock.presence());

        async move { tokio::task::spawn_blocking(check).await.unwrap_or(Presence::Intact) }
    }
}

/// The disk as the check of one file sees it. That file is read from the device. A check may also
/// consult others, such as the next segment of the WAL.
struct TargetDisk<'a> {
    name: &'a FileName,
    device: &'a DeviceReader<'a>,
    others: LayeredReader,
}

impl TargetDisk<'_> {
    fn reader_of(&self, name: &FileName) -> &dyn DiskRead {
        if name == self.name { self.device } else { &self.others }
    }
}

impl DiskRead for TargetDisk<'_> {
    fn list(&self, dir: &FileName) -> Result<Vec<String>, DiskError> {
        self.others.list(dir)
    }

    fn len(&self, name: &FileName) -> Result<Option<u64>, DiskError> {
        self.reader_of(name).len(name)
    }

    fn read_at(&self, name: &FileName, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        self.reader_of(name).read_at(name, offset, len)
    }
}

/// An open file that is read with pauses, bypassing the page cache. It stays the same file even if
/// another takes its name.
struct DeviceReader<'a> {
    file: File,
    /// Whether the file system supports `O_DIRECT`. If not, cached pages are dropped before a read.
    is_direct: Cell<bool>,
    /// The alignment of the offset, the length and the buffer of each read. Some file systems
    /// demand whole pages for `O_DIRECT`, and the kernel drops only whole pages from its cache.
    page_bytes: usize,
    is_wanted: &'a dyn Fn() -> bool,
    bytes: Cell<u64>,
    /// End of the last pause, and the thread's wait for a CPU until then.
    resumed: Cell<(Instant, Duration)>,
}

impl<'a> DeviceReader<'a> {
    fn new(
        file: File,
        is_direct: bool,
        page_bytes: usize,
        is_wanted: &'a dyn Fn() -> bool,
    ) -> DeviceReader<'a> {
        DeviceReader {
            file,
            is_direct: Cell::new(is_direct),
            page_bytes,
            is_wanted,
            bytes: Cell::new(0),
            resumed: Cell::new((Instant::now(), os::run_queue_wait())),
        }
    }

    fn pause(&self) {
        let (resumed, waited_before) = self.resumed.get();
        let elapsed = resumed.elapsed();
        let waited = os::run_queue_wait().saturating_sub(waited_before);

        let worked = elapsed.saturating_sub(waited);
        std::thread::sleep((worked * PAUSE_FACTOR).min(PAUSE_MAX));

        let waited_before = os::run_queue_wait();
        self.resumed.set((Instant::now(), waited_before));
    }

    /// Pauses, and then reads one aligned buffer.
    fn read_aligned(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.pause();

        loop {
            if !self.is_direct.get() {
                os::advise_not_needed(&self.file, offset, buffer.len());
            }

            match self.file.read_at(buffer, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // A file system may accept `O_DIRECT` in `open`, and still reject the read, for
                // example because its blocks are larger than a page.
                Err(error)
                    if error.kind() == io::ErrorKind::InvalidInput && self.is_direct.get() =>
                {
                    os::use_page_cache(&self.file)?;
                    self.is_direct.set(false);
                }
                read => return read,
            }
        }
    }
}

impl DiskRead for DeviceReader<'_> {
    fn list(&self, _: &FileName) -> Result<Vec<String>, DiskError> {
        Ok(Vec::new())
    }

    fn len(&self, name: &FileName) -> Result<Option<u64>, DiskError> {
        let metadata = self.file.metadata().map_err(|error| to_disk_error(name, "stat", &error))?;
        Ok(metadata.is_file().then_some(metadata.len()))
    }

    fn read_at(&self, name: &FileName, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        let end = self.len(name)?.unwrap_or(0).min(offset.saturating_add(len as u64));
        let read_bytes = READ_BYTES.next_multiple_of(self.page_bytes);
        let mut memory = vec![0; read_bytes + self.page_bytes];
        let aligned = memory.as_ptr().align_offset(self.page_bytes);
        let mut at = offset;
        let mut data = Vec::with_capacity(end.saturating_sub(offset) as usize);

        while at < end {
            if !(self.is_wanted)() {
                return Err(DiskError::Latched);
            }

            // `O_DIRECT` reads whole pages, so the read may begin before `at`.
            let skipped = (at % self.page_bytes as u64) as usize;
            let left = (end - at) as usize;
            let wanted = (skipped + left).next_multiple_of(self.page_bytes).min(read_bytes);
            let buffer = &mut memory[aligned..aligned + wanted];
            let read = self.read_aligned(buffer, at - skipped as u64).map_err(|error| {
                // An invalid request says nothing about the medium.
                let is_invalid = error.kind() == io::ErrorKind::InvalidInput;
                to_disk_error(name, if is_invalid { "read directly from" } else { "read" }, &error)
            })?;
            if read <= skipped {
                break;
            }
            let chunk = &buffer[skipped..read.min(skipped + left)];
            data.extend_from_slice(chunk);
            at += chunk.len() as u64;
        }

        self.bytes.set(self.bytes.get() + data.len() as u64);
        Ok(data.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn background_work_has_the_priority_of_the_server() {
        let priority = || rustix::process::getpriority_process(None).unwrap();

        assert_eq!(in_background(move |_| priority()).await.unwrap(), priority());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn wait_for_a_shared_cpu_is_measured() {
        use std::sync::atomic::{AtomicBool, Ordering};

        let mut one_cpu = rustix::thread::CpuSet::new();
        one_cpu.set(rustix::thread::sched_getcpu());
        let has_waited = AtomicBool::new(false);

        let compete = || {
            rustix::thread::sched_setaffinity(None, &one_cpu).unwrap();

            let began = Instant::now();
            let before = os::run_queue_wait();
            while !has_waited.load(Ordering::Relaxed) && began.elapsed() < Duration::from_secs(30) {
                has_waited.fetch_or(
                    os::run_queue_wait() > before + Duration::from_millis(5),
                    Ordering::Relaxed,
                );
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(compete);
            scope.spawn(compete);
        });

        let is_reported = Path::new("/proc/thread-self/schedstat").exists();
        assert_eq!(has_waited.into_inner(), is_reported);
    }

    #[test]
    fn unaligned_reads_return_the_bytes_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let name = FileName::new("file");
        let content: Vec<u8> = (0..3 * READ_BYTES + 77).map(|at| (at % 251) as u8).collect();
        std::fs::write(&path, &content).unwrap();

        // With pages of one byte, a file system that supports `O_DIRECT` rejects the reads.
        for page_bytes in [1, 4 << 10, 16 << 10, 64 << 10, 256 << 10] {
            let direct = os::open_uncached(&path).map(|file| (file, true));
            for (file, is_direct) in direct.into_iter().chain([(File::open(&path).unwrap(), false)])
            {
                let reader = DeviceReader::new(file, is_direct, page_bytes, &|| true);
                for (offset, len) in
                    [(0, 1), (4095, 2), (7, 2 * READ_BYTES), (4096, usize::MAX), (1 << 30, 5)]
                {
                    let expected = content.get(offset..).unwrap_or_default();
                    let read = reader.read_at(&name, offset as u64, len).unwrap();
                    let is_equal = read == expected[..len.min(expected.len())];
                    assert!(is_equal, "{len} bytes at {offset}, with pages of {page_bytes}");
                }
            }
        }
    }
}
