//! A log file with optional size-based rotation.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::Deserialize;

use crate::machine::runtime::time;

/// The options of `--log-rotation-config-json`.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub struct Rotation {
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

impl Rotation {
    /// # Errors
    /// The text is not valid JSON, or a field has the wrong type.
    pub fn read(json: &str) -> Result<Rotation, String> {
        let rotation: Rotation = serde_json::from_str(json)
            .map_err(|error| format!("invalid log rotation config: {error}"))?;
        Ok(if rotation.maxsize == 0 { Rotation { maxsize: 100, ..rotation } } else { rotation })
    }
}

#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: Option<Rotation>,
}

impl LogFile {
    pub fn open(path: &Path, rotation: Option<Rotation>) -> io::Result<LogFile> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(LogFile { path: path.to_owned(), file, bytes, rotation })
    }

    pub fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let full = self.rotation.as_ref().map_or(u64::MAX, |rotation| rotation.maxsize << 20);
        if self.bytes > 0 && self.bytes + line.len() as u64 > full {
            self.rotate()?;
        }
        self.bytes += line.len() as u64;
        self.file.write_all(line)
    }

    fn rotate(&mut self) -> io::Result<()> {
        let old = self.rotated_name();
        std::fs::rename(&self.path, &old)?;
        let rotation = self.rotation.clone();
        *self = LogFile::open(&self.path, rotation.clone())?;
        let (Some(rotation), path) = (rotation, self.path.clone()) else { return Ok(()) };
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
        let (stem, ending) = stem_and_extension(&self.path);
        self.path.with_file_name(format!("{stem}-{}{ending}", &time[..time.len().min(23)]))
    }
}

/// The name of a log file without its extension, and the extension with its dot. Names of old files
/// begin and end with them.
fn stem_and_extension(path: &Path) -> (String, String) {
    let text = |part: Option<&std::ffi::OsStr>| {
        part.map(|part| part.to_string_lossy().into_owned()).unwrap_or_default()
    };
    let ending = path.extension().map(|ending| format!(".{}", ending.to_string_lossy()));
    (text(path.file_stem()), ending.unwrap_or_default())
}

fn compress(path: &Path) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(".gz");
    let new = File::create(&name)?;
    let mut encoder = flate2::write::GzEncoder::new(new, flate2::Compression::default());
    io::copy(&mut File::open(path)?, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    std::fs::remove_file(path)
}

fn remove_old(path: &Path, rotation: &Rotation) {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let (stem, ending) = stem_and_extension(path);
    let Ok(entries) = std::fs::read_dir(dir) else { return };
    let mut old: Vec<PathBuf> = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|file| {
            let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let rest = name.strip_prefix(&format!("{stem}-")).unwrap_or_default();
            let rest = rest.strip_suffix(".gz").unwrap_or(rest);
            rest.strip_suffix(&ending).is_some_and(is_timestamp)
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
        assert!(Rotation::read("{").unwrap_err().starts_with("invalid log rotation config"));
    }
}
