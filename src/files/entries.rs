//! The file operations that differ between file systems, for all programs. Each has a fallback for
//! network shares, mounted buckets and overlays, which lack a system call or restrict it.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown};
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::os;

/// The directory that holds `path`.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Whether a call failed because the kernel or the file system does not implement it.
fn is_unsupported(error: &io::Error) -> bool {
    // The last two are the same only on Linux.
    let unsupported = [Errno::INVAL, Errno::NOSYS, Errno::OPNOTSUPP, Errno::NOTSUP];
    Errno::from_io_error(error).is_some_and(|errno| unsupported.contains(&errno))
}

/// Like [`is_unsupported`], for calls that some file systems and system call filters deny instead.
fn is_unavailable(error: &io::Error) -> bool {
    is_unsupported(error) || error.kind() == ErrorKind::PermissionDenied
}

fn is_dir(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|entry| entry.is_dir())
}

/// Creates or truncates a file that only its owner can read.
pub fn create_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(path)
}

/// Creates a directory and its missing parents, which only their owner can read. They are not
/// durable yet.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Lets only its owner enter an existing directory.
pub fn make_private(dir: &Path) -> io::Result<()> {
    fs::set_permissions(dir, fs::Permissions::from_mode(0o700))
}

/// Like [`create_dir`], and makes the name of each new directory durable. An empty directory counts
/// as new: a script or an interrupted start may have just created it.
pub fn create_dir_durably(dir: &Path) -> io::Result<()> {
    let is_new = |dir: &&Path| match fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == ErrorKind::NotFound && !dir.as_os_str().is_empty(),
    };
    let new: Vec<&Path> = dir.ancestors().take_while(is_new).collect();
    create_dir(dir)?;

    for dir in new {
        // Unlike `Path::parent`, this is also right for a symbolic link.
        match sync_dir(&dir.join("..")) {
            // The parent of a volume need not be writable.
            Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// Makes the names in a directory durable. Does nothing on a file system that cannot sync
/// directories, or in a directory that this user may write to but not read.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    match File::open(dir).map(|dir| dir.sync_all()) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        Ok(Err(error)) if is_unsupported(&error) => Ok(()),
        synced => synced?,
    }
}

/// Preallocates a file. If the file system does not, it only extends the file, and the space is
/// allocated when data is written.
pub fn reserve(file: &File, len: u64) -> io::Result<()> {
    if try_reserve(file, len)? || file.metadata()?.len() >= len {
        Ok(())
    } else {
        file.set_len(len)
    }
}

/// Preallocates a file. Returns `false` if the file system has not done that.
pub fn try_reserve(file: &File, len: u64) -> io::Result<bool> {
    match os::preallocate(file, len) {
        // An interrupted call is not repeated: tmpfs starts over each time, so under a profiler's
        // signals it would never finish.
        Err(error) if is_unsupported(&error) || error.kind() == ErrorKind::Interrupted => Ok(false),
        reserved => reserved.map(|()| true),
    }
}

/// Changes the owner of an entry, without following a link. Does nothing on a file system without
/// owners, or without the permission.
pub fn set_owner(path: &Path, uid: u32, gid: u32) -> io::Result<()> {
    match lchown(path, Some(uid), Some(gid)) {
        Err(error) if is_unavailable(&error) => Ok(()),
        changed => changed,
    }
}

/// Copies a file's content into a private file, without syncing it. Unlike `fs::copy`, it does not
/// copy the mode, which may be read-only, and which a share may refuse to set.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    io::copy(&mut File::open(from)?, &mut create_file(to)?).map(drop)
}

/// Gives a file a second name. Returns `false` if that is not possible, so that it must be copied.
///
/// # Errors
/// `from` is missing, or `to` exists.
pub fn try_link(from: &Path, to: &Path) -> io::Result<bool> {
    match fs::hard_link(from, to) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists) => {
            Err(error)
        }
        linked => Ok(linked.is_ok()),
    }
}

/// Makes a hard link, or a [`copy`] where links are not possible.
pub fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    if try_link(from, to)? { Ok(()) } else { copy(from, to) }
}

/// Renames a file or directory.
///
/// An overlay cannot rename a directory of a lower layer, an SMB share none in which a file is
/// open, and some mounted buckets none at all. Its entries are then moved one by one, so a crash
/// may leave some under each name.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let is_refusal = |error: &io::Error| {
        matches!(Errno::from_io_error(error), Some(Errno::XDEV | Errno::ACCESS | Errno::OPNOTSUPP))
    };
    match fs::rename(from, to) {
        Err(error) if is_refusal(&error) && is_dir(from) => move_entries(from, to),
        renamed => renamed,
    }
}

/// Renames a file or directory unless `to` exists, even if another process is creating it.
///
/// # Errors
/// Of the kind `AlreadyExists` if `to` exists, and `Unsupported` if the file system cannot check
/// that atomically.
pub fn rename_exclusive(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE).map_err(io::Error::from) {
        Err(error) if is_unavailable(&error) => {}
        renamed => return renamed,
    }

    // NFS lacks the flag, but has links. No file system has them for directories.
    match fs::hard_link(from, to) {
        Ok(()) => fs::remove_file(from),
        Err(error) if is_unavailable(&error) || error.kind() == ErrorKind::TooManyLinks => {
            Err(io::Error::new(ErrorKind::Unsupported, error))
        }
        Err(error) => Err(error),
    }
}

/// Like [`rename_exclusive`], but where that is unsupported, it checks first and then renames.
pub fn rename_no_replace(from: &Path, to: &Path) -> io::Result<()> {
    match rename_exclusive(from, to) {
        Err(error) if error.kind() == ErrorKind::Unsupported => match to.symlink_metadata() {
            Ok(_) => Err(Errno::EXIST.into()),
            Err(error) if error.kind() == ErrorKind::NotFound => rename(from, to),
            Err(error) => Err(error),
        },
        renamed => renamed,
    }
}

/// Swaps the names of two entries atomically. Returns `false` if the file system cannot.
pub fn try_exchange(one: &Path, other: &Path) -> io::Result<bool> {
    match renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE).map_err(io::Error::from) {
        Err(error) if is_unavailable(&error) => Ok(false),
        exchanged => exchanged.map(|()| true),
    }
}

fn move_entries(from: &Path, to: &Path) -> io::Result<()> {
    // Like rename(2), this replaces only an empty directory.
    match fs::remove_dir(to) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => DirBuilder::new().mode(0o700).create(to)?,
    }

    let names = fs::read_dir(from)?.map(|entry| Ok(entry?.file_name()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    // A fixed order limits the states that a crash can leave.
    names.sort();
    for name in names {
        rename(&from.join(&name), &to.join(&name))?;
    }

    sync_dir(to)?;
    fs::remove_dir(from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preallocation_never_shortens_a_file() {
        let file = tempfile::tempfile().unwrap();

        for len in [8_192, 4_096] {
            reserve(&file, len).unwrap();
            assert_eq!(file.metadata().unwrap().len(), 8_192);
        }
    }

    #[test]
    fn moving_entries_has_the_result_of_a_rename() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for file in ["from/a", "from/below/b", "taken/a"] {
            create_dir(at(file).parent().unwrap()).unwrap();
            fs::write(at(file), file).unwrap();
        }
        let refused = move_entries(&at("from"), &at("taken")).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::DirectoryNotEmpty);
        move_entries(&at("from"), &at("to")).unwrap();
        assert!(!at("from").exists());
        for (file, text) in [("to/a", "from/a"), ("to/below/b", "from/below/b")] {
            assert_eq!(fs::read_to_string(at(file)).unwrap(), text);
        }
    }
}
