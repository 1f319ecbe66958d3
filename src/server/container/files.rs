//! The read-only view of the file system on which the decisions depend.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

/// The largest file that is read. The list of mounts is the longest: a container with a hundred
/// thousand of them fits. The limit guards against a path such as `/dev/zero`.
const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileKind {
    Directory,
    Regular,
    /// A pipe, a socket or a device.
    Special,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Metadata {
    pub(super) kind: FileKind,
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// The permission bits.
    pub(super) mode: u32,
}

/// All methods follow symbolic links, and have the permissions of the container's user.
pub(super) trait FileSystem {
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;

    /// The names in a directory, in order. There are none if it cannot be listed.
    fn list(&self, dir: &Path) -> Vec<OsString>;

    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// The path of an existing file, without symbolic links.
    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf>;

    fn is_dir(&self, path: &Path) -> bool {
        self.metadata(path).is_ok_and(|metadata| metadata.kind == FileKind::Directory)
    }

    fn is_file(&self, path: &Path) -> bool {
        self.metadata(path).is_ok_and(|metadata| metadata.kind == FileKind::Regular)
    }

    /// Resolves symbolic links and `..` in an absolute path, whose last parts may not exist yet.
    fn resolve(&self, path: &Path) -> PathBuf {
        let mut resolved = PathBuf::new();
        for component in path.components() {
            if component == Component::ParentDir {
                resolved.pop();
                continue;
            }

            resolved.push(component);
            if let Ok(target) = self.canonicalize(&resolved) {
                resolved = target;
            }
        }

        resolved
    }
}

pub(super) struct RealFileSystem;

impl FileSystem for RealFileSystem {
    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let metadata = std::fs::metadata(path)?;
        let kind = match metadata.file_type() {
            file_type if file_type.is_dir() => FileKind::Directory,
            file_type if file_type.is_file() => FileKind::Regular,
            _ => FileKind::Special,
        };

        Ok(Metadata { kind, uid: metadata.uid(), gid: metadata.gid(), mode: metadata.mode() })
    }

    fn list(&self, dir: &Path) -> Vec<OsString> {
        let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
        let mut names: Vec<OsString> = entries.flatten().map(|entry| entry.file_name()).collect();

        names.sort();
        names
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;

        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        Ok(bytes)
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        std::fs::canonicalize(path)
    }
}
