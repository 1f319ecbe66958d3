//! The running export.
//!
//! ```text
//!   Measuring ──> Streaming ──> File
//! ```
//!
//! An export that is not wanted in parts begins with the last stage.

use std::collections::VecDeque;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_raft::Message;
use norn_storage::bbolt::BoltError;
use norn_storage::{DiskOp, FileName};

use super::encoder::{EncodeError, Encoder};
use super::output::{Content, Format, Layout, Outline, Runs};
use super::stream::Stream;
use crate::Time;
use crate::ids::CallId;
use crate::input::{ExportPart, NodeEvent};
use crate::log::writes::{BulkPart, WriteQueues};
use crate::state::State;
use crate::turn::Turn;

/// Bytes of a large export that are synced at a time.
const SYNC_BYTES: Knob<usize> = Knob::new(1 << 20, 4_000..=40_000);

#[derive(Debug)]
pub(super) enum Recipient {
    Client(CallId),
    /// Snapshot message for a member. The export is its database.
    Member(Message),
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) recipient: Recipient,
    pub(super) in_parts: bool,
    /// Whether a member waits for it, to catch up or for a repair. A backup is less urgent.
    pub(super) is_urgent: bool,
}

pub(super) enum Stage {
    Measuring(Box<Encoder<Layout>>),
    Streaming(Stream),
    /// The bytes go to the file. `unsynced` counts those since the last sync, and is `None` if the
    /// file is not synced: see [`Limits::export_unsynced_bytes`](crate::Limits).
    File {
        unsynced: Option<usize>,
    },
}

pub(super) struct ExportJob {
    /// `None` once the recipient knows the name of the file.
    pub(super) request: Option<Request>,
    pub(super) is_for_member: bool,
    pub(super) is_urgent: bool,
    /// When it began, plus the time for which it has waited for its reader.
    pub(super) began: Time,
    /// The store's dead records and bytes when it began.
    dead_records_at_start: u64,
    dead_bytes_at_start: u64,
    pub(super) file: FileName,
    pub(super) stage: Stage,
    content: Encoder<Content>,
    /// The offset at which each step ends whose write is in flight.
    unwritten_ends: VecDeque<u64>,
    pub(super) has_lacked_space: bool,
}

impl ExportJob {
    pub(super) fn begin(
        turn: &Turn,
        work: &mut WriteQueues,
        state: &State,
        request: Request,
        file: FileName,
        format: Format,
        history: Option<&Bytes>,
    ) -> Result<ExportJob, BoltError> {
        let stage = if request.in_parts {
            Stage::Measuring(Box::new(Encoder::begin(state, format, history)?))
        } else {
            create_file(turn, work, &file, state.backend.log.size_in_use())
        };

        Ok(ExportJob {
            is_for_member: matches!(request.recipient, Recipient::Member(_)),
            is_urgent: request.is_urgent,
            request: Some(request),
            began: turn.now,
            dead_records_at_start: state.backend.log.dead_record_count(),
            dead_bytes_at_start: state.backend.log.dead_bytes(),
            file,
            stage,
            content: Encoder::begin(state, format, history)?,
            unwritten_ends: VecDeque::new(),
            has_lacked_space: false,
        })
    }

    /// An estimate of the bytes that compactions have freed since the export began.
    pub(super) fn freed_bytes(&self, state: &State) -> u64 {
        let log = &state.backend.log;
        // Batch headers add dead bytes even without a compaction, and must not count.
        if log.dead_record_count() == self.dead_records_at_start {
            return 0;
        }

        log.dead_bytes().saturating_sub(self.dead_bytes_at_start)
    }

    /// Whether all bytes are encoded.
    pub(super) fn is_complete(&self) -> bool {
        self.content.is_complete()
    }

    pub(super) fn has_file(&self) -> bool {
        matches!(self.stage, Stage::File { .. })
    }

    /// Runs a step. In the last stage, it ends with a [`BulkPart::ExportStep`].
    pub(super) fn step(
        &mut self,
        turn: &mut Turn,
        work: &mut WriteQueues,
        state: &State,
    ) -> Result<(), EncodeError> {
        // `Config::compact_records` can lower the records per step, for shorter pauses.
        let backend = &state.backend;
        let records_max = turn.config.compact_records;
        match &mut self.stage {
            Stage::Measuring(layout) => {
                if layout.step(backend)? {
                    self.start_stream(turn, state, records_max)?;
                }
            }
            Stage::Streaming(stream) => {
                let part = stream.next_part(turn.now, self.content.step(backend, records_max)?);
                if let Some(part) = part {
                    turn.out.exports.push((self.file.clone(), part));
                }
            }
            Stage::File { .. } => {
                let runs = self.content.step(backend, records_max)?;
                self.write(work, runs);
            }
        }
        Ok(())
    }

    /// Announces the file, and sends its first part: the meta pages are in no later one.
    fn start_stream(
        &mut self,
        turn: &mut Turn,
        state: &State,
        records_max: usize,
    ) -> Result<(), EncodeError> {
        let runs = self.content.step(&state.backend, records_max)?;
        // The `File` stage is only a placeholder while the layout is moved out.
        let stage = std::mem::replace(&mut self.stage, Stage::File { unsynced: None });
        let Stage::Measuring(layout) = stage else { unreachable!("a stream starts once") };
        let outline = layout.finish()?;
        let mut stream = Stream::new(&outline);

        let mut parts = vec![ExportPart::Length(stream.remaining_bytes())];
        if let Outline::Segments(list) = outline {
            parts.push(ExportPart::Segments(list));
        }
        if let Some(first) = stream.next_part(turn.now, runs) {
            parts.push(first);
        }
        turn.out.exports.extend(parts.into_iter().map(|part| (self.file.clone(), part)));

        self.stage = Stage::Streaming(stream);
        self.announce(turn);
        Ok(())
    }

    /// Makes the remaining `bytes` of a stream go to the file.
    pub(super) fn spill(&mut self, turn: &Turn, work: &mut WriteQueues, bytes: u64) {
        self.on_read(turn.now);
        self.stage = create_file(turn, work, &self.file, bytes);
    }

    /// Records that the host has read a part. `began` moves forward by the time spent waiting for
    /// that, so that the wait does not count towards the export's duration.
    pub(super) fn on_read(&mut self, now: Time) {
        if let Stage::Streaming(stream) = &mut self.stage {
            self.began = self.began + stream.on_read(now);
        }
    }

    /// Queues the writes of one step. Syncs a large file periodically, and closes a complete one.
    fn write(&mut self, work: &mut WriteQueues, runs: Runs) {
        let file = &self.file;
        let ops = work.next_bulk.ops();
        let bytes: usize = runs.iter().map(|(_, run)| run.len()).sum();
        let ends = runs.iter().map(|(offset, run)| offset + run.len() as u64);
        self.unwritten_ends.push_back(ends.max().unwrap_or(0));
        for (offset, run) in runs {
            ops.push(DiskOp::Write { file: file.clone(), offset, data: run });
        }
        if let Stage::File { unsynced: Some(unsynced) } = &mut self.stage {
            *unsynced += bytes;
            if *unsynced >= SYNC_BYTES.get() {
                *unsynced = 0;
                ops.push(DiskOp::Sync { file: file.clone() });
            }
        }
        if self.content.is_complete() {
            ops.push(DiskOp::Close { file: file.clone() });
        }
        work.next_bulk.end_part(BulkPart::ExportStep);
    }

    /// Records that a step is on disk, and tells the reader of a stream how far the file can be
    /// read, because a peer gives up a transfer that pauses. `in_flight` counts the steps still
    /// unwritten. A step of an earlier, failed export is ignored.
    pub(super) fn on_step_written(&mut self, turn: &mut Turn, in_flight: usize) {
        // If all steps of this export are still in flight, the step was of an earlier export.
        let is_own_step = self.unwritten_ends.len() > in_flight;
        let is_announced = self.request.is_none();

        if is_own_step
            && let Some(end) = self.unwritten_ends.pop_front()
            && is_announced
        {
            turn.out.exports.push((self.file.clone(), ExportPart::InFile(end)));
        }
    }

    /// Tells the recipient the name of the file, unless it knows that.
    pub(super) fn announce(&mut self, turn: &mut Turn) {
        let file = self.file.clone();
        match self.request.take().map(|request| request.recipient) {
            Some(Recipient::Client(id)) => {
                turn.reply(id, Ok(Bytes::copy_from_slice(file.as_str().as_bytes())));
            }
            Some(Recipient::Member(message)) => {
                turn.emit(NodeEvent::SendSnapshot { message, file });
            }
            None => {}
        }
    }
}

/// Queues the creation of the file for about `bytes`, and returns the stage that writes it. Only a
/// large file counts its unsynced bytes.
fn create_file(turn: &Turn, work: &mut WriteQueues, file: &FileName, bytes: u64) -> Stage {
    work.next_bulk.add(DiskOp::Create { file: file.clone() }, BulkPart::Other);
    Stage::File { unsynced: (bytes >= turn.config.limits.export_unsynced_bytes).then_some(0) }
}
