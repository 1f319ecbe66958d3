//! Keeps a second process out of a data directory: another `nornd`, a tool of Norn, or an etcd.
//!
//! ```text
//!   member/.lock      locked by every program of Norn
//!   member/snap/db    etcd's database, which etcd locks
//!   member/wal/*.wal  etcd locks the segments that it may write to. A server of Norn locks the newest
//! ```
//!
//! The kernel releases all locks when their process exits, however it exits.

use std::fmt;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use norn_storage::FileName;

use crate::{DataDirPaths, entries, os};

/// Delay between attempts to take a lock, as in etcd. A successor process loses at most this much
/// time.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(50);

const MEMBER: &str = "member";
/// The lock file shared by Norn's programs.
const LOCK_FILE: &str = "member/.lock";
/// The file that etcd opens and locks first.
const DATABASE: &str = "member/snap/db";
const WAL_DIR: &str = "member/wal";

/// Why a data directory cannot be locked.
#[derive(Debug)]
pub enum LockError {
    /// Another process has locked this file.
    Held(PathBuf),
    Io(PathBuf, io::Error),
}

impl fmt::Display for LockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LockError::Held(path) => write!(
                f,
                "{} is locked: a server is running here. Stop it, or take a snapshot from it (nornctl snapshot save)",
                path.display()
            ),
            LockError::Io(path, error) => write!(f, "{}: {error}", path.display()),
        }
    }
}

impl std::error::Error for LockError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            LockError::Held(_) => None,
            LockError::Io(_, error) => Some(error),
        }
    }
}

impl From<LockError> for String {
    fn from(error: LockError) -> String {
        error.to_string()
    }
}

/// An exclusive lock on a data directory, released on drop.
#[derive(Debug)]
pub struct DirectoryLock {
    paths: DataDirPaths,
    _own: Option<File>,
    /// The directory `member`, as it was when a server locked it.
    member: Option<File>,
    etcd_locks: Mutex<EtcdFiles>,
}

/// Locks on the files that an etcd would lock.
#[derive(Debug, Default)]
struct EtcdFiles {
    /// etcd's database, if an etcd has run here.
    database: Option<File>,
    /// The newest WAL segment. `None` if there is no log yet or the holder is not a server.
    segment: Option<(PathBuf, File)>,
}

impl DirectoryLock {
    /// Locks a directory for a server, creating what is missing. Does not wait.
    ///
    /// # Errors
    /// Another process holds the lock, or the directory is not writable.
    pub fn for_server(paths: DataDirPaths) -> Result<DirectoryLock, LockError> {
        let member = paths.path(&FileName::new(MEMBER));
        entries::create_dir_durably(&member)
            .map_err(|error| LockError::Io(member.clone(), error))?;
        let member = Some(File::open(&member).map_err(|error| LockError::Io(member, error))?);

        let own = paths.path(&FileName::new(LOCK_FILE));
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&own)
            .map_err(|error| LockError::Io(own.clone(), error))?;
        check_locked(file.try_lock(), &own)?;

        let lock = DirectoryLock { paths, _own: Some(file), member, etcd_locks: Mutex::default() };
        lock.refresh()?;
        Ok(lock)
    }

    /// Locks a directory for a tool. Creates nothing, because a tool may be read-only.
    ///
    /// # Errors
    /// Another process still holds the lock after `timeout`.
    pub fn for_tool(paths: &DataDirPaths, timeout: Duration) -> Result<DirectoryLock, LockError> {
        retry_until_timeout(timeout, || {
            let own = lock_if_exists(&paths.path(&FileName::new(LOCK_FILE)))?;
            let database = lock_if_exists(&paths.path(&FileName::new(DATABASE)))?;
            let etcd_locks = Mutex::new(EtcdFiles { database, segment: None });
            Ok(DirectoryLock { paths: paths.clone(), _own: own, member: None, etcd_locks })
        })
    }

    /// Updates a server's locks after it has renamed files, by locking the newest segment.
    ///
    /// # Errors
    /// Another process is writing to the directory.
    pub fn refresh(&self) -> Result<(), LockError> {
        let mut etcd_locks = self.etcd_locks.lock().expect("no holder of this lock panics");
        let database = self.paths.path(&FileName::new(DATABASE));
        if etcd_locks.database.is_none() {
            etcd_locks.database = lock_if_exists(&database)?;
        }

        let Some(newest) = newest_segment(&self.paths.path(&FileName::new(WAL_DIR))) else {
            return Ok(());
        };
        // If the newest segment is older than the locked one, the locked one was removed. Keep it
        // so that `presence` detects that.
        if etcd_locks.segment.as_ref().is_none_or(|(path, _)| *path < newest) {
            let file = OpenOptions::new().write(true).open(&newest);
            let file = file.map_err(|error| LockError::Io(newest.clone(), error))?;
            lock_as_etcd(&file, &newest)?;
            etcd_locks.segment = Some((newest, file));
        }
        Ok(())
    }

    /// Like [`refresh`](Self::refresh), after the server has renamed `from`. If that was the locked
    /// segment, the server has given it up, and may create another with the same name.
    ///
    /// # Errors
    /// Another process is writing to the directory.
    pub fn refresh_after_rename(&self, from: &Path) -> Result<(), LockError> {
        let mut etcd_locks = self.etcd_locks.lock().expect("no holder of this lock panics");
        etcd_locks.segment.take_if(|(path, _)| path.starts_with(from));
        drop(etcd_locks);
        self.refresh()
    }

    /// A writable handle of the locked segment, if it was opened at `path`.
    pub fn segment_at(&self, path: &Path) -> Option<File> {
        let etcd_locks = self.etcd_locks.lock().expect("no holder of this lock panics");
        let (_, file) = etcd_locks.segment.as_ref().filter(|(locked, _)| locked == path)?;
        file.try_clone().ok()
    }

    /// Checks that a server's paths still refer to the files that it has locked. Writes to an
    /// unlinked file succeed but are lost when the process exits.
    pub fn presence(&self) -> Presence {
        let is_gone = |file: &File, path: &Path| match (file.metadata(), std::fs::metadata(path)) {
            (Ok(held), Ok(named)) => (held.dev(), held.ino()) != (named.dev(), named.ino()),
            (_, Err(error)) => error.kind() == io::ErrorKind::NotFound,
            (Err(_), Ok(_)) => false,
        };
        let member = self.paths.path(&FileName::new(MEMBER));
        if self.member.as_ref().is_some_and(|dir| is_gone(dir, &member)) {
            return Presence::DirectoryGone;
        }

        // The thread that writes the log takes this lock, so it is not held during a `stat`.
        let etcd_locks = self.etcd_locks.lock().expect("no holder of this lock panics");
        let segment =
            etcd_locks.segment.as_ref().map(|(path, file)| (path.clone(), file.try_clone()));
        drop(etcd_locks);
        match segment {
            Some((path, Ok(file))) if is_gone(&file, &path) => Presence::SegmentGone,
            _ => Presence::Intact,
        }
    }
}

/// Result of [`DirectoryLock::presence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Intact,
    /// The newest segment of the log was removed or replaced.
    SegmentGone,
    /// The data directory was removed, renamed or unmounted.
    DirectoryGone,
}

/// Takes a shared lock that keeps etcd from writing to a database while it is being read.
///
/// # Errors
/// An etcd still holds the file after `timeout`.
pub fn lock_for_reading(file: &File, path: &Path, timeout: Duration) -> Result<(), LockError> {
    retry_until_timeout(timeout, || match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(LockError::Held(path.to_owned())),
        // On a file system without locks, no etcd can be running.
        _ => Ok(()),
    })
}

fn retry_until_timeout<T>(
    timeout: Duration,
    mut take: impl FnMut() -> Result<T, LockError>,
) -> Result<T, LockError> {
    let start = Instant::now();
    loop {
        match take() {
            Err(LockError::Held(_)) if start.elapsed() < timeout => {
                std::thread::sleep(RETRY_INTERVAL);
            }
            taken => return taken,
        }
    }
}

/// Locks a file, or returns `None` if it does not exist.
fn lock_if_exists(path: &Path) -> Result<Option<File>, LockError> {
    if !path.is_file() {
        return Ok(None);
    }

    // On NFS, an exclusive lock needs write access. Without that access, a shared lock still
    // excludes every writer.
    if let Ok(file) = OpenOptions::new().read(true).write(true).open(path) {
        check_locked(file.try_lock(), path)?;
        return Ok(Some(file));
    }

    let file = File::open(path).map_err(|error| LockError::Io(path.to_owned(), error))?;
    check_locked(file.try_lock_shared(), path)?;
    Ok(Some(file))
}

fn check_locked(result: Result<(), TryLockError>, path: &Path) -> Result<(), LockError> {
    result.map_err(|error| match error {
        TryLockError::WouldBlock => LockError::Held(path.to_owned()),
        TryLockError::Error(error) => LockError::Io(path.to_owned(), error),
    })
}

/// The directory that has the member's WAL, if `wal_dir` has none: the default one, or one that was
/// moved into `wal_dir` instead of onto it.
pub fn misplaced_wal(data_dir: &Path, wal_dir: &Path) -> Option<PathBuf> {
    let candidates = [data_dir.join(WAL_DIR), wal_dir.join("wal")];
    let found = candidates.into_iter().find(|dir| newest_segment(dir).is_some());
    found.filter(|_| newest_segment(wal_dir).is_none())
}

/// The newest WAL segment. Names are fixed-width hexadecimal numbers, so they sort oldest first.
fn newest_segment(log: &Path) -> Option<PathBuf> {
    let paths = std::fs::read_dir(log).ok()?.filter_map(|entry| Some(entry.ok()?.path()));
    paths.filter(|path| path.extension().is_some_and(|ending| ending == "wal")).max()
}

/// Locks a WAL segment as etcd does. The other files use `flock`.
fn lock_as_etcd(file: &File, path: &Path) -> Result<(), LockError> {
    match os::try_lock_as_etcd(file) {
        Err(TryLockError::WouldBlock) => Err(LockError::Held(path.to_owned())),
        // The file system does not support these locks. Then etcd cannot hold one either, and the
        // other locks still apply.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc;

    use super::*;

    fn temp_member_dir() -> (tempfile::TempDir, DataDirPaths) {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("member/snap")).unwrap();
        std::fs::create_dir_all(dir.path().join("member/wal")).unwrap();
        let paths = DataDirPaths::new(dir.path());
        (dir, paths)
    }

    fn held_file_name(refused: Result<DirectoryLock, LockError>) -> String {
        match refused {
            Err(LockError::Held(path)) => path.file_name().unwrap().to_string_lossy().into_owned(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn servers_and_tools_exclude_each_other() {
        let (_dir, paths) = temp_member_dir();
        let server = DirectoryLock::for_server(paths.clone()).unwrap();
        assert_eq!(held_file_name(DirectoryLock::for_server(paths.clone())), ".lock");
        assert_eq!(held_file_name(DirectoryLock::for_tool(&paths, Duration::ZERO)), ".lock");
        drop(server);
        let tool = DirectoryLock::for_tool(&paths, Duration::ZERO).unwrap();
        assert_eq!(held_file_name(DirectoryLock::for_server(paths.clone())), ".lock");
        drop(tool);
        assert!(DirectoryLock::for_server(paths).is_ok());
    }

    /// NFS rejects an exclusive `flock` on a descriptor that is not open for writing.
    #[test]
    fn exclusively_locked_files_are_open_for_writing() {
        let (dir, paths) = temp_member_dir();
        std::fs::write(dir.path().join(DATABASE), "data").unwrap();
        let check = |lock: DirectoryLock| {
            let DirectoryLock { _own: own, etcd_locks, .. } = lock;
            for file in [own, etcd_locks.into_inner().unwrap().database] {
                let flags = fcntl(file.unwrap(), FcntlArg::F_GETFL).unwrap();
                assert_ne!(flags & libc::O_ACCMODE, libc::O_RDONLY);
            }
        };
        check(DirectoryLock::for_server(paths.clone()).unwrap());
        check(DirectoryLock::for_tool(&paths, Duration::ZERO).unwrap());
    }

    #[test]
    fn detects_etcd_locks_on_database_and_wal() {
        let (dir, paths) = temp_member_dir();
        let database = dir.path().join("member/snap/db");
        std::fs::write(&database, "data").unwrap();
        let etcd = File::open(&database).unwrap();
        etcd.try_lock().unwrap();
        assert_eq!(held_file_name(DirectoryLock::for_server(paths.clone())), "db");
        assert_eq!(held_file_name(DirectoryLock::for_tool(&paths, Duration::ZERO)), "db");
        drop(etcd);
        for name in ["1.wal", "2.wal", "0.tmp"] {
            std::fs::write(dir.path().join("member/wal").join(name), "").unwrap();
        }
        let path = dir.path().join("member/wal/2.wal");
        let etcd = OpenOptions::new().write(true).open(&path).unwrap();
        lock_as_etcd(&etcd, &path).unwrap();
        assert_eq!(held_file_name(DirectoryLock::for_server(paths.clone())), "2.wal");
        drop(etcd);
        assert!(DirectoryLock::for_server(paths).is_ok());
        assert_eq!(std::fs::read(&database).unwrap(), b"data");
    }

    #[test]
    fn segment_that_the_server_has_renamed_is_not_missed() {
        let (dir, paths) = temp_member_dir();
        let log = |name: &str| dir.path().join("member/wal").join(name);
        std::fs::write(log("1.wal"), "").unwrap();
        std::fs::write(log("0.tmp"), "").unwrap();
        let server = DirectoryLock::for_server(paths).unwrap();
        for (from, to) in [("1.wal", "1.wal.broken"), ("0.tmp", "1.wal")] {
            std::fs::rename(log(from), log(to)).unwrap();
            server.refresh_after_rename(&log(from)).unwrap();
            assert_eq!(server.presence(), Presence::Intact);
        }
        std::fs::remove_file(log("1.wal")).unwrap();
        assert_eq!(server.presence(), Presence::SegmentGone);
    }

    #[test]
    fn the_newest_segment_is_locked_and_its_removal_is_noticed() {
        let (dir, paths) = temp_member_dir();
        let log = |name: &str| dir.path().join("member/wal").join(name);
        let is_free = |name: &str| {
            let file = OpenOptions::new().write(true).open(log(name)).unwrap();
            lock_as_etcd(&file, &log(name)).is_ok()
        };
        std::fs::write(log("1.wal"), "").unwrap();
        let server = DirectoryLock::for_server(paths).unwrap();
        assert!(!is_free("1.wal"));
        std::fs::write(log("2.wal"), "").unwrap();
        server.refresh().unwrap();
        assert!(!is_free("2.wal"));
        assert!(is_free("1.wal"), "old segments can be removed");
        std::fs::remove_file(log("1.wal")).unwrap();
        assert_eq!(server.presence(), Presence::Intact);
        std::fs::remove_file(log("2.wal")).unwrap();
        assert_eq!(server.presence(), Presence::SegmentGone);
        std::fs::rename(dir.path().join("member"), dir.path().join("moved")).unwrap();
        assert_eq!(server.presence(), Presence::DirectoryGone);
    }
}
