//! Reads a recorded run: everything between the start and the exit of one process.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use norn_node::{Config, Time};

use crate::base::{KEPT, received};
use crate::frames;
use crate::turn::{Course, Given};
use norn_words::{Word, fields};

/// The first frame of a part: the member's configuration and clock.
#[derive(Clone, Debug)]
pub struct Begin {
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

fields! { Begin { goes_on, has_digests, now, zero_unix_us, config, sum } }

impl Begin {
    /// The start time in microseconds since the Unix epoch.
    pub fn unix_us(&self) -> u64 {
        self.zero_unix_us + self.now.ms * 1_000
    }
}

/// The file with the image of a running member at the start of a part.
pub(crate) const IMAGE: &str = "node.image";
/// The image's name until it is complete. A part with neither file begins with a process start.
pub(crate) const UNFINISHED: &str = "node.unfinished";

pub(crate) fn life_dir(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:06}"))
}

pub(crate) fn file_name(number: u64) -> String {
    format!("{number:06}.flight")
}

/// The numbers of all parts in `dir`, in order.
pub(crate) fn lives_in(dir: &Path) -> io::Result<Vec<u64>> {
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
pub struct Life {
    pub part: Part,
    /// The program that recorded it.
    pub build: String,
    pub begin: Begin,
    pub turns: Turns,
}

/// One directory of a recording: a member's state and everything that it received from then on.
#[derive(Clone, Debug)]
pub struct Part(PathBuf);

/// An event of a recorded run.
#[derive(Debug)]
pub enum Event {
    /// A turn. The outcome is `None` if the recording ends before it.
    Turn(Given, Option<Course>),
    /// Another part begins.
    Part(Part),
}

/// An iterator over the events of a run. A torn last frame, as left by a kill, is skipped.
#[derive(Debug)]
pub struct Turns {
    dir: PathBuf,
    part: u64,
    file: u64,
    frames: Bytes,
    build: String,
    /// Whether the end marker was read, so that nothing is missing.
    pub is_whole: bool,
}

/// Returns one directory per recorded member: `dir` itself, or its subdirectories.
///
/// # Errors
/// There is no recording, or it cannot be read.
pub fn members(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let told = |error: io::Error| format!("{}: {error}", dir.display());
    if !lives_in(dir).map_err(told)?.is_empty() {
        return Ok(vec![dir.to_owned()]);
    }
    let mut members = Vec::new();
    for entry in fs::read_dir(dir).map_err(told)? {
        let folder = entry.map_err(told)?.path();
        if folder.is_dir() && !lives_in(&folder).map_err(told)?.is_empty() {
            members.push(folder);
        }
    }
    members.sort();
    match members.is_empty() {
        true => Err(format!("{}: there is no recording of a member", dir.display())),
        false => Ok(members),
    }
}

/// Opens all runs recorded in a directory, in order.
///
/// # Errors
/// There is no recording, or it cannot be read.
pub fn lives(dir: &Path) -> Result<Vec<Life>, String> {
    let told = |error: io::Error| format!("{}: {error}", dir.display());
    let mut lives = Vec::new();
    let mut last = None;
    for number in lives_in(dir).map_err(told)? {
        let (mut turns, part) = (Turns::begin(dir, number), Part(life_dir(dir, number)));
        // A process that exited immediately may have recorded nothing.
        let Some(mut frame) = turns.frame()? else { continue };
        let begin = Begin::take(&mut frame).map_err(|error| turns.told(&error))?;
        // A continuation part either follows its predecessor or begins with an image of the member.
        let belongs = begin.goes_on && last == number.checked_sub(1);
        if belongs || !begin.goes_on || begin.has_digests || part.image().is_some() {
            last = Some(number);
        }
        if !belongs && last == Some(number) {
            let build = turns.build.clone();
            lives.push(Life { part, build, begin, turns });
        }
    }
    match lives.is_empty() {
        true => Err(format!("{}: there is no recording of a member", dir.display())),
        false => Ok(lives),
    }
}

impl Part {
    /// The data directory as captured at the start of this part.
    pub fn state(&self) -> PathBuf {
        self.0.join(KEPT)
    }

    /// The member's image at the start of this part. `None` if the part begins with a process start
    /// or the image is incomplete.
    pub fn image(&self) -> Option<PathBuf> {
        Some(self.0.join(IMAGE)).filter(|image| image.exists())
    }

    /// Path of the n-th database that another member sent.
    pub fn received(&self, n: usize) -> PathBuf {
        received(&self.0, n)
    }
}

impl Turns {
    fn begin(dir: &Path, part: u64) -> Turns {
        let (frames, build) = (Bytes::new(), String::new());
        Turns { dir: dir.to_owned(), part, file: 0, frames, build, is_whole: false }
    }

    fn path(&self, file: u64) -> PathBuf {
        life_dir(&self.dir, self.part).join(file_name(file))
    }

    fn told(&self, error: &dyn std::fmt::Display) -> String {
        format!("{}: {error}", self.path(self.file).display())
    }

    /// The next frame of this part.
    fn frame(&mut self) -> Result<Option<Bytes>, String> {
        loop {
            if let Some(frame) = frames::next(&mut self.frames) {
                return Ok(Some(frame));
            }
            let next = self.path(self.file + 1);
            if !self.frames.is_empty() && next.exists() {
                let left = self.frames.len();
                return Err(self.told(&format!("damaged, {left} bytes before its end")));
            }
            let bytes = match fs::read(&next) {
                Ok(bytes) => bytes,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(format!("{}: {error}", next.display())),
            };
            self.file += 1;
            self.frames = Bytes::from(bytes);
            let head = frames::take_head(&mut self.frames);
            self.build = head.map_err(|error| self.told(&error))?;
        }
    }

    /// Advances to the next part if it belongs to the same run.
    fn next_part(&mut self) -> Result<Option<Part>, String> {
        let mut next = Turns::begin(&self.dir, self.part + 1);
        let Some(mut frame) = next.frame()? else { return Ok(None) };
        let begin = Begin::take(&mut frame).map_err(|error| next.told(&error))?;
        if !begin.goes_on {
            return Ok(None);
        }
        *self = next;
        Ok(Some(Part(life_dir(&self.dir, self.part))))
    }

    fn event(&mut self) -> Result<Option<Event>, String> {
        let Some(mut given) = self.frame()? else {
            return self.next_part().map(|part| part.map(Event::Part));
        };
        if given.is_empty() {
            self.is_whole = true;
            return Ok(None);
        }
        let given = Given::take(&mut given).map_err(|error| self.told(&error))?;
        let course = match self.frame()?.filter(|frame| !frame.is_empty()) {
            Some(mut frame) => Some(Course::take(&mut frame).map_err(|e| self.told(&e))?),
            None => None,
        };
        Ok(Some(Event::Turn(given, course)))
    }
}

impl Iterator for Turns {
    type Item = Result<Event, String>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_whole { None } else { self.event().transpose() }
    }
}

#[cfg(test)]
mod tests {
    use norn_node::{Input, Method};

    use super::*;

    /// The test data records one put and one range, with bincode's integer encoding. If a recorded
    /// type changes so that it can no longer be read, increment [`crate::VERSION`] and replace the
    /// recording.
    #[test]
    fn a_recording_of_an_earlier_build_can_be_read() {
        let recording = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata");
        let life = lives(&recording).expect("a recording").remove(0);
        assert_eq!(life.begin.config.client_urls, ["http://127.0.0.1:28379"]);
        let mut turns = life.turns;
        let events: Vec<Event> = turns.by_ref().collect::<Result<_, _>>().expect("whole events");
        assert!(turns.is_whole, "the recording ends after {} turns", events.len());
        let mut calls = Vec::new();
        let mut revision = 0;
        for event in events {
            let Event::Turn(given, Some(course)) = event else { panic!("{event:?} is not a turn") };
            calls.extend(given.inputs.into_iter().filter_map(|input| match input {
                Input::Call { method, body, .. } => Some((method, body)),
                _ => None,
            }));
            revision = course.standing.revision;
        }
        assert_eq!(
            calls,
            [(Method::Put, "\n\x01a\x12\x01b".into()), (Method::Range, "\n\x01a".into())]
        );
        assert_eq!(revision, 2);
    }
}
