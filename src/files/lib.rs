//! A copy-on-write overlay disk: it reads from a lower directory and writes to an upper one, so a
//! tool never modifies the directory that it inspects.
//!
//! A file is copied up on its first write. Without a lower directory this is a plain synchronous
//! disk.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use norn_storage::{Completion, Disk, DiskBatch, DiskError, DiskOp, DiskQueue, DiskRead, FileName};

pub mod entries;
#[doc(hidden)]
pub mod lock;
mod os;

/// Maximum number of cached file handles, so that reading a long log opens each file once. Far
/// below the process's limit.
const OPEN_MAX: usize = 256;

/// The same for the files that are open for writing.
const WRITING_MAX: usize = 16;

/// The location of a data directory's files.
#[derive(Clone, Debug)]
pub struct DataDirPaths {
    pub data_dir: PathBuf,
    /// The directory of the `member/wal` files, if it is separate.
    pub wal_dir: Option<PathBuf>,
}

impl DataDirPaths {
    pub fn new(data_dir: &Path) -> DataDirPaths {
        DataDirPaths { data_dir: data_dir.to_owned(), wal_dir: None }
    }

    pub fn path(&self, file: &FileName) -> PathBuf {
        match (&self.wal_dir, file.as_str().strip_prefix("member/wal")) {
            (Some(wal_dir), Some("")) => wal_dir.clone(),
            (Some(wal_dir), Some(rest)) if rest.starts_with('/') => wal_dir.join(&rest[1..]),
            _ => self.data_dir.join(file.as_str()),
        }
    }
}

#[derive(Debug, Default)]
struct OverlayState {
    /// Files of the lower directory that were removed or renamed (whiteouts).
    whiteouts: BTreeSet<FileName>,
    open: HashMap<FileName, Arc<File>>,
    writing: BTreeMap<FileName, Writing>,
}

/// A file that is open for writing. Its writes are synced through this descriptor before it is
/// closed, because a close may be the only other call that reports their failure.
#[derive(Debug)]
struct Writing {
    handle: Arc<File>,
    is_dirty: bool,
}

/// A read handle of a [`LayeredDisk`].
#[derive(Clone, Debug)]
pub struct LayeredReader {
    /// The read-only lower directory, if any.
    lower: Option<Arc<DataDirPaths>>,
    upper: Arc<DataDirPaths>,
    syncs: bool,
    state: Arc<Mutex<OverlayState>>,
}

#[derive(Debug)]
pub struct LayeredDisk {
    files: LayeredReader,
    done: VecDeque<Completion>,
    /// Whether an operation of a batch has failed. Later batches depend on it and fail too.
    is_stopped: bool,
}

/// Converts an I/O error into a `DiskError`.
#[doc(hidden)]
pub fn to_disk_error(file: &FileName, action: &'static str, error: &io::Error) -> DiskError {
    match error.kind() {
        io::ErrorKind::NotFound => DiskError::NotFound { file: file.clone() },
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            DiskError::NoSpace { file: file.clone() }
        }
        _ => DiskError::Io { file: file.clone(), action, reason: error.to_string() },
    }
}

/// Copies everything on a small disk into a directory.
#[doc(hidden)]
pub fn copy_to_dir(disk: &impl DiskRead, to: &Path) -> io::Result<()> {
    let mut dirs = vec![FileName::new("")];
    while let Some(dir) = dirs.pop() {
        std::fs::create_dir_all(to.join(dir.as_str()))?;
        for name in disk.list(&dir).map_err(io::Error::other)? {
            let file = FileName::new(format!("{dir}/{name}").trim_start_matches('/'));
            match disk.len(&file).map_err(io::Error::other)? {
                Some(len) => {
                    let bytes = disk.read_at(&file, 0, len as usize).map_err(io::Error::other)?;
                    std::fs::write(to.join(file.as_str()), bytes)?;
                }
                None => dirs.push(file),
            }
        }
    }
    Ok(())
}

/// Whether `name` is `dir`, or something in it.
fn is_within(name: &FileName, dir: &FileName) -> bool {
    let rest = name.as_str().strip_prefix(dir.as_str());
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl LayeredReader {
    fn lock_state(&self) -> MutexGuard<'_, OverlayState> {
        self.state.lock().expect("no holder of this lock panics")
    }

    fn upper(&self, file: &FileName) -> PathBuf {
        self.upper.path(file)
    }

    /// The file's current path, in the upper or the lower directory.
    fn path(&self, file: &FileName) -> Option<PathBuf> {
        let upper = self.upper(file);
        if upper.exists() {
            return Some(upper);
        }
        let lower = self.lower.as_ref()?.path(file);
        (!self.lock_state().whiteouts.contains(file) && lower.exists()).then_some(lower)
    }

    fn handle(&self, file: &FileName) -> Result<Arc<File>, DiskError> {
        if let Some(handle) = self.lock_state().open.get(file) {
            return Ok(Arc::clone(handle));
        }

        let path = self.path(file).ok_or_else(|| DiskError::NotFound { file: file.clone() })?;
        let handle =
            Arc::new(File::open(path).map_err(|error| to_disk_error(file, "open", &error))?);

        let mut state = self.lock_state();
        if state.open.len() >= OPEN_MAX {
            state.open.clear();
        }
        state.open.insert(file.clone(), Arc::clone(&handle));
        Ok(handle)
    }

    fn make_parent(&self, file: &FileName) -> io::Result<PathBuf> {
        let path = self.upper(file);
        entries::create_dir(path.parent().expect("names are below the root"))?;
        Ok(path)
    }

    /// The descriptor for the next write to a file.
    fn writable(&self, file: &FileName) -> Result<Arc<File>, DiskError> {
        if let Some(writing) = self.lock_state().writing.get_mut(file) {
            writing.is_dirty = true;
            return Ok(Arc::clone(&writing.handle));
        }

        if self.lock_state().writing.len() >= WRITING_MAX {
            self.close(|_| true)?;
        }

        let handle = Arc::new(self.open_writable(file)?);
        let writing = Writing { handle: Arc::clone(&handle), is_dirty: true };
        self.lock_state().writing.insert(file.clone(), writing);
        Ok(handle)
    }

    fn sync(&self, file: &FileName) -> Result<(), DiskError> {
        let handle = self.lock_state().writing.get_mut(file).map(|writing| {
            writing.is_dirty = false;
            Arc::clone(&writing.handle)
        });

        let handle = handle.map_or_else(|| File::open(self.upper(file)).map(Arc::new), Ok);
        let synced = handle.and_then(|handle| handle.sync_data());
        synced.map_err(|error| to_disk_error(file, "sync", &error))
    }

    /// Only a start reads a finished segment of the log, so its pages can serve the next one.
    fn evict(&self, file: &FileName) {
        let handle = self.lock_state().writing.get(file).map(|writing| Arc::clone(&writing.handle));

        if let Some(handle) = handle {
            os::evict(&handle);
        }
    }

    /// Closes some of the files that are open for writing.
    fn close(&self, is_closed: impl Fn(&FileName) -> bool) -> Result<(), DiskError> {
        let closed: Vec<_> =
            self.lock_state().writing.extract_if(.., |file, _| is_closed(file)).collect();

        for (file, writing) in closed.iter().filter(|(_, writing)| writing.is_dirty && self.syncs) {
            writing.handle.sync_data().map_err(|error| to_disk_error(file, "sync", &error))?;
        }
        Ok(())
    }

    /// Opens the file for writing in the upper directory, copying it up first if necessary.
    fn open_writable(&self, file: &FileName) -> Result<File, DiskError> {
        let upper = self.upper(file);
        if !upper.exists() {
            let lower =
                self.path(file).ok_or_else(|| DiskError::NotFound { file: file.clone() })?;
            self.make_parent(file)
                .and_then(|upper| entries::copy(&lower, &upper))
                .map_err(|error| to_disk_error(file, "copy", &error))?;
            self.lock_state().open.remove(file);
        }

        OpenOptions::new()
            .write(true)
            .open(upper)
            .map_err(|error| to_disk_error(file, "open", &error))
    }

    /// Copies a file, or a directory with everything in it, into the upper directory, and adds the
    /// names to `names`.
    fn copy_up(&self, file: &FileName, names: &mut Vec<FileName>) -> Result<(), DiskError> {
        if self.path(file).is_some_and(|path| path.is_dir()) {
            entries::create_dir(&self.upper(file))
                .map_err(|error| to_disk_error(file, "create", &error))?;
            for name in self.list(file)? {
                self.copy_up(&FileName::new(format!("{file}/{name}")), names)?;
            }
        } else {
            drop(self.open_writable(file)?);
        }
        names.push(file.clone());
        Ok(())
    }

    fn is_dir(&self, file: &FileName) -> bool {
        file.as_str().is_empty() || self.path(file).is_some_and(|path| path.is_dir())
    }

    /// Rejects operations that a file system would reject if the two directories were one.
    fn check(&self, op: &DiskOp) -> Result<(), DiskError> {
        let conflict = |file: &FileName, action| {
            let reason = "the name is taken, or the directory is not empty".to_owned();
            Err(DiskError::Io { file: file.clone(), action, reason })
        };
        let is_non_empty_dir =
            |dir| Ok::<_, DiskError>(self.is_dir(dir) && !self.list(dir)?.is_empty());

        match op {
            DiskOp::Create { file } if !self.is_dir(&parent(file)) => {
                Err(DiskError::NotFound { file: file.clone() })
            }
            DiskOp::Create { file } if self.is_dir(file) => conflict(file, "create"),
            DiskOp::MakeDir { dir } if self.path(dir).is_some() && !self.is_dir(dir) => {
                conflict(dir, "create")
            }
            // A sync of an open file would also succeed after somebody has deleted it.
            DiskOp::Sync { file } | DiskOp::SyncDir { dir: file } if self.path(file).is_none() => {
                Err(DiskError::NotFound { file: file.clone() })
            }
            DiskOp::Remove { file } if is_non_empty_dir(file)? => conflict(file, "remove"),
            DiskOp::Rename { from, to }
                if self.path(from).is_some()
                    && self.path(to).is_some()
                    && (self.is_dir(from) != self.is_dir(to) || is_non_empty_dir(to)?) =>
            {
                conflict(to, "replace")
            }
            _ => Ok(()),
        }
    }

    fn run(&self, op: &DiskOp) -> Result<(), DiskError> {
        self.check(op)?;
        match op {
            DiskOp::MakeDir { dir } => entries::create_dir(&self.upper(dir))
                .map_err(|error| to_disk_error(dir, "create", &error)),
            DiskOp::Create { file } => {
                self.make_parent(file)
                    .and_then(|path| entries::create_file(&path))
                    .map_err(|error| to_disk_error(file, "create", &error))?;
                self.forget(file);
                Ok(())
            }
            DiskOp::Write { file, offset, data } => self
                .writable(file)?
                .write_all_at(data, *offset)
                .map_err(|error| to_disk_error(file, "write", &error)),
            DiskOp::Zero { file, offset, len } => self.zero(file, *offset, *len),
            DiskOp::SetLen { file, len } => self
                .writable(file)?
                .set_len(*len)
                .map_err(|error| to_disk_error(file, "truncate", &error)),
            DiskOp::Reserve { file, len } => self.grow(file, *len),
            DiskOp::Rename { from, to } => {
                if self.path(from).is_none() && self.path(to).is_some() {
                    return Ok(());
                }

                let mut moved = Vec::new();
                self.copy_up(from, &mut moved)?;
                // The handles are closed first: a share renames no directory with an open file.
                self.close(|name| is_within(name, from) || is_within(name, to))?;
                let mut state = self.lock_state();
                state.open.retain(|name, _| !is_within(name, from) && !is_within(name, to));
                self.make_parent(to)
                    .and_then(|path| entries::rename(&self.upper(from), &path))
                    .map_err(|error| to_disk_error(from, "rename", &error))?;
                if self.lower.is_some() {
                    state.whiteouts.extend(moved);
                }
                Ok(())
            }
            DiskOp::Remove { file } => {
                let path = self.upper(file);
                let removed = if path.is_dir() {
                    std::fs::remove_dir(path)
                } else {
                    std::fs::remove_file(path)
                };
                match removed {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        return Err(to_disk_error(file, "remove", &error));
                    }
                    _ => {}
                }

                self.forget(file);
                Ok(())
            }
            DiskOp::SyncDir { dir } if self.syncs => entries::sync_dir(&self.upper(dir))
                .map_err(|error| to_disk_error(dir, "sync", &error)),
            DiskOp::Sync { file } if self.syncs => self.sync(file),
            DiskOp::Sync { .. } | DiskOp::SyncDir { .. } => Ok(()),
            DiskOp::Close { file } => self.close(|name| name == file),
        }
    }

    /// Forgets a file that was removed or replaced.
    fn forget(&self, file: &FileName) {
        let mut state = self.lock_state();
        if self.lower.is_some() {
            state.whiteouts.insert(file.clone());
        }
        let handles = (state.open.remove(file), state.writing.remove(file));

        // Closing a large file that is removed takes long, so others must not wait for it.
        drop(state);
        drop(handles);
    }

    fn grow(&self, file: &FileName, to: u64) -> Result<(), DiskError> {
        let handle = self.writable(file)?;
        let len = handle.metadata().map_err(|error| to_disk_error(file, "stat", &error))?.len();
        handle.set_len(len.max(to)).map_err(|error| to_disk_error(file, "extend", &error))
    }

    fn zero(&self, file: &FileName, offset: u64, len: u64) -> Result<(), DiskError> {
        self.grow(file, offset + len)?;
        let handle = self.writable(file)?;

        let zeros = vec![0; len.min(1 << 20) as usize];
        let mut at = offset;
        while at < offset + len {
            let chunk = (offset + len - at).min(zeros.len() as u64);
            handle
                .write_all_at(&zeros[..chunk as usize], at)
                .map_err(|error| to_disk_error(file, "write", &error))?;
            at += chunk;
        }
        Ok(())
    }
}

fn parent(file: &FileName) -> FileName {
    FileName::new(file.as_str().rsplit_once('/').map_or("", |(dir, _)| dir))
}

impl DiskRead for LayeredReader {
    fn list(&self, dir: &FileName) -> Result<Vec<String>, DiskError> {
        let mut names = BTreeSet::new();
        let lower = self.lower.as_ref().map(|lower| lower.path(dir));
        for (path, is_lower) in [(Some(self.upper(dir)), false), (lower, true)] {
            let Some(path) = path else { continue };
            let entries = match std::fs::read_dir(path) {
                Ok(entries) => entries,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(to_disk_error(dir, "list", &error)),
            };
            for entry in entries {
                let entry = entry.map_err(|error| to_disk_error(dir, "list", &error))?;
                let name = entry.file_name().to_string_lossy().into_owned();
                let file = match dir.as_str() {
                    "" => FileName::new(&name),
                    dir => FileName::new(format!("{dir}/{name}")),
                };
                if !is_lower || !self.lock_state().whiteouts.contains(&file) {
                    names.insert(name);
                }
            }
        }
        Ok(names.into_iter().collect())
    }

    fn len(&self, file: &FileName) -> Result<Option<u64>, DiskError> {
        let Some(path) = self.path(file) else { return Ok(None) };
        let metadata =
            std::fs::metadata(path).map_err(|error| to_disk_error(file, "stat", &error))?;
        Ok(metadata.is_file().then_some(metadata.len()))
    }

    fn read_at(&self, file: &FileName, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        let handle = self.handle(file)?;
        let end = handle.metadata().map_err(|error| to_disk_error(file, "stat", &error))?.len();
        let available = usize::try_from(end.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut buffer = vec![0; len.min(available)];
        handle
            .read_exact_at(&mut buffer, offset)
            .map_err(|error| to_disk_error(file, "read", &error))?;
        Ok(Bytes::from(buffer))
    }
}

impl LayeredDisk {
    /// An overlay that reads `lower` and writes to `scratch`, which is temporary and never synced.
    pub fn overlay(lower: DataDirPaths, scratch: &Path) -> LayeredDisk {
        LayeredDisk::new(Some(lower), DataDirPaths::new(scratch), false)
    }

    /// A disk that reads and writes one directory, durably.
    pub fn plain(paths: DataDirPaths) -> LayeredDisk {
        LayeredDisk::new(None, paths, true)
    }

    fn new(lower: Option<DataDirPaths>, upper: DataDirPaths, syncs: bool) -> LayeredDisk {
        let lower = lower.map(Arc::new);
        let upper = Arc::new(upper);
        let files = LayeredReader { lower, upper, syncs, state: Arc::default() };
        LayeredDisk { files, done: VecDeque::new(), is_stopped: false }
    }

    /// The directory to show to users: the lower one, if there is one.
    pub fn display_path(&self) -> &Path {
        let paths = self.files.lower.as_ref().unwrap_or(&self.files.upper);
        &paths.data_dir
    }

    /// A second disk on the same files, whose batches another thread can run.
    #[doc(hidden)]
    pub fn another_queue(&self) -> LayeredDisk {
        LayeredDisk { files: self.files.clone(), done: VecDeque::new(), is_stopped: false }
    }

    pub fn reader(&self) -> LayeredReader {
        self.files.clone()
    }
}

norn_storage::reads_through! { LayeredDisk, files }

impl Disk for LayeredDisk {
    fn execute(&mut self, op: &DiskOp) -> Result<(), DiskError> {
        self.files.run(op)
    }

    fn submit(&mut self, batch: DiskBatch) {
        let mut ran = 0;
        let result = batch.ops.iter().try_for_each(|op| {
            if self.is_stopped {
                return Err(DiskError::Latched);
            }
            if let (DiskQueue::Log, DiskOp::Close { file }) = (batch.queue, op) {
                self.files.evict(file);
            }

            self.files.run(op)?;
            ran += 1;
            Ok(())
        });

        self.is_stopped |= !matches!(result, Ok(()) | Err(DiskError::NoSpace { .. }));
        self.done.push_back(Completion { id: batch.id, ran, result });
    }

    fn poll(&mut self) -> Option<Completion> {
        self.done.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn satisfies_the_disk_contract() {
        let mut dirs = Vec::new();
        let mut dir = || {
            dirs.push(tempfile::tempdir().unwrap());
            dirs.last().unwrap().path().to_owned()
        };
        norn_storage::contract::check_operations(|| LayeredDisk::plain(DataDirPaths::new(&dir())));
        norn_storage::contract::check_operations(|| {
            LayeredDisk::overlay(DataDirPaths::new(&dir()), &dir())
        });
        let next = |disk: &mut LayeredDisk| disk.poll().unwrap();
        norn_storage::contract::check_batches(
            || LayeredDisk::plain(DataDirPaths::new(&dir())),
            next,
        );
    }

    #[test]
    fn sync_fails_once_the_file_has_been_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = LayeredDisk::plain(DataDirPaths::new(dir.path()));
        let file = FileName::new("log");

        disk.execute(&DiskOp::Create { file: file.clone() }).unwrap();
        disk.execute(&DiskOp::Write { file: file.clone(), offset: 0, data: "x".into() }).unwrap();
        std::fs::remove_file(dir.path().join("log")).unwrap();

        assert!(matches!(disk.execute(&DiskOp::Sync { file }), Err(DiskError::NotFound { .. })));
    }

    #[test]
    fn lower_directory_is_never_modified() {
        let below = tempfile::tempdir().unwrap();
        let above = tempfile::tempdir().unwrap();
        for name in ["a", "b", "c"] {
            std::fs::write(below.path().join(name), name).unwrap();
        }
        let mut disk = LayeredDisk::overlay(DataDirPaths::new(below.path()), above.path());
        let name = |text: &str| FileName::new(text);
        let data = Bytes::from_static(b"xy");
        for op in [
            DiskOp::Write { file: name("a"), offset: 1, data },
            DiskOp::Rename { from: name("b"), to: name("d") },
            DiskOp::Remove { file: name("c") },
            DiskOp::Create { file: name("e") },
        ] {
            disk.execute(&op).unwrap();
        }
        assert_eq!(disk.list(&name("")).unwrap(), ["a", "d", "e"]);
        assert_eq!(disk.read_at(&name("a"), 0, 9).unwrap(), "axy");
        assert_eq!(disk.read_at(&name("d"), 0, 9).unwrap(), "b");
        assert_eq!(disk.len(&name("c")), Ok(None));
        assert!(matches!(disk.read_at(&name("b"), 0, 1), Err(DiskError::NotFound { .. })));
        for name in ["a", "b", "c"] {
            assert_eq!(std::fs::read_to_string(below.path().join(name)).unwrap(), name);
        }
        assert!(!below.path().join("e").exists());
    }

    #[test]
    fn directory_rename_replaces_a_lower_directory() {
        let below = tempfile::tempdir().unwrap();
        let above = tempfile::tempdir().unwrap();
        std::fs::create_dir(below.path().join("rev")).unwrap();
        for name in ["f", "g"] {
            std::fs::write(below.path().join("rev").join(name), "old").unwrap();
        }
        let mut disk = LayeredDisk::overlay(DataDirPaths::new(below.path()), above.path());
        let name = |text: &str| FileName::new(text);
        for op in [
            DiskOp::MakeDir { dir: name("rev.next") },
            DiskOp::Create { file: name("rev.next/f") },
            DiskOp::Write { file: name("rev.next/f"), offset: 0, data: "new".into() },
        ] {
            disk.execute(&op).unwrap();
        }
        assert_eq!(disk.read_at(&name("rev/f"), 0, 9).unwrap(), "old");
        for (from, to) in [("rev", "rev.old"), ("rev.next", "rev")] {
            disk.execute(&DiskOp::Rename { from: name(from), to: name(to) }).unwrap();
        }
        assert_eq!(disk.read_at(&name("rev/f"), 0, 9).unwrap(), "new");
        assert_eq!(disk.list(&name("rev")).unwrap(), ["f"]);
        assert_eq!(disk.read_at(&name("rev.old/g"), 0, 9).unwrap(), "old");
        assert_eq!(disk.list(&name("")).unwrap(), ["rev", "rev.old"]);
        assert_eq!(std::fs::read_to_string(below.path().join("rev/g")).unwrap(), "old");
    }

    #[test]
    fn wal_dir_overrides_member_wal() {
        let paths = DataDirPaths { data_dir: "/d".into(), wal_dir: Some("/w".into()) };
        for (name, path) in [
            ("member/wal", "/w"),
            ("member/wal/1.wal", "/w/1.wal"),
            ("member/walrus", "/d/member/walrus"),
            ("member/snap/db", "/d/member/snap/db"),
        ] {
            assert_eq!(paths.path(&FileName::new(name)), Path::new(path));
        }
    }
}
