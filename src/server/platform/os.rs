//! What differs between Linux and macOS. macOS is only for development, so it does without the
//! calls that merely save time.

#[cfg(target_os = "linux")]
pub(crate) use linux::*;
#[cfg(not(target_os = "linux"))]
pub(crate) use macos::*;

#[cfg(target_os = "linux")]
mod linux {
    use std::fs::File;
    use std::io::{self, IoSlice, IoSliceMut};
    use std::num::NonZeroU64;
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::SocketAddr;
    use std::path::Path;
    use std::time::Duration;

    use rustix::fs::{Advice, AtFlags, Mode, OFlags, StatxFlags};
    use rustix::io::{Errno, ReadWriteFlags, retry_on_intr};
    use rustix::mm::{MlockAllFlags, mlockall};
    use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
    use tokio::net::TcpStream;

    pub(crate) use crate::platform::memory::memory_limit;

    /// The system's name in Go.
    pub(crate) const GO_OS: &str = "linux";
    /// Whether `/proc` describes this process.
    pub(crate) const HAS_PROCFS: bool = true;

    /// The highest soft limit of open files under this hard limit. `None` is unlimited.
    pub(crate) fn open_files_max(hard_limit: Option<u64>) -> Option<u64> {
        hard_limit
    }

    pub(crate) fn lock_all_memory() -> Result<(), Errno> {
        mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE)
    }

    /// How long the calling thread has waited for a CPU since it began. Zero if that is unknown.
    pub(crate) fn run_queue_wait() -> Duration {
        thread_local! {
            static STATISTICS: Option<File> = File::open("/proc/thread-self/schedstat").ok();
        }

        // The file has the nanoseconds on a CPU, those in the run queue, and a count.
        let nanoseconds = STATISTICS.with(|file| {
            let mut text = [0; 64];
            let len = rustix::io::pread(file.as_ref()?, &mut text, 0).ok()?;
            str::from_utf8(&text[..len]).ok()?.split(' ').nth(1)?.parse().ok()
        });
        Duration::from_nanos(nanoseconds.unwrap_or(0))
    }

    /// Opens a file for reads that bypass the page cache. `INVAL` if its file system cannot.
    pub(crate) fn open_uncached(path: &Path) -> Result<File, Errno> {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::DIRECT;
        retry_on_intr(|| rustix::fs::open(path, flags, Mode::empty())).map(File::from)
    }

    /// Opens a file for reads and writes of aligned blocks that bypass the page cache. `None`
    /// unless its file system reports that it supports them, which needs Linux 6.1.
    pub(crate) fn open_for_direct_writes(path: &Path, block_bytes: usize) -> Option<File> {
        let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::DIRECT;
        let file = retry_on_intr(|| rustix::fs::open(path, flags, Mode::empty())).ok()?;
        let status =
            rustix::fs::statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;

        // The alignments are 0 without support. A network file system reports a large block size.
        let units = [status.stx_dio_mem_align, status.stx_dio_offset_align, status.stx_blksize];
        let is_supported = units.iter().all(|unit| block_bytes.is_multiple_of(*unit as usize));
        is_supported.then(|| file.into())
    }

    /// Reverts the effect of [`open_uncached`].
    pub(crate) fn use_page_cache(file: &File) -> Result<(), Errno> {
        let flags = rustix::fs::fcntl_getfl(file)?;
        rustix::fs::fcntl_setfl(file, flags - OFlags::DIRECT)
    }

    /// Starts writeback of a range's dirty pages, and evicts its clean ones. That is only advice,
    /// so a failure says nothing about the file.
    pub(crate) fn advise_not_needed(file: &File, offset: u64, len: usize) {
        let _ = rustix::fs::fadvise(file, offset, NonZeroU64::new(len as u64), Advice::DontNeed);
    }

    /// Reads only what is in the page cache.
    pub(crate) fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let buffers = &mut [IoSliceMut::new(buffer)];
        match rustix::io::preadv2(file, buffers, offset, ReadWriteFlags::NOWAIT)? {
            // Linux 5.9 and 5.10 may return 0 before the end of the file.
            0 => Err(io::ErrorKind::WouldBlock.into()),
            count => Ok(count),
        }
    }

    /// Sends without blocking, and lets the kernel hold back a segment that is not full.
    pub(crate) fn send_more(stream: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let flags = SendFlags::MORE | SendFlags::NOSIGNAL;
        Ok(sendmsg(stream, slices, &mut SendAncillaryBuffer::default(), flags)?)
    }

    /// Sets `TCP_NOTSENT_LOWAT`.
    pub(crate) fn limit_unsent(stream: &TcpStream, bytes: u32) -> io::Result<()> {
        socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes)
    }

    pub(crate) fn abstract_socket_address(name: &[u8]) -> io::Result<SocketAddr> {
        SocketAddr::from_abstract_name(name)
    }
}

#[cfg(not(target_os = "linux"))]
mod macos {
    use std::fs::File;
    use std::io::{self, IoSlice};
    use std::os::unix::net::SocketAddr;
    use std::path::Path;
    use std::process::Command;
    use std::time::Duration;

    use rustix::fs::{Mode, OFlags};
    use rustix::io::{Errno, retry_on_intr};
    use tokio::net::TcpStream;

    pub(crate) const GO_OS: &str = "darwin";
    pub(crate) const HAS_PROCFS: bool = false;
    /// `OPEN_MAX`. The hard limit is usually unlimited, but the kernel does not grant that.
    const OPEN_FILES_MAX: u64 = 10_240;

    /// The machine's memory. Only `unsafe` code could ask the kernel directly.
    pub(crate) fn memory_limit() -> Option<u64> {
        let output = Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output().ok()?;
        String::from_utf8_lossy(&output.stdout).trim().parse().ok()
    }

    pub(crate) fn open_files_max(hard_limit: Option<u64>) -> Option<u64> {
        Some(hard_limit.unwrap_or(u64::MAX).min(OPEN_FILES_MAX))
    }

    pub(crate) fn lock_all_memory() -> Result<(), Errno> {
        Err(Errno::NOSYS)
    }

    /// The system does not report it.
    pub(crate) fn run_queue_wait() -> Duration {
        Duration::ZERO
    }

    /// Such reads do not fill the cache, but may still be served from it.
    pub(crate) fn open_uncached(path: &Path) -> Result<File, Errno> {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        let file = retry_on_intr(|| rustix::fs::open(path, flags, Mode::empty()))?;
        rustix::fs::fcntl_nocache(&file, true).map_err(|_| Errno::INVAL)?;

        Ok(file.into())
    }

    pub(crate) fn open_for_direct_writes(_: &Path, _: usize) -> Option<File> {
        None
    }

    pub(crate) fn use_page_cache(file: &File) -> Result<(), Errno> {
        rustix::fs::fcntl_nocache(file, false)
    }

    pub(crate) fn advise_not_needed(_: &File, _: u64, _: usize) {}

    pub(crate) fn read_cached(_: &File, _: &mut [u8], _: u64) -> io::Result<usize> {
        Err(Errno::OPNOTSUPP.into())
    }

    pub(crate) fn send_more(stream: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        socket2::SockRef::from(stream).send_vectored(slices)
    }

    /// The send buffer is small enough without a limit: it grows to a few megabytes at most.
    pub(crate) fn limit_unsent(_: &TcpStream, _: u32) -> io::Result<()> {
        Ok(())
    }

    pub(crate) fn abstract_socket_address(_: &[u8]) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
