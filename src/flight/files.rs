//! Writes the files of a recording and enforces its size limit.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use crate::frames;
use crate::reader::{UNFINISHED_IMAGE_FILE, file_name, part_dir, part_numbers};

/// Size at which a new file is started. The last write may exceed it.
const FILE_BYTES: u64 = 64 << 20;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Options of a recording.
#[derive(Clone, Debug)]
pub struct Options {
    pub dir: PathBuf,
    /// Size limit for all recorded runs of a member. The oldest parts are removed to stay within
    /// it.
    pub bytes_max: u64,
    /// Whether keys, values and user names are replaced with digests. Such a recording can be
    /// displayed but not replayed.
    pub digests: bool,
    /// Identifies the recording build, for the error message of a reader with another format
    /// version.
    pub build: String,
}

#[derive(Debug)]
pub(crate) struct RecordingWriter {
    options: Options,
    part: u64,
    file: File,
    number: u64,
    bytes: u64,
}

pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

impl RecordingWriter {
    pub(crate) fn create(options: Options, part: u64) -> io::Result<RecordingWriter> {
        let file = create(&options, part, 1)?;
        Ok(RecordingWriter { options, part, file, number: 1, bytes: 0 })
    }

    pub(crate) fn write(&mut self, frames: &[u8]) -> io::Result<()> {
        if self.bytes >= FILE_BYTES {
            self.number += 1;
            self.bytes = 0;
            self.file = create(&self.options, self.part, self.number)?;
            self.enforce_size_limit()?;
        }
        self.file.write_all(frames)?;
        self.bytes += frames.len() as u64;
        Ok(())
    }

    pub(crate) fn begin_part(&mut self, part: u64) -> io::Result<()> {
        self.part = part;
        self.number = 1;
        self.bytes = 0;
        self.file = create(&self.options, part, 1)?;
        self.enforce_size_limit()
    }

    /// Removes the oldest parts if the total exceeds the limit. The first remaining part begins
    /// with a process start or an image.
    fn enforce_size_limit(&self) -> io::Result<()> {
        let dir = &self.options.dir;
        let mut parts = VecDeque::new();
        let mut total = 0;
        for number in part_numbers(dir)? {
            let path = part_dir(dir, number);
            let bytes = disk_usage(&path)?;
            total += bytes;
            parts.push_back((path, bytes));
        }

        let is_whole = |(path, _): &(PathBuf, u64)| !path.join(UNFINISHED_IMAGE_FILE).exists();
        while total > self.options.bytes_max {
            let Some(first_left) = (1..parts.len()).find(|at| is_whole(&parts[*at])) else { break };
            for (path, bytes) in parts.drain(..first_left) {
                fs::remove_dir_all(path)?;
                total -= bytes;
            }
        }

        // Allow twice the limit, because it may take a while until the next part can begin.
        if total > 2 * self.options.bytes_max {
            Err(io::Error::other("the recording does not fit within --flight-recorder-max-bytes"))
        } else {
            Ok(())
        }
    }
}

fn create(options: &Options, part: u64, number: u64) -> io::Result<File> {
    let mut file = create_private(&part_dir(&options.dir, part).join(file_name(number)))?;
    file.write_all(&frames::encode_file_header(&options.build))?;
    Ok(file)
}

/// Approximately how much space removing a directory would free. A file with several hard links
/// counts proportionally.
fn disk_usage(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() {
            disk_usage(&entry.path())?
        } else {
            metadata.blocks() * BLOCK_BYTES / metadata.nlink().max(1)
        };
    }
    Ok(bytes)
}
