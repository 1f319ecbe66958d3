//! What differs between Linux and macOS.

#[cfg(target_os = "linux")]
pub(crate) use linux::{awaited_access, preallocate, take_write_lease, try_lock_as_etcd};
#[cfg(not(target_os = "linux"))]
pub(crate) use macos::{awaited_access, preallocate, take_write_lease, try_lock_as_etcd};

/// The purpose for which another process waits to open a leased file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

#[cfg(target_os = "linux")]
mod linux {
    use std::fs::{File, TryLockError};
    use std::io;
    use std::os::fd::AsRawFd as _;

    use nix::errno::Errno;
    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc;
    use rustix::fs::{FallocateFlags, fallocate};

    use super::Access;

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

    /// Makes every other `open` of the file wait until `file` is closed.
    #[allow(unsafe_code, reason = "neither nix nor rustix has file leases")]
    pub(crate) fn take_write_lease(file: &File) -> io::Result<()> {
        // SAFETY: The descriptor is open, and the command's argument is an integer.
        let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_WRLCK) };
        Errno::result(result)?;
        Ok(())
    }

    /// While an `open` waits, the kernel reports the strongest lease that would let it go on.
    #[allow(unsafe_code, reason = "neither nix nor rustix has file leases")]
    pub(crate) fn awaited_access(file: &File) -> io::Result<Option<Access>> {
        // SAFETY: The descriptor is open, and the command has no argument.
        let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETLEASE) };

        Ok(match Errno::result(result)? {
            libc::F_WRLCK => None,
            libc::F_RDLCK => Some(Access::Read),
            _ => Some(Access::Write),
        })
    }
}

#[cfg(not(target_os = "linux"))]
mod macos {
    use std::fs::{File, TryLockError};
    use std::io;

    use rustix::fs::{FallocateFlags, fallocate};
    use rustix::io::Errno;

    use super::Access;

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

    /// Only Linux has file leases.
    pub(crate) fn take_write_lease(_: &File) -> io::Result<()> {
        Err(Errno::NOTSUP.into())
    }

    pub(crate) fn awaited_access(_: &File) -> io::Result<Option<Access>> {
        Ok(None)
    }
}
