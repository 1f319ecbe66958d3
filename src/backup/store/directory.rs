//! A directory as an object store. Operations run on other threads, so that an fsync does not delay
//! the watch.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use norn_archive::format::{Name, OBJECT_BYTES_MAX};
use norn_archive::ports::{ObjectStore, StoreFuture};
use norn_command::temporary::Temporary;
use norn_files::entries;
use walkdir::WalkDir;

use super::mounts::{MountTables, Mounts};

/// An object is written under a name with this prefix in the root, and then renamed. The next
/// upload removes those of killed processes.
const UPLOAD_PREFIX: &str = ".nornbackup-upload-";
/// An upload that is older than this is abandoned, even if no lock shows that.
const UPLOAD_AGE_MAX: Duration = Duration::from_secs(3600);
/// The depth of an object's name. Deeper files are not listed.
const DEPTH_MAX: usize = 4;

pub(crate) struct Directory {
    root: PathBuf,
    /// The mounts that a writer depends on. `None`: the directory is only read.
    mounts: Option<Arc<Mounts>>,
}

impl Directory {
    pub(crate) fn open(root: PathBuf, is_writable: bool) -> io::Result<Directory> {
        Directory::open_with(root, is_writable, MountTables::of_system())
    }

    fn open_with(root: PathBuf, is_writable: bool, tables: MountTables) -> io::Result<Directory> {
        let mut mounts = None;
        if is_writable {
            mounts = Some(Arc::new(Mounts::of(&root, tables)?));
            entries::create_dir_durably(&root)?;
        }

        for entry in fs::read_dir(&root)?.flatten().filter(|_| is_writable) {
            let age = entry.metadata().and_then(|file| file.modified()).map(|time| time.elapsed());
            if entry.file_name().to_string_lossy().starts_with(UPLOAD_PREFIX)
                && matches!(age, Ok(Ok(age)) if age > UPLOAD_AGE_MAX)
            {
                ignore_not_found(fs::remove_file(entry.path()))?;
            }
        }
        Ok(Directory { root, mounts })
    }

    /// Runs `operation` with the root and the object's path.
    fn spawn<T: Send + 'static>(
        &self,
        name: &str,
        operation: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> StoreFuture<'static, T> {
        let root = self.root.clone();
        let path = self.root.join(name);
        let mounts = self.mounts.clone();
        Box::pin(async move {
            let run = move || {
                let describe = |error: io::Error| {
                    let kind = match error.kind() {
                        ErrorKind::TimedOut | ErrorKind::StaleNetworkFileHandle => {
                            ErrorKind::TimedOut
                        }
                        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => ErrorKind::StorageFull,
                        ErrorKind::Unsupported => ErrorKind::Unsupported,
                        _ => ErrorKind::Other,
                    };
                    io::Error::new(kind, format!("{}: {error}", root.display()))
                };
                let check_mounts = || mounts.as_deref().map_or(Ok(()), Mounts::check);

                // The second check finds an operation that has gone to the directory underneath.
                check_mounts().map_err(describe)?;
                let result = operation(&root, &path).map_err(describe)?;
                check_mounts().map_err(describe)?;
                Ok(result)
            };
            tokio::task::spawn_blocking(run).await?
        })
    }
}

impl ObjectStore for Directory {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> StoreFuture<'a, bool> {
        self.spawn(name, move |root, path| write(root, path, &content, entries::rename_exclusive))
    }

    fn overwrite<'a>(&'a self, name: &'a str, content: Bytes) -> StoreFuture<'a, ()> {
        self.spawn(name, move |root, path| write(root, path, &content, entries::rename).map(drop))
    }

    fn read<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        self.spawn(name, |_, path| {
            let Some(file) = ignore_not_found(File::open(path))? else { return Ok(None) };
            let len = file.metadata()?.len().min(OBJECT_BYTES_MAX as u64);
            let mut content = Vec::with_capacity(len as usize);
            file.take(len).read_to_end(&mut content)?;
            Ok(Some(content.into()))
        })
    }

    fn list<'a>(&'a self, visit: &'a mut dyn FnMut(&str)) -> StoreFuture<'a, ()> {
        let names = self.spawn("", |root, _| list_files(root));
        Box::pin(async move {
            for name in names.await? {
                visit(&name);
            }
            Ok(())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        self.spawn(name, |root, path| {
            ignore_not_found(fs::remove_file(path))?;

            // This fails at the first directory that is not empty.
            let mut parents = path.ancestors().skip(1).take_while(|dir| *dir != root);
            let _ = parents.try_for_each(fs::remove_dir);
            Ok(())
        })
    }
}

/// Writes an object durably, and puts it in place with `rename`. Returns `false` if the name is
/// taken.
fn write(
    root: &Path,
    path: &Path,
    content: &[u8],
    rename: fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<bool> {
    // Create the file first. If the root is gone, this fails before the directories would be
    // created again.
    let upload = Temporary::file_beside(&root.join(UPLOAD_PREFIX))?;
    upload.as_file().write_all(content)?;
    upload.as_file().sync_all()?;

    let dir = entries::parent(path);
    if !dir.is_dir() {
        entries::create_dir_durably(dir)?;
    }
    let is_created = match rename(upload.path(), path) {
        Ok(()) => true,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => false,
        Err(error) => return Err(error),
    };

    // An existing object may be from an attempt that failed before this sync.
    entries::sync_dir(dir)?;
    Ok(is_created)
}

fn list_files(root: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    // The root of a volume has `lost+found`, which only root may read.
    let walk = WalkDir::new(root).follow_links(true).min_depth(1).max_depth(DEPTH_MAX).into_iter();
    for entry in walk.filter_entry(|entry| entry.file_name() != "lost+found") {
        let entry = match entry {
            Ok(entry) => entry,
            // Retention has removed a directory meanwhile.
            Err(error) if error.depth() > 0 && error.io_error().is_some_and(is_not_found) => {
                continue;
            }
            Err(error) if error.loop_ancestor().is_some() => continue,
            // Someone else's directory may be unreadable.
            Err(error) if error.path().is_some_and(|path| is_foreign(root, path)) => continue,
            Err(error) => {
                // An unreadable snapshot directory affects only that snapshot: list its manifest,
                // whose read then fails. Any other fails the listing, or an older revision would
                // pass for the latest.
                let dir = error.path().and_then(|path| path.strip_prefix(root).ok());
                let manifest = dir.map(|dir| format!("{}/manifest", dir.display()));
                let manifest = manifest.filter(|name| Name::parse(name).is_some());
                names.push(manifest.ok_or_else(|| with_path_and_cause(error))?);
                continue;
            }
        };

        let name = entry.path().strip_prefix(root).unwrap_or(entry.path()).to_string_lossy();
        if !entry.file_type().is_dir() && !name.starts_with(UPLOAD_PREFIX) {
            names.push(name.into_owned());
        }
    }
    Ok(names)
}

/// The library's own message leaves out the cause.
fn with_path_and_cause(error: walkdir::Error) -> io::Error {
    match (error.path(), error.io_error()) {
        (Some(path), Some(cause)) => {
            io::Error::new(cause.kind(), format!("{}: {cause}", path.display()))
        }
        _ => error.into(),
    }
}

fn is_foreign(root: &Path, path: &Path) -> bool {
    let top = path.strip_prefix(root).ok().and_then(|path| path.iter().next());
    top.is_some_and(|top| !top.to_string_lossy().starts_with("timeline-"))
}

fn is_not_found(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound
}

fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if is_not_found(&error) => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_listing_names_its_path_and_cause() {
        let root = tempfile::tempdir().unwrap();
        let link = root.path().join("timeline-1");
        std::os::unix::fs::symlink(&link, &link).unwrap();
        let cause = fs::metadata(&link).unwrap_err();

        let error = list_files(root.path()).unwrap_err();

        assert_eq!(error.to_string(), format!("{}: {cause}", link.display()));
    }

    /// A target in the directory `my disk`, with mount tables that the test writes.
    struct Machine(tempfile::TempDir);

    impl Machine {
        fn new() -> Machine {
            let machine = Machine(tempfile::tempdir().unwrap());
            fs::create_dir(machine.path("my disk")).unwrap();
            machine.set_mounts("mounts", 0);
            machine
        }

        fn path(&self, name: &str) -> PathBuf {
            self.0.path().canonicalize().unwrap().join(name)
        }

        /// Lists `count` file systems at `my disk` in a table.
        fn set_mounts(&self, table: &str, count: usize) {
            let entry = format!("nas:/b {} nfs rw 0 0\n", self.path("my\\040disk").display());
            let text = format!("# a /tmp\n/dev/a / ext4 rw 0 0\n{}", entry.repeat(count));
            fs::write(self.path(table), text).unwrap();
        }

        fn open(&self) -> io::Result<Directory> {
            let tables =
                MountTables { present: self.path("mounts"), configured: self.path("fstab") };
            Directory::open_with(self.path("my disk/norn"), true, tables)
        }
    }

    #[tokio::test]
    async fn nothing_is_written_underneath_a_lost_mount() {
        // The mount is there from the start, comes late, or covers another one.
        for (at_start, mounted) in [(1, 1), (0, 1), (2, 2)] {
            let machine = Machine::new();
            machine.set_mounts("mounts", at_start);
            let directory = machine.open().unwrap();
            machine.set_mounts("mounts", mounted);
            assert!(directory.create("first", Bytes::new()).await.unwrap());

            machine.set_mounts("mounts", mounted - 1);
            let error = directory.create("second", Bytes::new()).await.unwrap_err();
            assert!(error.to_string().contains("my disk is no longer mounted"), "{error}");
            assert!(directory.read("first").await.is_err());

            machine.set_mounts("mounts", mounted);
            assert!(directory.create("second", Bytes::new()).await.unwrap());
        }
    }

    #[test]
    fn target_is_not_created_underneath_a_configured_mount() {
        let machine = Machine::new();
        machine.set_mounts("fstab", 1);

        let error = machine.open().err().unwrap();
        assert!(error.to_string().contains("my disk is not mounted"), "{error}");
        assert!(!machine.path("my disk/norn").exists());

        machine.set_mounts("mounts", 1);
        machine.open().unwrap();
    }
}
