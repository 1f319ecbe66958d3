//! A recorded member: its successive incarnations, and the node that replays them.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use bytes::Bytes;
use norn_files::{DataDirPaths, LayeredDisk, LayeredReader};
use norn_flight::{
    NodeStatus, RecordedEvents, RecordedRun, RecordedTurn, RecordingPart, RunEvent, TurnObserver,
    TurnOutcome, WAL_PREFIX_BYTES, open_runs,
};
use norn_harness::panics;
use norn_node::{
    CallId, Config, Error, Host, HostEvent, LargeRange, Node, NodeEvent, NodeInput, Ports,
    ReaderGuards, Start, StreamId, WatchAssembler, WatchPart,
};
use norn_raft::Message;
use norn_storage::{Disk as _, DiskError, DiskOp, DiskRead as _, DiskReader, FileName};
use tempfile::TempDir;

use super::disk::RecordedDisk;

/// Chunk size for copying received snapshots to the replayed disk.
const CHUNK_BYTES: usize = 1 << 20;

/// Outputs of the member's last turn.
#[derive(Default)]
pub(crate) struct TurnOutputs {
    pub(crate) sent: Vec<Message>,
    pub replies: Vec<(CallId, Result<Bytes, Error>)>,
    pub watch: Vec<(StreamId, Bytes)>,
    pub events: Vec<NodeEvent>,
    /// Streamed range responses that clients are still reading.
    ranges: BTreeMap<CallId, LargeRange>,
    /// Streamed range responses that were in progress when the replay started mid-incarnation.
    readers: ReaderGuards,
    witness: TurnObserver,
    /// Watch responses of which some parts have been sent.
    watch_parts: BTreeMap<StreamId, WatchAssembler>,
}

impl Ports for TurnOutputs {
    /// The checksum of the outputs covers the parts.
    fn export_part(&mut self, _: FileName, _: norn_node::ExportPart) {}

    fn send(&mut self, messages: Vec<Message>) {
        self.sent.extend(messages);
    }

    fn reply(&mut self, call_id: CallId, result: Result<Bytes, Error>) {
        self.replies.push((call_id, result));
    }

    fn range(&mut self, call_id: CallId, chunks: LargeRange) {
        self.ranges.insert(call_id, chunks);
    }

    fn watch(&mut self, stream: StreamId, response: Bytes) {
        self.watch.push((stream, response));
    }

    fn watch_part(&mut self, stream: StreamId, part: WatchPart) {
        // A replay may begin within a response.
        if matches!(part, WatchPart::First { .. } | WatchPart::Preview { .. }) {
            self.watch_parts.insert(stream, WatchAssembler::default());
        }

        let assembler = self.watch_parts.get_mut(&stream);
        if let Some(response) = assembler.and_then(|assembler| assembler.push(part)) {
            self.watch_parts.remove(&stream);
            self.watch.push((stream, response));
        }
    }

    fn event(&mut self, event: NodeEvent) {
        self.events.push(event);
    }

    fn observe(&mut self, event: HostEvent<'_>) {
        self.witness.on_event(event);
    }
}

/// The first bytes of each file of the write-ahead log, by its name.
type WalPrefixes = BTreeMap<String, Bytes>;

fn read_wal_prefixes(config: &Config, files: &LayeredReader) -> Result<WalPrefixes, String> {
    let describe = |error: DiskError| error.to_string();

    let mut prefixes = WalPrefixes::new();
    for name in files.list(&config.wal_dir).map_err(describe)? {
        if name.ends_with(".wal") {
            let file = FileName::new(format!("{}/{name}", config.wal_dir));
            prefixes.insert(name, files.read_at(&file, 0, WAL_PREFIX_BYTES).map_err(describe)?);
        }
    }
    Ok(prefixes)
}

/// Whether the files found at the next start continue those that were left. They may have more in
/// them, because the last moments may be unrecorded.
fn wal_continues(left: &WalPrefixes, found: &WalPrefixes) -> bool {
    let written_len =
        |prefix: &Bytes| prefix.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let all_continue = found.iter().all(|(name, prefix)| {
        left.get(name).is_none_or(|left| prefix.starts_with(&left[..written_len(left)]))
    });

    found.is_empty() == left.is_empty() && all_continue
}

/// Position in a recording.
struct Cursor {
    turns: RecordedEvents,
    next: Option<Result<RunEvent, String>>,
    zero_unix_us: u64,
}

struct RunningNode {
    host: Host<RecordedDisk>,
    reader: LayeredReader,
    /// Number of snapshots received so far in this part of the recording.
    received: usize,
    part: RecordingPart,
    has_diverged: bool,
    _scratch: TempDir,
}

pub(crate) struct RecordedMember {
    lives: VecDeque<RecordedRun>,
    /// Position in the current incarnation's recording. `None`: the member is down.
    cursor: Option<Cursor>,
    /// The running node. `None`: the member is down, or its recording has only digests, which
    /// cannot be replayed.
    running: Option<RunningNode>,
    outputs: TurnOutputs,
    /// Whether the next incarnation continues the same history: it starts with the files that the
    /// last one left, and without `--force-new-cluster`.
    continues_history: bool,
    /// Number of incarnations started.
    pub life: u64,
    pub turns: u64,
    /// Whether this incarnation has taken a turn.
    pub has_turned: bool,
}

/// A step of the replay.
pub(crate) enum ReplayStep {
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
    Shown(RecordedTurn, TurnOutcome),
    /// A turn was replayed with these inputs.
    Turned(RecordedTurn),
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
        given: RecordedTurn,
        recorded: NodeStatus,
    },
    Panicked(String),
}

impl RecordedMember {
    /// # Errors
    /// There is no recording, or it cannot be read.
    pub(crate) fn read(dir: &Path) -> Result<RecordedMember, String> {
        let lives = open_runs(dir).map_err(|error| error.to_string())?.into();
        Ok(RecordedMember {
            lives,
            cursor: None,
            running: None,
            outputs: TurnOutputs::default(),
            continues_history: true,
            life: 0,
            turns: 0,
            has_turned: false,
        })
    }

    pub(crate) fn node(&self) -> Option<&Node> {
        self.running.as_ref().map(|running| running.host.node())
    }

    /// The outputs of the last turn, as text.
    pub(crate) fn describe_outputs(&self) -> String {
        let TurnOutputs { sent, replies, watch, .. } = &self.outputs;
        format!("responses {replies:?}, messages {sent:?}, responses to watchers {watch:?}")
    }

    /// Takes the outputs of the last turn.
    pub(crate) fn take_outputs(&mut self) -> TurnOutputs {
        let TurnOutputs { ranges, readers, witness, watch_parts, .. } = &mut self.outputs;
        let kept = TurnOutputs {
            ranges: std::mem::take(ranges),
            readers: std::mem::take(readers),
            witness: std::mem::take(witness),
            watch_parts: std::mem::take(watch_parts),
            ..TurnOutputs::default()
        };

        std::mem::replace(&mut self.outputs, kept)
    }

    /// The member's name, from its next incarnation, if there is one.
    pub(crate) fn name(&self) -> Option<&str> {
        self.lives.front().map(|life| life.begin.config.name.as_str())
    }

    pub(crate) fn build(&self) -> Option<&str> {
        self.lives.front().map(|life| life.build.as_str())
    }

    /// Time of the member's next step, in Unix microseconds. 0: immediately. `None`: there are no
    /// more steps.
    pub(crate) fn next_step_time(&self) -> Option<u64> {
        if let Some(cursor) = &self.cursor {
            return match &cursor.next {
                Some(Ok(RunEvent::Turn(given, _))) => Some(cursor.zero_unix_us + given.at_us),
                // The end of a recording, and damage in it, have no time.
                _ => Some(0),
            };
        }

        let next = self.lives.front()?;
        // Open the next incarnation as soon as the member is down: its files show what the
        // recording missed.
        Some(if self.life > 0 && self.continues_history { 0 } else { next.begin.unix_us() })
    }

    /// The inputs of the next step, if it is a turn.
    pub(crate) fn next_input(&self) -> Option<&RecordedTurn> {
        match self.cursor.as_ref()?.next.as_ref()? {
            Ok(RunEvent::Turn(given, _)) => Some(given),
            _ => None,
        }
    }

    /// # Errors
    /// The recording is damaged, or its files do not open as they did.
    pub(crate) fn step(&mut self) -> Result<ReplayStep, String> {
        let Some(cursor) = &mut self.cursor else {
            let life = self.lives.pop_front().ok_or("there is no further incarnation")?;
            return self.start(life);
        };

        let next = cursor.turns.read_event().map_err(|error| error.to_string()).transpose();
        let Some(event) = std::mem::replace(&mut cursor.next, next) else {
            let is_known = cursor.turns.is_whole;
            self.cursor = None;
            self.end()?;
            return Ok(ReplayStep::Ended { is_known });
        };

        let (given, outcome) = match event? {
            RunEvent::Turn(given, outcome) => (given, outcome),
            RunEvent::Part(part) => {
                let agrees = self.running.as_mut().map(|running| running.enter_part(part));
                return Ok(ReplayStep::Part { agrees: agrees.transpose()?.flatten() });
            }
        };

        self.turns += 1;
        self.has_turned = true;
        let Some(running) = &mut self.running else {
            return Ok(ReplayStep::Shown(given, outcome.unwrap_or_default()));
        };

        let outputs = &mut self.outputs;
        let turned = catch_unwind(AssertUnwindSafe(|| {
            panics::capture(|| running.turn(&given, outcome.as_ref(), outputs))
        }));

        match turned {
            Err(_) => {
                // After a panic, no code of the host may run, not even to drop it.
                std::mem::forget(self.running.take());
                self.cursor = None;
                Ok(ReplayStep::Panicked(panics::take_message()))
            }
            Ok(Err(error)) => Err(error),
            Ok(Ok(true)) => Ok(ReplayStep::Turned(given)),
            Ok(Ok(false)) => {
                let recorded = outcome.map(|outcome| outcome.standing).unwrap_or_default();
                Ok(ReplayStep::Differs { given, recorded })
            }
        }
    }

    /// Ends an incarnation, and compares the files that it left with those of the next.
    fn end(&mut self) -> Result<(), String> {
        let Some(running) = self.running.take() else { return Ok(()) };
        let left = read_wal_prefixes(running.host.node().config(), &running.reader)?;

        if let Some(next) = self.lives.front() {
            let files =
                LayeredDisk::overlay(DataDirPaths::new(&next.part.state_dir()), Path::new(""));
            let found = read_wal_prefixes(&next.begin.config, &files.reader())?;
            let forces_new_cluster = next.begin.config.force_new_cluster;
            self.continues_history = !forces_new_cluster && wal_continues(&left, &found);
        }
        Ok(())
    }

    fn start(&mut self, mut life: RecordedRun) -> Result<ReplayStep, String> {
        let unix_us = life.begin.unix_us();
        let joins = matches!(life.begin.config.start, Start::Join { .. });

        if !life.begin.has_digests
            && let Some(reason) = self.open(&mut life)?
        {
            return Ok(ReplayStep::Refused(reason));
        }

        self.life += 1;
        self.has_turned = false;

        let next = life.turns.read_event().map_err(|error| error.to_string()).transpose();
        let zero_unix_us = life.begin.zero_unix_us;
        self.cursor = Some(Cursor { next, turns: life.turns, zero_unix_us });

        Ok(ReplayStep::Started { unix_us, joins, goes_on: self.continues_history })
    }

    /// Opens the member's files. `Some`: they did not open, for this reason, and neither did they
    /// when they were recorded.
    fn open(&mut self, life: &mut RecordedRun) -> Result<Option<String>, String> {
        let scratch = tempfile::tempdir().map_err(|error| error.to_string())?;
        let files = LayeredDisk::overlay(DataDirPaths::new(&life.part.state_dir()), scratch.path());
        let mut disk = RecordedDisk::new(files);
        let reader = disk.reader();

        let begin = life.begin.clone();
        let node_reader = DiskReader::new(reader.clone());
        self.outputs =
            TurnOutputs { witness: TurnObserver::resume_from(begin.sum), ..TurnOutputs::default() };

        let opened = match life.part.image().filter(|_| begin.goes_on) {
            Some(image) => {
                let bytes = std::fs::read(&image)
                    .map_err(|error| format!("{}: {error}", image.display()))?;
                let resumed = Node::resume(node_reader, bytes.into());
                let (node, readers) =
                    resumed.map_err(|error| format!("{}: {error}", image.display()))?;

                disk.add_in_flight(node.writes_in_flight().cloned());
                self.outputs.readers = readers;
                Ok(node)
            }
            None => {
                let mut disk =
                    life.part.startup_disk(&mut disk).map_err(|error| error.to_string())?;
                Node::open(&mut disk, node_reader, begin.config, begin.now)
            }
        };

        let node = match opened {
            Ok(node) => node,
            Err(error) if life.turns.read_event().transpose().is_none() => {
                return Ok(Some(error.to_string()));
            }
            Err(error) => return Err(format!("{}: {error}", life.part.state_dir().display())),
        };

        self.running = Some(RunningNode {
            reader,
            host: Host::new(node, disk),
            received: 0,
            part: life.part.clone(),
            has_diverged: false,
            _scratch: scratch,
        });
        Ok(None)
    }
}

impl RunningNode {
    /// Moves to the next part of the recording. Returns whether the member's state matches the
    /// recorded one, if there is one.
    fn enter_part(&mut self, part: RecordingPart) -> Result<Option<bool>, String> {
        self.received = 0;
        self.part = part;

        let node = self.host.node();
        let Some(image) = self.part.image().filter(|_| !self.has_diverged) else { return Ok(None) };
        let describe = |error: io::Error| format!("{}: {error}", image.display());
        if !node.can_be_imaged() {
            return Ok(Some(false));
        }

        let mut recorded = BufReader::new(File::open(&image).map_err(describe)?);
        let mut buffer = Vec::new();
        let compared: io::Result<()> = node.image().write(|chunk| {
            buffer.resize(chunk.len(), 0);
            recorded.read_exact(&mut buffer)?;
            if buffer == chunk { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
        });

        match compared {
            Ok(()) => recorded.fill_buf().map(|rest| Some(rest.is_empty())).map_err(describe),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(Some(false)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(Some(false)),
            Err(error) => Err(describe(error)),
        }
    }

    /// Replays a turn. Returns false the first time that the result diverges from the recording.
    fn turn(
        &mut self,
        given: &RecordedTurn,
        outcome: Option<&TurnOutcome>,
        outputs: &mut TurnOutputs,
    ) -> Result<bool, String> {
        for call_id in outcome.iter().flat_map(|outcome| &outcome.ranges_over) {
            outputs.ranges.remove(call_id);
            outputs.readers.remove(call_id);
        }

        for input in &given.inputs {
            if let NodeInput::SnapshotReceived { file, .. } = input {
                let from = self.part.received(self.received);
                self.received += 1;
                copy_snapshot(&from, self.host.disk_mut(), file)?;
            }
        }

        outputs.witness.begin_turn();
        match outcome {
            Some(outcome) => self.host.disk_mut().begin_turn(outcome.done.clone()),
            // The completions of this turn were not recorded.
            None => self.host.disk_mut().is_free = true,
        }

        self.host.run_turn(given.now, given.inputs.iter().cloned(), outputs);
        let replayed = outputs.witness.end_turn(self.host.node());

        let agrees = outcome.is_none_or(|recorded| {
            (replayed.sum, replayed.standing) == (recorded.sum, recorded.standing)
        });
        if self.has_diverged || agrees {
            return Ok(true);
        }

        self.has_diverged = true;
        self.host.disk_mut().is_free = true;
        Ok(false)
    }
}

/// Copies a received snapshot to the file that the node reads it from.
fn copy_snapshot(from: &Path, disk: &mut RecordedDisk, file: &FileName) -> Result<(), String> {
    let bytes = std::fs::read(from).map_err(|error| format!("{}: {error}", from.display()))?;

    let describe = |error| format!("{file}: {error}");
    disk.execute(&DiskOp::Create { file: file.clone() }).map_err(describe)?;

    let mut offset = 0;
    for chunk in bytes.chunks(CHUNK_BYTES) {
        let data = Bytes::copy_from_slice(chunk);
        let len = data.len() as u64;
        disk.execute(&DiskOp::Write { file: file.clone(), offset, data }).map_err(describe)?;
        offset += len;
    }
    Ok(())
}
