//! The files of a recording, and the space that they may take.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use crate::frames;
use crate::life::{UNFINISHED, file_name, life_dir, lives_in};

/// Length at which a file is followed by the next. The last turns may make it longer.
const FILE_BYTES: u64 = 64 << 20;
/// Unit in which the system counts the space of files.
const BLOCK_BYTES: u64 = 512;

/// Options of a recording.
#[derive(Clone, Debug)]
pub struct Options {
    pub dir: PathBuf,
    /// Limit for the files of all lives of a member. The oldest parts are removed to make room for
    /// the newest.
    pub bytes_max: u64,
    /// Whether keys, values and names of users become digests. Such a recording can be shown, but
    /// not replayed.
    pub digests: bool,
    /// Name of the recording program, for the error of a program that reads another format.
    pub build: String,
}

#[derive(Debug)]
pub(crate) struct Files {
    options: Options,
    part: u64,
    file: File,
    number: u64,
    bytes: u64,
}

pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

impl Files {
    pub(crate) fn begin(options: Options, part: u64) -> io::Result<Files> {
        let file = create(&options, part, 1)?;
        Ok(Files { options, part, file, number: 1, bytes: 0 })
    }

    pub(crate) fn write(&mut self, frames: &[u8]) -> io::Result<()> {
        if self.bytes >= FILE_BYTES {
            (self.number, self.bytes) = (self.number + 1, 0);
            self.file = create(&self.options, self.part, self.number)?;
            self.make_room()?;
        }
        self.file.write_all(frames)?;
        self.bytes += frames.len() as u64;
        Ok(())
    }

    pub(crate) fn begin_part(&mut self, part: u64) -> io::Result<()> {
        (self.part, self.number, self.bytes) = (part, 1, 0);
        self.file = create(&self.options, part, 1)?;
        self.make_room()
    }

    /// Removes the oldest parts if all parts together take too much space. The first part that is
    /// left begins with a start or with an image.
    fn make_room(&self) -> io::Result<()> {
        let dir = &self.options.dir;
        let (mut parts, mut total) = (VecDeque::new(), 0);
        for number in lives_in(dir)? {
            let path = life_dir(dir, number);
            let bytes = bytes_in(&path)?;
            total += bytes;
            parts.push_back((path, bytes));
        }
        let is_whole = |(path, _): &(PathBuf, u64)| !path.join(UNFINISHED).exists();
        while total > self.options.bytes_max {
            let Some(first_left) = (1..parts.len()).find(|at| is_whole(&parts[*at])) else { break };
            for (path, bytes) in parts.drain(..first_left) {
                fs::remove_dir_all(path)?;
                total -= bytes;
            }
        }
        // Twice the limit is allowed, because it may take some time until a part is followed by the
        // next.
        match total > 2 * self.options.bytes_max {
            true => {
                Err(io::Error::other("there is no room for it within --flight-recorder-max-bytes"))
            }
            false => Ok(()),
        }
    }
}

fn create(options: &Options, part: u64, number: u64) -> io::Result<File> {
    let mut file = create_private(&life_dir(&options.dir, part).join(file_name(number)))?;
    file.write_all(&frames::head(&options.build))?;
    Ok(file)
}

/// Space that is freed when a directory is removed, about. A file with several hard links counts in
/// part.
fn bytes_in(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += match metadata.is_dir() {
            true => bytes_in(&entry.path())?,
            false => metadata.blocks() * BLOCK_BYTES / metadata.nlink().max(1),
        };
    }
    Ok(bytes)
}
