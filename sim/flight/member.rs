//! A recorded member: its successive incarnations, and the node that replays them.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use bytes::Bytes;
use norn_files::{LayeredDisk, LayeredReader, Place};
use norn_flight::{Course, Event, Given, HEAD_BYTES, Life, Part, Standing, Turns, Witness, lives};
use norn_node::{
    Config, Error, Host, Input, Moment, Node, NodeEvent, Ports, RangePieces, Readers, Start,
    StreamId, Token,
};
use norn_raft::Message;
use norn_storage::{Disk as _, DiskError, DiskOp, DiskRead as _, FileName};
use tempfile::TempDir;

use super::disk::RecordedDisk;
use crate::running::panics;

/// Chunk size for copying received snapshots to the replayed disk.
const PIECE_BYTES: usize = 1 << 20;

/// Outputs of the member's last turn.
#[derive(Default)]
pub struct Seen {
    pub sent: Vec<Message>,
    pub replies: Vec<(Token, Result<Bytes, Error>)>,
    pub watch: Vec<(StreamId, Bytes)>,
    pub events: Vec<NodeEvent>,
    /// Streamed range responses that clients are still reading.
    ranges: BTreeMap<Token, RangePieces>,
    /// Streamed range responses that were in progress when the replay started mid-incarnation.
    readers: Readers,
    witness: Witness,
}

impl Ports for Seen {
    fn send(&mut self, messages: Vec<Message>) {
        self.sent.extend(messages);
    }

    fn reply(&mut self, token: Token, result: Result<Bytes, Error>) {
        self.replies.push((token, result));
    }

    fn range(&mut self, token: Token, pieces: RangePieces) {
        self.ranges.insert(token, pieces);
    }

    fn watch(&mut self, stream: StreamId, response: Bytes) {
        self.watch.push((stream, response));
    }

    fn event(&mut self, event: NodeEvent) {
        self.events.push(event);
    }

    fn witness(&mut self, moment: Moment<'_>) {
        self.witness.see(moment);
    }
}

/// The first bytes of each file of the write-ahead log, by its name.
type Heads = BTreeMap<String, Bytes>;

fn heads(config: &Config, files: &LayeredReader) -> Result<Heads, String> {
    let told = |error: DiskError| error.to_string();
    let mut heads = Heads::new();
    for name in files.list(&config.wal_dir).map_err(told)? {
        if name.ends_with(".wal") {
            let file = FileName::new(format!("{}/{name}", config.wal_dir));
            heads.insert(name, files.read_at(&file, 0, HEAD_BYTES).map_err(told)?);
        }
    }
    Ok(heads)
}

/// Whether the files found at the next start continue those that were left. They may have more in
/// them, because the last moments may be unrecorded.
fn goes_on(left: &Heads, found: &Heads) -> bool {
    let written =
        |head: &Bytes| head.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    found.is_empty() == left.is_empty()
        && found.iter().all(|(name, head)| {
            left.get(name).is_none_or(|left| head.starts_with(&left[..written(left)]))
        })
}

/// Position in a recording.
struct Cursor {
    turns: Turns,
    next: Option<Result<Event, String>>,
    zero_unix_us: u64,
}

struct Running {
    host: Host<RecordedDisk, LayeredReader>,
    reader: LayeredReader,
    /// Number of snapshots received so far in this part of the recording.
    received: usize,
    part: Part,
    is_free: bool,
    _scratch: TempDir,
}

pub struct Member {
    lives: VecDeque<Life>,
    /// Position in the current incarnation's recording. `None`: the member is down.
    cursor: Option<Cursor>,
    /// The running node. `None`: the member is down, or its recording has only digests, which
    /// cannot be replayed.
    running: Option<Running>,
    seen: Seen,
    /// Whether the next incarnation continues the same history: it starts with the files that the
    /// last one left, and without `--force-new-cluster`.
    goes_on: bool,
    /// Number of incarnations started.
    pub life: u64,
    pub turns: u64,
    /// Whether this incarnation has taken a turn.
    pub has_turned: bool,
}

/// A step of the replay.
pub enum Step {
    /// The member started. `goes_on`: with the files that it had left.
    Started {
        unix_us: u64,
        /// Whether it joins an existing cluster.
        joins: bool,
        goes_on: bool,
    },
    /// The member's files did not open, neither now nor when they were recorded.
    Refused(String),
    /// A turn that was recorded only as a digest, and cannot be replayed.
    Shown(Given, Course),
    /// A turn was replayed with these inputs.
    Turned(Given),
    /// The next part of the recording begins. `agrees`: whether the member's state is the recorded
    /// one, byte for byte. `None`: it was not recorded.
    Part {
        agrees: Option<bool>,
    },
    /// An incarnation's recording ended. `is_known`: its last moments are complete.
    Ended {
        is_known: bool,
    },
    /// The turn diverged from the recording. The member is not compared with it again in this
    /// incarnation.
    Differs {
        given: Given,
        recorded: Standing,
    },
    Panicked(String),
}

impl Member {
    /// # Errors
    /// There is no recording, or it cannot be read.
    pub fn read(dir: &Path) -> Result<Member, String> {
        let lives = lives(dir)?.into();
        Ok(Member {
            lives,
            cursor: None,
            running: None,
            seen: Seen::default(),
            goes_on: true,
            life: 0,
            turns: 0,
            has_turned: false,
        })
    }

    pub fn node(&self) -> Option<&Node<LayeredReader>> {
        self.running.as_ref().map(|running| running.host.node())
    }

    /// The outputs of the last turn, as text.
    pub fn gives(&self) -> String {
        let Seen { sent, replies, watch, .. } = &self.seen;
        format!("answers {replies:?}, messages {sent:?}, responses to watchers {watch:?}")
    }

    /// Takes the outputs of the last turn.
    pub fn take_seen(&mut self) -> Seen {
        let Seen { ranges, readers, witness, .. } = &mut self.seen;
        let kept = Seen {
            ranges: std::mem::take(ranges),
            readers: std::mem::take(readers),
            witness: std::mem::take(witness),
            ..Seen::default()
        };
        std::mem::replace(&mut self.seen, kept)
    }

    /// The member's name, from its next incarnation, if there is one.
    pub fn name(&self) -> Option<&str> {
        self.lives.front().map(|life| life.begin.config.name.as_str())
    }

    pub fn build(&self) -> Option<&str> {
        self.lives.front().map(|life| life.build.as_str())
    }

    /// Time of the member's next step, in Unix microseconds. 0: immediately. `None`: there are no
    /// more steps.
    pub fn due(&self) -> Option<u64> {
        if let Some(cursor) = &self.cursor {
            let zero = cursor.zero_unix_us;
            return match &cursor.next {
                Some(Ok(Event::Turn(given, _))) => Some(zero + given.at_us),
                // The end of a recording, and damage in it, have no time.
                _ => Some(0),
            };
        }
        let next = self.lives.front()?;
        // Open the next incarnation as soon as the member is down: its files show what the
        // recording missed.
        Some(if self.life > 0 && self.goes_on { 0 } else { next.begin.unix_us() })
    }

    /// The inputs of the next step, if it is a turn.
    pub fn next_given(&self) -> Option<&Given> {
        match self.cursor.as_ref()?.next.as_ref()? {
            Ok(Event::Turn(given, _)) => Some(given),
            _ => None,
        }
    }

    /// # Errors
    /// The recording is damaged, or its files do not open as they did.
    pub fn step(&mut self) -> Result<Step, String> {
        let Some(cursor) = &mut self.cursor else {
            let life = self.lives.pop_front().ok_or("there is no further incarnation")?;
            return self.start(life);
        };
        let next = cursor.turns.next();
        let Some(event) = std::mem::replace(&mut cursor.next, next) else {
            let is_known = cursor.turns.is_whole;
            self.cursor = None;
            self.end()?;
            return Ok(Step::Ended { is_known });
        };
        let (given, course) = match event? {
            Event::Turn(given, course) => (given, course),
            Event::Part(part) => {
                let agrees = self.running.as_mut().map(|running| running.go_on_in(part));
                return Ok(Step::Part { agrees: agrees.transpose()?.flatten() });
            }
        };
        self.turns += 1;
        self.has_turned = true;
        let Some(running) = &mut self.running else {
            return Ok(Step::Shown(given, course.unwrap_or_default()));
        };
        let seen = &mut self.seen;
        let turned = catch_unwind(AssertUnwindSafe(|| {
            panics::watched(|| running.turn(&given, course.as_ref(), seen))
        }));
        match turned {
            Err(_) => {
                // After a panic, no code of the host may run, not even to drop it.
                std::mem::forget(self.running.take());
                self.cursor = None;
                Ok(Step::Panicked(panics::take()))
            }
            Ok(Err(error)) => Err(error),
            Ok(Ok(true)) => Ok(Step::Turned(given)),
            Ok(Ok(false)) => {
                let recorded = course.map(|course| course.standing).unwrap_or_default();
                Ok(Step::Differs { given, recorded })
            }
        }
    }

    /// Ends an incarnation, and compares the files that it left with those of the next.
    fn end(&mut self) -> Result<(), String> {
        let Some(running) = self.running.take() else { return Ok(()) };
        let left = heads(running.host.node().config(), &running.reader)?;
        if let Some(next) = self.lives.front() {
            let files = LayeredDisk::above(Place::new(&next.part.state()), Path::new(""));
            let found = heads(&next.begin.config, &files.reader())?;
            let is_alone = next.begin.config.force_new_cluster;
            self.goes_on = !is_alone && goes_on(&left, &found);
        }
        Ok(())
    }

    fn start(&mut self, mut life: Life) -> Result<Step, String> {
        let unix_us = life.begin.unix_us();
        let joins = matches!(life.begin.config.start, Start::Join { .. });
        if !life.begin.has_digests
            && let Some(why) = self.open(&mut life)?
        {
            return Ok(Step::Refused(why));
        }
        self.life += 1;
        self.has_turned = false;
        let (next, zero_unix_us) = (life.turns.next(), life.begin.zero_unix_us);
        self.cursor = Some(Cursor { next, turns: life.turns, zero_unix_us });
        Ok(Step::Started { unix_us, joins, goes_on: self.goes_on })
    }

    /// Opens the member's files. `Some`: they did not open, for this reason, and neither did they
    /// when they were recorded.
    fn open(&mut self, life: &mut Life) -> Result<Option<String>, String> {
        let scratch = tempfile::tempdir().map_err(|error| error.to_string())?;
        let files = LayeredDisk::above(Place::new(&life.part.state()), scratch.path());
        let mut disk = RecordedDisk::new(files);
        let reader = disk.reader();
        let begin = life.begin.clone();
        let files = reader.clone();
        self.seen = Seen { witness: Witness::behind(begin.sum), ..Seen::default() };
        let node = match life.part.image().filter(|_| begin.goes_on) {
            Some(image) => {
                let bytes =
                    std::fs::read(&image).map_err(|e| format!("{}: {e}", image.display()))?;
                let resumed = Node::resume(reader, bytes.into());
                let (node, readers) = resumed.map_err(|e| format!("{}: {e}", image.display()))?;
                disk.owes(node.writes_under_way().cloned());
                self.seen.readers = readers;
                Ok(node)
            }
            None => Node::open(&mut disk, reader, begin.config, begin.now),
        };
        let node = match node {
            Ok(node) => node,
            Err(error) if life.turns.next().is_none() => {
                return Ok(Some(error.to_string()));
            }
            Err(error) => return Err(format!("{}: {error}", life.part.state().display())),
        };
        self.running = Some(Running {
            reader: files,
            host: Host::new(node, disk).with_long_ranges(),
            received: 0,
            part: life.part.clone(),
            is_free: false,
            _scratch: scratch,
        });
        Ok(None)
    }
}

impl Running {
    /// Moves to the next part of the recording. Returns whether the member's state matches the
    /// recorded one, if there is one.
    fn go_on_in(&mut self, part: Part) -> Result<Option<bool>, String> {
        self.received = 0;
        self.part = part;
        let node = self.host.node();
        let Some(image) = self.part.image().filter(|_| !self.is_free) else { return Ok(None) };
        let told = |error: io::Error| format!("{}: {error}", image.display());
        if !node.can_be_imaged() {
            return Ok(Some(false));
        }
        let mut then = BufReader::new(File::open(&image).map_err(told)?);
        let mut buffer = Vec::new();
        let compared: io::Result<()> = node.image().write(|piece| {
            buffer.resize(piece.len(), 0);
            then.read_exact(&mut buffer)?;
            if buffer == piece { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
        });
        match compared {
            Ok(()) => then.fill_buf().map(|rest| Some(rest.is_empty())).map_err(told),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(Some(false)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(Some(false)),
            Err(error) => Err(told(error)),
        }
    }

    /// Replays a turn. Returns false the first time that the result diverges from the recording.
    fn turn(
        &mut self,
        given: &Given,
        course: Option<&Course>,
        seen: &mut Seen,
    ) -> Result<bool, String> {
        for token in course.iter().flat_map(|course| &course.ranges_over) {
            seen.ranges.remove(token);
            seen.readers.remove(token);
        }
        for input in &given.inputs {
            if let Input::SnapshotReceived { file, .. } = input {
                let from = self.part.received(self.received);
                self.received += 1;
                copy(&from, self.host.disk_mut(), file)?;
            }
        }
        seen.witness.begin();
        match course {
            Some(course) => self.host.disk_mut().follow(course.done.clone()),
            // The completions of this turn were not recorded.
            None => self.host.disk_mut().is_free = true,
        }
        self.host.turn(given.now, given.inputs.iter().cloned(), seen);
        let now = seen.witness.turned(self.host.node());
        if self.is_free
            || course.is_none_or(|then| (now.sum, now.standing) == (then.sum, then.standing))
        {
            return Ok(true);
        }
        self.is_free = true;
        self.host.disk_mut().is_free = true;
        Ok(false)
    }
}

/// Copies a received snapshot to the file that the node reads it from.
fn copy(from: &Path, disk: &mut RecordedDisk, file: &FileName) -> Result<(), String> {
    let bytes = std::fs::read(from).map_err(|error| format!("{}: {error}", from.display()))?;
    let told = |error| format!("{file}: {error}");
    disk.execute(&DiskOp::Create { file: file.clone() }).map_err(told)?;
    let mut offset = 0;
    for piece in bytes.chunks(PIECE_BYTES) {
        let data = Bytes::copy_from_slice(piece);
        let len = data.len() as u64;
        disk.execute(&DiskOp::Write { file: file.clone(), offset, data }).map_err(told)?;
        offset += len;
    }
    Ok(())
}
