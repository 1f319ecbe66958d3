//! A log file with optional size-based rotation.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::Deserialize;

use crate::platform::runtime::time;

/// The options of `--log-rotation-config-json`.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub(crate) struct Rotation {
    /// Size of a full file, in megabytes. 0: 100.
    maxsize: u64,
    /// Days for which old files are kept. 0: for ever.
    maxage: u64,
    /// Number of old files that are kept. 0: all.
    maxbackups: usize,
    /// Without effect: names of old files always have the time in UTC.
    localtime: bool,
    compress: bool,
}

impl Default for Rotation {
    fn default() -> Rotation {
        Rotation { maxsize: 100, maxage: 0, maxbackups: 0, localtime: false, compress: false }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("invalid log rotation config: {0}")]
pub(crate) struct RotationError(#[from] serde_json::Error);

impl Rotation {
    /// # Errors
    /// The text is not valid JSON, or a field has the wrong type.
    pub(crate) fn read(json: &str) -> Result<Rotation, RotationError> {
        // As in Go, a null leaves the default, and the last of two equal keys counts.
        let mut fields: serde_json::Map<_, _> = serde_json::from_str(json)?;
        fields.retain(|_, value| !value.is_null());
        let rotation: Rotation = serde_json::from_value(fields.into())?;
        Ok(if rotation.maxsize == 0 { Rotation { maxsize: 100, ..rotation } } else { rotation })
    }
}

#[derive(Debug)]
pub(crate) struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: Option<Rotation>,
    /// The permissions of a new file, before the umask.
    mode: u32,
}

impl LogFile {
    /// As in etcd, the directory is created only for a file that is rotated. Such a file is
    /// private, unless it exists with other permissions, which its successors then inherit.
    pub(crate) fn open(path: &Path, rotation: Option<Rotation>) -> io::Result<LogFile> {
        if rotation.is_none() {
            return LogFile::open_with_mode(path, None, 0o666);
        }

        std::fs::create_dir_all(directory_of(path))?;
        let mode = path.metadata().map_or(0o600, |metadata| metadata.mode() & 0o777);
        LogFile::open_with_mode(path, rotation, mode)
    }

    /// Opens a file that only its owner can read. A link, device or pipe, such as `/dev/stdout`,
    /// is not rotated, because that would rename it.
    pub(crate) fn open_private(path: &Path, rotation: Rotation) -> io::Result<LogFile> {
        let is_special = path.symlink_metadata().is_ok_and(|metadata| !metadata.is_file());
        LogFile::open_with_mode(path, (!is_special).then_some(rotation), 0o600)
    }

    fn open_with_mode(path: &Path, rotation: Option<Rotation>, mode: u32) -> io::Result<LogFile> {
        let file = OpenOptions::new().create(true).append(true).mode(mode).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(LogFile { path: path.to_owned(), file, bytes, rotation, mode })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Follows another program that has renamed, deleted or truncated the file.
    pub(crate) fn reopen_if_moved(&mut self) -> io::Result<()> {
        let open = self.file.metadata()?;
        self.bytes = open.len();
        let is_same =
            |at_path: Metadata| (at_path.dev(), at_path.ino()) == (open.dev(), open.ino());
        if !self.path.metadata().is_ok_and(is_same) {
            *self = LogFile::open_with_mode(&self.path, self.rotation.clone(), self.mode)?;
        }
        Ok(())
    }

    /// Like [`write`](Self::write), but a write that fails leaves no partial line behind.
    pub(crate) fn write_whole(&mut self, lines: &[u8]) -> io::Result<()> {
        self.rotate_if_full(lines.len())?;
        let before = self.bytes;
        self.write(lines).inspect_err(|_| {
            // This fails for a pipe or a device, where nothing can be undone.
            let _ = self.file.set_len(before);
        })
    }

    pub(crate) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        self.rotate_if_full(line.len())?;
        self.bytes += line.len() as u64;
        self.file.write_all(line)
    }

    fn rotate_if_full(&mut self, more: usize) -> io::Result<()> {
        let megabytes = self.rotation.as_ref().map_or(u64::MAX, |rotation| rotation.maxsize);
        let is_full =
            self.bytes > 0 && self.bytes + more as u64 > megabytes.saturating_mul(1 << 20);
        if is_full { self.rotate() } else { Ok(()) }
    }

    fn rotate(&mut self) -> io::Result<()> {
        let old = self.rotated_name();
        norn_files::entries::rename(&self.path, &old)?;
        let rotation = self.rotation.clone();
        *self = LogFile::open_with_mode(&self.path, rotation.clone(), self.mode)?;

        let Some(rotation) = rotation else { return Ok(()) };
        let path = self.path.clone();
        // Compression takes long, and must not hold up the thread that logs.
        std::thread::spawn(move || {
            if rotation.compress {
                // A file that could not be compressed stays as it is.
                let _ = compress(&old);
            }
            remove_old(&path, &rotation);
        });
        Ok(())
    }

    /// The name for a rotated file, such as `name-2006-01-02T15-04-05.000.log`.
    fn rotated_name(&self) -> PathBuf {
        let time = norn_go::timestamp(time::unix()).replace(':', "-");
        let (stem, extension) = stem_and_extension(&self.path);
        self.path.with_file_name(format!("{stem}-{}{extension}", &time[..time.len().min(23)]))
    }
}

/// The name of a log file without its extension, and the extension with its dot. Names of old files
/// begin and end with them.
fn stem_and_extension(path: &Path) -> (String, String) {
    let text = |part: Option<&std::ffi::OsStr>| {
        part.map(|part| part.to_string_lossy().into_owned()).unwrap_or_default()
    };
    let extension = path.extension().map(|extension| format!(".{}", extension.to_string_lossy()));
    (text(path.file_stem()), extension.unwrap_or_default())
}

fn compress(path: &Path) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(".gz");
    let mode = path.metadata()?.mode();
    let new = OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(&name)?;

    let mut encoder = flate2::write::GzEncoder::new(new, flate2::Compression::default());
    let written = File::open(path)
        .and_then(|mut old| io::copy(&mut old, &mut encoder))
        .and_then(|_| encoder.finish()?.sync_all())
        .and_then(|()| norn_files::entries::sync_dir(directory_of(path)));

    // Exactly one complete copy stays.
    std::fs::remove_file(if written.is_ok() { path } else { Path::new(&name) })?;
    written
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn remove_old(path: &Path, rotation: &Rotation) {
    let (stem, extension) = stem_and_extension(path);
    let Ok(entries) = std::fs::read_dir(directory_of(path)) else { return };
    let mut old: Vec<PathBuf> = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|file| {
            let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let rest = name.strip_prefix(&format!("{stem}-")).unwrap_or_default();
            let rest = rest.strip_suffix(".gz").unwrap_or(rest);
            rest.strip_suffix(&extension).is_some_and(is_timestamp)
        })
        .collect();

    // The names contain the time, so this is the order of age.
    old.sort();
    old.reverse();

    let age = Duration::from_secs(rotation.maxage * 24 * 60 * 60);
    let is_too_old = |file: &Path| {
        let changed = std::fs::metadata(file).and_then(|metadata| metadata.modified());
        rotation.maxage > 0
            && changed.is_ok_and(|at| {
                SystemTime::now().duration_since(at).is_ok_and(|passed| passed > age)
            })
    };
    for (index, file) in old.iter().enumerate() {
        if (rotation.maxbackups > 0 && index >= rotation.maxbackups) || is_too_old(file) {
            // The next rotation tries again.
            let _ = std::fs::remove_file(file);
        }
    }
}

fn is_timestamp(text: &str) -> bool {
    text.len() == 23 && text.bytes().all(|byte| byte.is_ascii_digit() || b"-T.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotated_file_is_private_or_keeps_its_permissions() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("norn.log");
        for mode in [0o600, 0o640] {
            LogFile::open(&path, Some(Rotation::default())).unwrap().rotate().unwrap();
            assert_eq!(path.metadata().unwrap().mode() & 0o777, mode);
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
        }
    }

    #[test]
    fn full_file_is_rotated_and_old_ones_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("norn.log");
        std::fs::write(dir.path().join("norn-other.log"), "").unwrap();
        let rotation = Rotation::read("{\"maxsize\": 1, \"maxbackups\": 1}").unwrap();
        let mut log = LogFile::open(&path, Some(rotation.clone())).unwrap();
        let line = vec![b'x'; 600 << 10];
        for _ in 0..4 {
            log.write(&line).unwrap();
            // Two rotations within a millisecond would give the same name.
            let name = log.rotated_name();
            while log.rotated_name() == name {}
        }
        remove_old(&path, &rotation);
        let mut names: Vec<String> = std::fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        assert_eq!(names.len(), 3, "{names:?}");
        assert_eq!(std::fs::metadata(&path).unwrap().len(), line.len() as u64);
        assert!(
            Rotation::read("{").unwrap_err().to_string().starts_with("invalid log rotation config")
        );
    }
}
