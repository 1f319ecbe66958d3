//! Temporary files and directories of a command. Only their owner can read them.
//!
//! | how the command ends | what removes them |
//! |---|---|
//! | it returns, with or without an error | dropping the [`Temporary`] |
//! | a signal, a panic or a broken pipe | [`remove_on_abnormal_exit`] |
//! | SIGKILL or a power loss | the next command that creates one for the same path |
//!
//! A [`Temporary`] holds a lock on its entry. The kernel releases it when the process ends, so an
//! unlocked entry has no owner.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};

use norn_words::TEMPORARY_INFIX;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::os;

const RANDOM_CHARS: usize = 6;
/// Attempts to remove a directory in which the command may still be creating files.
const REMOVAL_ATTEMPTS: usize = 10;

/// Paths of all [`Temporary`] values of this process.
static LIVE: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

fn live() -> MutexGuard<'static, Vec<PathBuf>> {
    LIVE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A file or directory that is removed when this value is dropped, unless it was renamed.
#[derive(Debug)]
pub struct Temporary {
    path: PathBuf,
    /// The open and locked entry.
    file: File,
}

impl Temporary {
    /// Creates the empty file `TARGET.tmp.norn-RANDOM`.
    pub fn file_beside(target: &Path) -> io::Result<Temporary> {
        Temporary::beside(target, create_file)
    }

    /// Creates the empty directory `TARGET.tmp.norn-RANDOM`.
    pub fn dir_beside(target: &Path) -> io::Result<Temporary> {
        Temporary::beside(target, create_dir)
    }

    /// Creates an empty file with exactly this name, replacing one that an earlier command left.
    ///
    /// # Errors
    /// Another command is using the file, or it cannot be created.
    pub fn file_at(path: &Path) -> io::Result<Temporary> {
        match try_lock(path) {
            Err(TryLockError::WouldBlock) => {
                return Err(io::Error::other("another process is writing to it"));
            }
            _lock => drop(fs::remove_file(path)),
        }
        Temporary::create(path, create_file)
    }

    fn beside(target: &Path, create: fn(&Path) -> io::Result<File>) -> io::Result<Temporary> {
        remove_abandoned(target);
        // The builder only chooses the name, and another one after `AlreadyExists`.
        let prefix = prefix(target);
        let mut builder = tempfile::Builder::new();
        builder.prefix(&prefix).rand_bytes(RANDOM_CHARS).disable_cleanup(true);
        Ok(builder.make_in(parent(target), |path| Temporary::create(path, create))?.into_file())
    }

    fn create(path: &Path, create: fn(&Path) -> io::Result<File>) -> io::Result<Temporary> {
        let mut live = live();
        let file = create(path)?;
        live.push(path.to_owned());
        drop(live);
        let temporary = Temporary { path: path.to_owned(), file };

        // A shared lock needs no write access, which a directory cannot have. Without support for
        // locks, no other command can take one either.
        let is_contended =
            matches!(temporary.file.try_lock_shared(), Err(TryLockError::WouldBlock));
        if is_contended || !temporary.is_in_place() {
            // Another command found the entry before it was locked, and took it for abandoned.
            return Err(ErrorKind::AlreadyExists.into());
        }
        Ok(temporary)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The open entry. A file is readable and writable.
    pub fn as_file(&self) -> &File {
        &self.file
    }

    /// Whether the path still names this entry.
    fn is_in_place(&self) -> bool {
        match (self.file.metadata(), self.path.symlink_metadata()) {
            (Ok(own), Ok(named)) => (own.dev(), own.ino()) == (named.dev(), named.ino()),
            _ => false,
        }
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let mut live = live();
        live.retain(|path| *path != self.path);
        if self.is_in_place() {
            // An entry that cannot be removed now is left to the next command.
            let _ = remove(&self.path);
        }
    }
}

/// Runs the renames that put temporary entries in place. A signal takes effect before or after
/// them, so a directory is never installed while it is being removed. `install` must not create or
/// drop a [`Temporary`].
pub fn uninterrupted<T>(install: impl FnOnce() -> T) -> T {
    let _live = live();
    install()
}

/// Removes the temporary entries for `target` whose process has ended.
pub fn remove_abandoned(target: &Path) {
    let prefix = prefix(target);
    for entry in fs::read_dir(parent(target)).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let random = name.as_encoded_bytes().strip_prefix(prefix.as_encoded_bytes());
        if random.is_some_and(|random| random.len() == RANDOM_CHARS)
            && let Ok(_lock) = try_lock(&entry.path())
        {
            // The entry may be another user's.
            let _ = remove(&entry.path());
        }
    }
}

/// Makes the process remove its temporary entries when it panics or cannot print, and before
/// SIGHUP, SIGINT or SIGTERM ends it. For commands that do not handle these signals themselves.
pub fn remove_on_abnormal_exit() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        // The hook for a failed print exits without unwinding.
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if let Ok(live) = LIVE.try_lock() {
                remove_all(&live);
            }
            previous_hook(panic);
        }));

        let (installed, wait) = std::sync::mpsc::channel::<()>();
        // The thread installs the handlers, so that signals keep their effect if it cannot start.
        let _ = std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
            let signals = Signals::new(fatal_signals());
            drop(installed);
            let Some(signal) = signals.ok().and_then(|mut all| all.forever().next()) else {
                return;
            };

            // The lock is held until the process has ended.
            let live = live();
            remove_all(&live);
            // The first process of a container cannot be ended by its own signal.
            if std::process::id() != 1 {
                let _ = signal_hook::low_level::emulate_default_handler(signal);
            }
            std::process::exit(128 + signal);
        });
        let _ = wait.recv();
    });
}

/// The termination signals that this process does not ignore, as it does SIGHUP under `nohup`.
fn fatal_signals() -> Vec<i32> {
    let is_fatal = |signal: &i32| os::is_signal_ignored(*signal) == Some(false);
    [SIGHUP, SIGINT, SIGTERM].into_iter().filter(is_fatal).collect()
}

fn remove_all(paths: &[PathBuf]) {
    for path in paths {
        for _ in 0..REMOVAL_ATTEMPTS {
            if !remove(path).is_err_and(|error| error.kind() == ErrorKind::DirectoryNotEmpty) {
                break;
            }
        }
    }
}

fn remove(path: &Path) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

/// Locks a regular file or a directory exclusively.
fn try_lock(path: &Path) -> Result<File, TryLockError> {
    let kind = path.symlink_metadata().map_err(TryLockError::Error)?.file_type();
    if !kind.is_file() && !kind.is_dir() {
        return Err(TryLockError::Error(ErrorKind::InvalidInput.into()));
    }
    // On NFS, an exclusive lock on a file needs write access.
    let file = OpenOptions::new().read(true).write(kind.is_file()).open(path);
    let file = file.map_err(TryLockError::Error)?;
    file.try_lock().map(|()| file)
}

fn create_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)
}

fn create_dir(path: &Path) -> io::Result<File> {
    DirBuilder::new().mode(0o700).create(path)?;
    File::open(path).map_err(|error| match fs::remove_dir(path) {
        // Another command took the new directory for abandoned.
        Err(gone) if gone.kind() == ErrorKind::NotFound => ErrorKind::AlreadyExists.into(),
        _ => error,
    })
}

fn prefix(target: &Path) -> OsString {
    let mut prefix = target.file_name().unwrap_or_default().to_owned();
    prefix.push(TEMPORARY_INFIX);
    prefix
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_private_and_removed_unless_renamed() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("target");
        let file = Temporary::file_beside(&target).unwrap();
        let tree = Temporary::dir_beside(&target).unwrap();
        let mode = |entry: &Temporary| entry.path().metadata().unwrap().mode() & 0o777;
        assert_eq!((mode(&file), mode(&tree)), (0o600, 0o700));
        fs::write(tree.path().join("below"), "").unwrap();
        fs::rename(file.path(), &target).unwrap();
        drop((file, tree));
        assert!(target.exists());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn only_abandoned_entries_are_swept() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let live = Temporary::dir_beside(&at("db")).unwrap();
        let others = ["db", "db.tmp", "db.tmp.norn-of-the-operator", "wal.tmp.norn-abc123"];
        for name in others.iter().chain(&["db.tmp.norn-abc123"]) {
            fs::write(at(name), "").unwrap();
        }
        fs::create_dir_all(at("db.tmp.norn-def456/below")).unwrap();
        remove_abandoned(&at("db"));
        assert!(live.path().exists() && others.iter().all(|name| at(name).exists()));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), others.len() + 1);
    }

    #[test]
    fn a_fixed_name_has_one_owner() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db.part");
        fs::write(&path, "left over").unwrap();
        let first = Temporary::file_at(&path).unwrap();
        let metadata = path.metadata().unwrap();
        assert_eq!((metadata.len(), metadata.mode() & 0o777), (0, 0o600));
        assert!(Temporary::file_at(&path).is_err());
        assert!(first.is_in_place());
    }
}
