//! Captures the data directory at the start of a recording part. Most files are immutable and are
//! hard-linked instead of copied.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt as _};
use std::path::{Path, PathBuf};

use norn_files::entries::{self, link_or_copy};
use norn_storage::FileName;
use norn_storage::revlog::TransferId;

/// The subdirectory of a part that holds the captured data directory.
pub(crate) const STATE_DIR: &str = "state";
/// The subdirectory of a part that holds the databases received from other members.
const RECEIVED: &str = "received";

/// The location of a member's files.
#[derive(Clone, Debug)]
pub struct MemberDirs {
    pub data_dir: PathBuf,
    /// The directory of the `member/wal` files, if it is separate.
    pub wal_dir: Option<PathBuf>,
}

pub(crate) fn create_private_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

impl MemberDirs {
    fn wal(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.data_dir.join("member/wal"))
    }

    /// Captures the whole directory before a member starts.
    pub(crate) fn capture(&self, part: &Path) -> io::Result<()> {
        let kept = captured_member_dir(part);
        create_private_dir(&kept)?;

        // WAL segments are recycled and overwritten, so they must be copied.
        capture_files(&self.wal(), &kept.join("wal"), copy_sparse)?;
        capture_files(&self.data_dir.join("member/snap"), &kept.join("snap"), link_or_copy)?;

        // The start may install segments that the member received before it had the recorder.
        let member = self.data_dir.join("member");
        for name in received_store_names(&member) {
            capture_store(&member.join(&name), &kept.join(&name))?;
        }
        capture_store(&member.join("rev"), &kept.join("rev"))
    }

    /// Captures the files that a running member may read again. This runs between two turns and
    /// must be fast: files that cannot be linked are only opened here, and [`DeferredCopies::copy`]
    /// copies them.
    pub(crate) fn capture_running(&self, part: &Path) -> io::Result<DeferredCopies> {
        let kept = captured_member_dir(part);
        create_private_dir(&kept)?;

        let mut deferred = DeferredCopies { revisions: kept.join("rev"), files: Vec::new() };
        capture_changing_files(&self.wal(), &kept.join("wal"), &mut create_wal_stub)?;
        for subdir in ["snap", "rev"] {
            let from = self.data_dir.join("member").join(subdir);
            capture_changing_files(&from, &kept.join(subdir), &mut |from, to| {
                if !entries::try_link(from, to)? {
                    deferred.files.push((File::open(from)?, to.to_owned()));
                }
                Ok(())
            })?;
        }
        Ok(deferred)
    }

    /// Captures the `n`-th database received from another member.
    pub(crate) fn capture_received(
        &self,
        file: &FileName,
        run_dir: &Path,
        n: usize,
    ) -> io::Result<()> {
        create_private_dir(&run_dir.join(RECEIVED))?;
        link_or_copy(&self.data_dir.join(file.as_str()), &received_path(run_dir, n)).map(drop)
    }
}

fn capture_store(store: &Path, kept: &Path) -> io::Result<()> {
    let names = file_names(store)?;

    capture_files(store, kept, |from, to| {
        let name = from.file_name().unwrap_or_default().to_string_lossy();
        if is_growing(&name, &names) { entries::copy(from, to) } else { link_or_copy(from, to) }
    })
}

/// The names of the directories with received segments. A new member has no directory to list.
fn received_store_names(member: &Path) -> Vec<String> {
    let store = FileName::new("member/rev");
    let entries = fs::read_dir(member).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());

    names.filter(|name| TransferId::of_dir(&store, name).is_some()).collect()
}

/// The path of the `n`-th database received from another member.
pub(crate) fn received_path(run_dir: &Path, n: usize) -> PathBuf {
    run_dir.join(RECEIVED).join(format!("{n:06}.db"))
}

/// Names of the files in a directory, in order. An absent directory has none.
fn file_names(dir: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };

    let mut names = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    names.sort();
    Ok(names)
}

/// Files of a running member that remain to be copied.
pub(crate) struct DeferredCopies {
    revisions: PathBuf,
    files: Vec<(File, PathBuf)>,
}

impl DeferredCopies {
    /// Copies the files. Bytes that the member has appended meanwhile are harmless, because the
    /// replay writes them again.
    pub(crate) fn copy(self) -> io::Result<()> {
        for (mut from, to) in self.files {
            io::copy(&mut from, &mut File::create(to)?)?;
        }

        // A file that the member keeps appending to needs a copy, not a hard link.
        let all = file_names(&self.revisions)?;
        for name in all.iter().filter(|name| is_growing(name, &all)) {
            let file = self.revisions.join(name);
            let copy = self.revisions.join("copy");
            entries::copy(&file, &copy)?;
            entries::rename(&copy, &file)?;
        }
        Ok(())
    }
}

fn captured_member_dir(part: &Path) -> PathBuf {
    part.join(STATE_DIR).join("member")
}

/// Whether this file of the revision log is still written to.
fn is_growing(name: &str, all: &[String]) -> bool {
    let last = all.iter().filter(|name| name.ends_with(".seg")).max();
    name.starts_with("tmp")
        || name == norn_storage::identity::FILE
        || last.is_some_and(|last| last == name)
}

fn capture_files(
    from: &Path,
    to: &Path,
    keep: impl Fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    if !from.exists() {
        return Ok(());
    }
    create_private_dir(to)?;
    for name in file_names(from)? {
        keep(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

/// Maximum number of rescans of a directory whose files are being renamed. A disk batch renames
/// only a handful.
const RESCANS_MAX: usize = 100;

/// Like `capture_files`, but while the member is writing: a file that has disappeared may have been
/// renamed.
fn capture_changing_files(
    from: &Path,
    to: &Path,
    keep: &mut impl FnMut(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    create_private_dir(to)?;
    let mut kept = BTreeSet::new();
    for _ in 0..RESCANS_MAX {
        let mut is_complete = true;
        for name in file_names(from)? {
            if kept.contains(&name) {
                continue;
            }
            match keep(&from.join(&name), &to.join(&name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => is_complete = false,
                result => {
                    result?;
                    kept.insert(name);
                }
            }
        }
        if is_complete {
            return Ok(());
        }
    }
    Err(io::Error::other(format!("{}: its files keep changing", from.display())))
}

/// Copies a file sparsely. An unused segment is mostly zeros.
fn copy_sparse(from: &Path, to: &Path) -> io::Result<()> {
    let from = File::open(from)?;
    let to = File::create(to)?;
    let len = from.metadata()?.len();

    let mut buffer = vec![0; 64 << 10];
    let mut at = 0;
    while at < len {
        let count = from.read_at(&mut buffer, at)?;
        if count == 0 {
            break;
        }
        if buffer[..count].iter().any(|byte| *byte != 0) {
            to.write_all_at(&buffer[..count], at)?;
        }
        at += count as u64;
    }
    to.set_len(len)
}

/// The length of the prefix of a WAL file that identifies its member.
pub const WAL_PREFIX_BYTES: usize = 4 << 10;

/// Creates a sparse stub with the same length and prefix. A running member reads its WAL only for
/// a follower that lags, and a replay from this stub diverges there.
fn create_wal_stub(from: &Path, to: &Path) -> io::Result<()> {
    let from = File::open(from)?;
    let to = File::create(to)?;
    let len = from.metadata()?.len();

    let mut head = vec![0; WAL_PREFIX_BYTES.min(usize::try_from(len).unwrap_or(WAL_PREFIX_BYTES))];
    from.read_exact_at(&mut head, 0)?;
    to.write_all_at(&head, 0)?;
    to.set_len(len)
}
