//! Where members' files are: in a data directory, or where a remedy or a recovery has moved them.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use norn_command::temporary::Temporary;
use norn_files::entries::parent;

use crate::data_dir::{has_member_files, source};
use crate::files::FileError;

/// A store with one of these files was intact when other data took its place.
const KEPT_MARKERS: [&str; 2] = ["contradicted", "replaced"];

/// The files of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Location {
    /// A directory that a server can start on.
    DataDir(PathBuf),
    /// A directory `member` under another name, such as `member.old-1`.
    MovedAside(PathBuf),
}

impl Location {
    pub(super) fn of(dir: &Path) -> Location {
        if dir.join("member").exists() || !has_member_files(dir) {
            Location::DataDir(dir.to_owned())
        } else if dir.ends_with("member") {
            Location::DataDir(parent(dir).to_owned())
        } else {
            Location::MovedAside(dir.to_owned())
        }
    }

    /// The stores in quarantine that may have the last copy of some writes.
    pub(super) fn kept_stores(&self) -> Vec<PathBuf> {
        let quarantine = self.member_dir().join("quarantine");
        let entries = std::fs::read_dir(quarantine).into_iter().flatten().flatten();
        let is_marked = |store: &PathBuf| KEPT_MARKERS.iter().any(|name| store.join(name).exists());

        let mut stores: Vec<PathBuf> =
            entries.map(|entry| entry.path()).filter(is_marked).collect();
        stores.sort();
        stores
    }

    pub(super) fn path(&self) -> &Path {
        match self {
            Location::DataDir(path) | Location::MovedAside(path) => path,
        }
    }

    /// The data directory that the files are in.
    pub(super) fn data_dir(&self) -> &Path {
        match self {
            Location::DataDir(path) => path,
            Location::MovedAside(path) => parent(path),
        }
    }

    pub(super) fn member_dir(&self) -> PathBuf {
        match self {
            Location::DataDir(path) => path.join("member"),
            Location::MovedAside(path) => path.clone(),
        }
    }

    pub(super) fn has_data(&self) -> bool {
        has_member_files(&self.member_dir())
    }

    pub(super) fn is_same_as(&self, other: &Location) -> bool {
        is_same_file(&self.member_dir(), &other.member_dir())
    }

    /// When the member has last written to its WAL.
    pub(super) fn modified(&self) -> Option<SystemTime> {
        let segments = children(&self.member_dir().join("wal"));
        segments.iter().filter_map(|segment| segment.metadata().ok()?.modified().ok()).max()
    }

    /// Returns a data directory with these files.
    pub(super) fn to_data_dir(&self) -> Result<ReadableDir, FileError> {
        let Location::MovedAside(path) = self else {
            return Ok(ReadableDir { path: self.path().to_owned(), _link: None });
        };

        let member = path.canonicalize().map_err(FileError::at(path))?;
        let dir = source::temporary_dir()?;
        std::os::unix::fs::symlink(member, dir.path().join("member"))
            .map_err(FileError::at(dir.path()))?;

        Ok(ReadableDir { path: dir.path().to_owned(), _link: Some(dir) })
    }
}

/// A data directory, or a temporary one that links to files that were moved aside.
pub(super) struct ReadableDir {
    pub(super) path: PathBuf,
    _link: Option<Temporary>,
}

/// Finds the members that were moved aside in a data directory, and its own earlier versions
/// `DIR.old-*` beside it. The most recently used come first.
pub(super) fn find_earlier(data_dir: &Path) -> Vec<Location> {
    let starts_with = |path: &Path, prefix: &str| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix))
    };
    let is_moved_aside = |path: &PathBuf| {
        ["member.old", "member.before-recovery-"].iter().any(|prefix| starts_with(path, prefix))
    };

    let mut paths: Vec<PathBuf> = children(data_dir).into_iter().filter(is_moved_aside).collect();
    if let Some(name) = data_dir.file_name() {
        let prefix = format!("{}.old", name.to_string_lossy());
        paths.extend(
            children(parent(data_dir)).into_iter().filter(|path| starts_with(path, &prefix)),
        );
    }

    let mut found: Vec<Location> = paths.iter().map(|path| Location::of(path)).collect();
    found.retain(Location::has_data);
    found.sort_by_cached_key(|location| std::cmp::Reverse(location.modified()));
    found
}

/// Whether two paths name the same file or directory, which need not exist.
pub(super) fn is_same_file(one: &Path, other: &Path) -> bool {
    one == other || one.canonicalize().is_ok_and(|one| other.canonicalize().ok() == Some(one))
}

/// The entries of a directory, in the order of their names. Empty if it cannot be read.
pub(super) fn children(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();

    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}
