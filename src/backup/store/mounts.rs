//! Notices that a target has lost its mount. Its path then leads to the directory underneath, which
//! accepts every write, and is lost with the host.
//!
//! Mounts are compared by their paths, because mounting a share again may change its device number.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The characters that a mount table escapes. The backslash comes last, so that no result is
/// unescaped again.
const ESCAPES: [(&str, &str); 4] =
    [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];

/// The number of file systems at each mount point.
type MountCounts = BTreeMap<PathBuf, usize>;

/// Files in the format of `fstab`.
pub(super) struct MountTables {
    pub present: PathBuf,
    pub configured: PathBuf,
}

impl MountTables {
    pub(super) fn of_system() -> MountTables {
        MountTables { present: "/proc/self/mounts".into(), configured: "/etc/fstab".into() }
    }
}

#[derive(Debug, thiserror::Error)]
enum MountError {
    #[error("{} is no longer mounted: mount it again", .0.display())]
    Lost(PathBuf),
    #[error(
        "{} is not mounted: mount it, or remove it from {}",
        point.display(),
        table.display()
    )]
    Missing { point: PathBuf, table: PathBuf },
}

/// The mounts on the path of a target.
pub(super) struct Mounts {
    /// The target's path without symbolic links.
    target: PathBuf,
    table: PathBuf,
    /// All that the target has been on.
    required: Mutex<MountCounts>,
}

impl Mounts {
    /// Finds the mounts of a target, which need not exist.
    ///
    /// # Errors
    /// A configured mount is missing, as after a boot while its server was down.
    pub(super) fn of(target: &Path, tables: MountTables) -> io::Result<Mounts> {
        let target = resolve_links(&std::path::absolute(target)?);
        let Some(present) = read_table(&tables.present) else {
            return Ok(Mounts { target, table: tables.present, required: Mutex::default() });
        };
        let present = count_above(&target, present);

        let configured = read_table(&tables.configured).unwrap_or_default();
        let mut configured = count_above(&target, configured).into_keys();
        if let Some(point) = configured.find(|point| !present.contains_key(point)) {
            return Err(io::Error::other(MountError::Missing { point, table: tables.configured }));
        }

        Ok(Mounts { target, table: tables.present, required: Mutex::new(present) })
    }

    /// Fails while a mount is missing that the target has been on.
    pub(super) fn check(&self) -> io::Result<()> {
        // An automounter brings an idle mount back only for an access, which may fail otherwise.
        let _ = self.target.join(".").metadata();

        // The lock keeps an older reading of the table from being compared with a newer one.
        let mut required = self.required.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(present) = read_table(&self.table) else { return Ok(()) };
        let present = count_above(&self.target, present);

        let is_lost = |(point, count): &(&PathBuf, &usize)| present.get(*point) < Some(count);
        if let Some((point, _)) = required.iter().find(is_lost) {
            return Err(io::Error::other(MountError::Lost(point.clone())));
        }

        *required = present;
        Ok(())
    }
}

/// Resolves the links in the part of a path that exists.
fn resolve_links(path: &Path) -> PathBuf {
    let resolve = |ancestor: &Path| {
        let rest = path.strip_prefix(ancestor).ok()?;
        Some(ancestor.canonicalize().ok()?.join(rest))
    };
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}

/// The mount points in a table. `None`: the system has no such table.
fn read_table(table: &Path) -> Option<Vec<PathBuf>> {
    let text = norn_go::escape_bytes(&std::fs::read(table).ok()?);
    let entries = text.lines().filter(|line| !line.trim_start().starts_with('#'));

    Some(entries.filter_map(|entry| entry.split_ascii_whitespace().nth(1)).map(unescape).collect())
}

fn unescape(field: &str) -> PathBuf {
    let replace = |text: String, (escape, plain): &(&str, &str)| text.replace(escape, plain);
    let text = ESCAPES.iter().fold(field.to_owned(), replace);

    OsString::from_vec(norn_go::unescape_bytes(&text)).into()
}

/// Counts the mounts that contain `target`. The root cannot be lost, and a chroot does not list it.
fn count_above(target: &Path, points: Vec<PathBuf>) -> MountCounts {
    let mut counts = MountCounts::new();
    for point in points {
        if target.starts_with(&point) && point.parent().is_some() {
            *counts.entry(point).or_default() += 1;
        }
    }
    counts
}
