//! What differs between Linux and macOS.

#[cfg(target_os = "linux")]
pub(crate) use linux::{evict, preallocate, try_lock_as_etcd};
#[cfg(not(target_os = "linux"))]
pub(crate) use macos::{evict, preallocate, try_lock_as_etcd};

#[cfg(target_os = "linux")]
mod linux {
    use std::fs::{File, TryLockError};
    use std::io;

    use nix::errno::Errno;
    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc;
    use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};

    /// Drops a file's clean pages from the page cache. That is only a hint.
    pub(crate) fn evict(file: &File) {
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    }

    /// Allocates the first `len` bytes of a file. It never becomes shorter.
    pub(crate) fn preallocate(file: &File, len: u64) -> io::Result<()> {
        Ok(fallocate(file, FallocateFlags::empty(), 0, len)?)
    }

    /// etcd locks a WAL segment with an open file description lock, which `flock` does not see.
    pub(crate) fn try_lock_as_etcd(file: &File) -> Result<(), TryLockError> {
        // Start and length 0 mean the whole file.
        let whole = libc::flock {
            l_type: libc::F_WRLCK as libc::c_short,
            l_whence: libc::SEEK_SET as libc::c_short,
            l_start: 0,
            l_len: 0,
            l_pid: 0,
        };

        loop {
            return match fcntl(file, FcntlArg::F_OFD_SETLK(&whole)) {
                Ok(_) => Ok(()),
                Err(Errno::EINTR) => continue,
                Err(Errno::EAGAIN | Errno::EACCES) => Err(TryLockError::WouldBlock),
                Err(errno) => Err(TryLockError::Error(errno.into())),
            };
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod macos {
    use std::fs::{File, TryLockError};
    use std::io;

    use rustix::fs::{FallocateFlags, fallocate};
    use rustix::io::Errno;

    /// The system takes no such hint.
    pub(crate) fn evict(_: &File) {}

    /// The system allocates only after the end of a file, and rustix then sets the length. That
    /// would cut a longer file off.
    pub(crate) fn preallocate(file: &File, len: u64) -> io::Result<()> {
        if file.metadata()?.len() >= len {
            return Err(Errno::NOTSUP.into());
        }

        Ok(fallocate(file, FallocateFlags::empty(), 0, len)?)
    }

    /// etcd uses `flock` here.
    pub(crate) fn try_lock_as_etcd(file: &File) -> Result<(), TryLockError> {
        file.try_lock()
    }
}
