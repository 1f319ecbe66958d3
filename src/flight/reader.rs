//! Reads a recorded run: everything between the start and the exit of one process.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use norn_node::{Config, Time};
use norn_storage::Disk;
use serde::{Deserialize, Serialize};

use crate::capture::{STATE_DIR, received_path};
use crate::frames;
use crate::frames::FormatError;
use crate::startup_disk::StartupDisk;
use crate::turn::{RecordedTurn, TurnOutcome};
use norn_words::decode;

/// The first frame of a part: the member's configuration and clock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartHeader {
    /// Whether this part continues a run that started in an earlier part.
    pub goes_on: bool,
    /// Whether the recording is redacted with digests. If so, it can be displayed but not replayed.
    pub has_digests: bool,
    pub now: Time,
    /// Wall-clock time at which the node's clock was at zero, in microseconds since 1970.
    pub zero_unix_us: u64,
    pub config: Config,
    /// [`TurnOutcome::sum`] before the first turn.
    pub sum: u32,
}

impl PartHeader {
    /// The start time in microseconds since the Unix epoch.
    pub fn unix_us(&self) -> u64 {
        self.zero_unix_us + self.now.ms * 1_000
    }
}

/// The file with the image of a running member at the start of a part.
pub(crate) const IMAGE_FILE: &str = "node.image";
/// The image's name until it is complete. A part with neither file begins with a process start.
pub(crate) const UNFINISHED_IMAGE_FILE: &str = "node.unfinished";

pub(crate) fn part_dir(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:06}"))
}

pub(crate) fn file_name(number: u64) -> String {
    format!("{number:06}.flight")
}

/// The numbers of all parts in `dir`, in order.
pub(crate) fn part_numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        numbers.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// One recorded run of a process. If its first parts were removed to free space, it begins in the
/// middle.
#[derive(Debug)]
pub struct RecordedRun {
    pub part: RecordingPart,
    /// The program that recorded it.
    pub build: String,
    pub begin: PartHeader,
    pub turns: RecordedEvents,
}

/// One directory of a recording: a member's state and everything that it received from then on.
#[derive(Clone, Debug)]
pub struct RecordingPart(PathBuf);

/// An event of a recorded run.
#[derive(Debug)]
pub enum RunEvent {
    /// A turn. The outcome is `None` if the recording ends before it.
    Turn(RecordedTurn, Option<TurnOutcome>),
    /// Another part begins.
    Part(RecordingPart),
}

/// A reader of the events of a run. A torn last frame, as left by a kill, is skipped.
#[derive(Debug)]
pub struct RecordedEvents {
    dir: PathBuf,
    part: u64,
    file: u64,
    frames: Bytes,
    build: String,
    /// Whether the end marker was read, so that nothing is missing.
    pub is_whole: bool,
}

/// Why a recording cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("{dir}: there is no recording of a member")]
    NoRecording { dir: PathBuf },
    /// A frame is invalid, and is not at the end of the part.
    #[error("{path}: damaged, {bytes_left} bytes before its end")]
    Damaged { path: PathBuf, bytes_left: usize },
    #[error("{path}: {source}")]
    Decode { path: PathBuf, source: FormatError },
}

/// Returns one directory per recorded member: `dir` itself, or its subdirectories.
///
/// # Errors
/// There is no recording, or it cannot be read.
pub fn find_members(dir: &Path) -> Result<Vec<PathBuf>, ReadError> {
    let with_path = |source| ReadError::Io { path: dir.to_owned(), source };
    if !part_numbers(dir).map_err(with_path)?.is_empty() {
        return Ok(vec![dir.to_owned()]);
    }

    let mut members = Vec::new();
    for entry in fs::read_dir(dir).map_err(with_path)? {
        let subdir = entry.map_err(with_path)?.path();
        if subdir.is_dir() && !part_numbers(&subdir).map_err(with_path)?.is_empty() {
            members.push(subdir);
        }
    }
    members.sort();
    if members.is_empty() {
        Err(ReadError::NoRecording { dir: dir.to_owned() })
    } else {
        Ok(members)
    }
}

/// Opens all runs recorded in a directory, in order.
///
/// # Errors
/// There is no recording, or it cannot be read.
pub fn open_runs(dir: &Path) -> Result<Vec<RecordedRun>, ReadError> {
    let with_path = |source| ReadError::Io { path: dir.to_owned(), source };
    let mut runs = Vec::new();
    let mut last = None;
    for number in part_numbers(dir).map_err(with_path)? {
        let mut turns = RecordedEvents::open(dir, number);
        let part = RecordingPart(part_dir(dir, number));
        // A process that exited immediately may have recorded nothing.
        let Some(mut frame) = turns.next_frame()? else { continue };
        let begin = decode::<PartHeader>(&mut frame).map_err(|error| turns.decode_error(error))?;

        // A continuation part either follows its predecessor or begins with an image of the member.
        let continues_run = begin.goes_on && last == number.checked_sub(1);
        if continues_run || !begin.goes_on || begin.has_digests || part.image().is_some() {
            last = Some(number);
        }
        if !continues_run && last == Some(number) {
            let build = turns.build.clone();
            runs.push(RecordedRun { part, build, begin, turns });
        }
    }

    if runs.is_empty() { Err(ReadError::NoRecording { dir: dir.to_owned() }) } else { Ok(runs) }
}

impl RecordingPart {
    /// The data directory as captured at the start of this part.
    pub fn state_dir(&self) -> PathBuf {
        self.0.join(STATE_DIR)
    }

    /// The member's image at the start of this part. `None` if the part begins with a process start
    /// or the image is incomplete.
    pub fn image(&self) -> Option<PathBuf> {
        Some(self.0.join(IMAGE_FILE)).filter(|image| image.exists())
    }

    /// A disk on which the same operations find no space as when the member started.
    ///
    /// # Errors
    /// The recording cannot be read.
    pub fn startup_disk<'a>(&self, disk: &'a mut dyn Disk) -> Result<StartupDisk<'a>, ReadError> {
        StartupDisk::load(disk, &self.0)
            .map_err(|source| ReadError::Io { path: self.0.clone(), source })
    }

    /// Path of the n-th database that another member sent.
    pub fn received(&self, n: usize) -> PathBuf {
        received_path(&self.0, n)
    }
}

impl RecordedEvents {
    fn open(dir: &Path, part: u64) -> RecordedEvents {
        let frames = Bytes::new();
        let build = String::new();
        RecordedEvents { dir: dir.to_owned(), part, file: 0, frames, build, is_whole: false }
    }

    fn path(&self, file: u64) -> PathBuf {
        part_dir(&self.dir, self.part).join(file_name(file))
    }

    fn decode_error(&self, source: impl Into<FormatError>) -> ReadError {
        ReadError::Decode { path: self.path(self.file), source: source.into() }
    }

    /// The next frame of this part.
    fn next_frame(&mut self) -> Result<Option<Bytes>, ReadError> {
        loop {
            if let Some(frame) = frames::next(&mut self.frames) {
                return Ok(Some(frame));
            }

            let next = self.path(self.file + 1);
            if !self.frames.is_empty() && next.exists() {
                let path = self.path(self.file);
                let bytes_left = self.frames.len();
                return Err(ReadError::Damaged { path, bytes_left });
            }
            let bytes = match fs::read(&next) {
                Ok(bytes) => bytes,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(source) => return Err(ReadError::Io { path: next, source }),
            };

            self.file += 1;
            self.frames = Bytes::from(bytes);
            let head = frames::decode_file_header(&mut self.frames);
            self.build = head.map_err(|error| self.decode_error(error))?;
        }
    }

    /// Advances to the next part if it belongs to the same run.
    fn next_part(&mut self) -> Result<Option<RecordingPart>, ReadError> {
        let mut next = RecordedEvents::open(&self.dir, self.part + 1);
        let Some(mut frame) = next.next_frame()? else { return Ok(None) };
        let begin = decode::<PartHeader>(&mut frame).map_err(|error| next.decode_error(error))?;
        if !begin.goes_on {
            return Ok(None);
        }
        *self = next;
        Ok(Some(RecordingPart(part_dir(&self.dir, self.part))))
    }

    /// The next event, or `None` at the end of the run.
    ///
    /// # Errors
    /// The recording is damaged, or cannot be read.
    pub fn read_event(&mut self) -> Result<Option<RunEvent>, ReadError> {
        if self.is_whole {
            return Ok(None);
        }
        let Some(mut turn_input) = self.next_frame()? else {
            return self.next_part().map(|part| part.map(RunEvent::Part));
        };
        if turn_input.is_empty() {
            self.is_whole = true;
            return Ok(None);
        }

        let turn_input =
            decode::<RecordedTurn>(&mut turn_input).map_err(|error| self.decode_error(error))?;
        let outcome = match self.next_frame()?.filter(|frame| !frame.is_empty()) {
            Some(mut frame) => {
                Some(decode::<TurnOutcome>(&mut frame).map_err(|error| self.decode_error(error))?)
            }
            None => None,
        };
        Ok(Some(RunEvent::Turn(turn_input, outcome)))
    }
}

#[cfg(test)]
mod tests {
    use norn_node::{Method, NodeInput};

    use super::*;

    /// The test data records one put and one range. If a recorded type changes so that it can no
    /// longer be read, increment [`crate::VERSION`] and replace the recording.
    #[test]
    fn a_recording_of_an_earlier_build_can_be_read() {
        let recording = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata");
        let run = open_runs(&recording).expect("a recording").remove(0);
        assert_eq!(run.begin.config.client_urls, ["http://127.0.0.1:28379"]);
        let mut turns = run.turns;
        let events: Vec<RunEvent> =
            std::iter::from_fn(|| turns.read_event().expect("whole events")).collect();
        assert!(turns.is_whole, "the recording ends after {} turns", events.len());
        let mut calls = Vec::new();
        let mut revision = 0;
        for event in events {
            let RunEvent::Turn(turn_input, Some(outcome)) = event else {
                panic!("{event:?} is not a turn")
            };
            calls.extend(turn_input.inputs.into_iter().filter_map(|input| match input {
                NodeInput::Call { method, body, .. } => Some((method, body)),
                _ => None,
            }));
            revision = outcome.standing.revision;
        }
        assert_eq!(
            calls,
            [(Method::Put, "\n\x01a\x12\x01b".into()), (Method::Range, "\n\x01a".into())]
        );
        assert_eq!(revision, 2);
    }
}
