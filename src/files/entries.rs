//! Creates, renames and syncs directory entries, also on file systems that lack a system call or
//! restrict it.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use nix::libc;

/// Creates or truncates a file that only its owner can read.
pub fn create_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(path)
}

/// Creates a directory and its missing parents, which only their owner can read. They are not
/// durable yet.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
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
            // The parent of a volume need not be readable or writable.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EACCES | libc::EROFS)) => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// Makes the names in a directory durable. Does nothing on a file system that cannot sync
/// directories.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    match File::open(dir)?.sync_all() {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::ENOTSUP)) => Ok(()),
        synced => synced,
    }
}

/// Renames a file or directory.
///
/// An overlay file system cannot rename a directory of a lower layer. Its entries are then moved
/// one by one, so a crash may leave some under each name.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error)
            if error.kind() == ErrorKind::CrossesDevices
                && from.symlink_metadata().is_ok_and(|from| from.is_dir()) =>
        {
            move_entries(from, to)
        }
        renamed => renamed,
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
