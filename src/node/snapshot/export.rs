//! Exports the state, for `snapshot save` and for members that lag too far. It is encoded in
//! bounded steps while the node keeps serving, and goes to its reader in parts, or to a file in the
//! snapshot directory. The format is a bbolt database, or segments for a member that accepts them.
//!
//! An export shows the state at the index at which it started. The tables are copied at that point.
//! The revisions are pinned, and read incrementally. Compactions go on meanwhile, but the collector
//! waits, so the space of what they remove is freed after the export.

mod encoder;
mod job;
mod output;
pub(crate) mod stream;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use norn_knobs::Knob;
use norn_raft::{Message, NodeId, RawNode};
use norn_storage::revlog::TransferId;
use norn_storage::{DiskOp, FileName};
use serde::{Deserialize, Serialize};

use self::job::{ExportJob, Recipient, Request, Stage};
use self::output::Format;
use super::export_pauses::ExportPauses;
use crate::auth::Credentials;
use crate::config::layout::EXPORT_PREFIX;
use crate::ids::CallId;
use crate::input::{EXPORT_IN_PARTS, ExportPart};
use crate::log::Log;
use crate::log::writes::{BulkPart, WriteQueues};
use crate::state::State;
use crate::turn::Turn;
use crate::turn::dispatch::Dispatch;
use crate::turn::pacing::Pacer;
use crate::{Error, Time};

/// Maximum number of queued exports. If a member's export does not fit, raft retries later.
pub(crate) const QUEUE_MAX: usize = 16;
/// Steps that are encoded but not written yet. With two, the next is encoded during a write.
const STEPS_IN_FLIGHT_MAX: usize = 2;
/// Time without exports for members after one did not fit. Raft would ask again at once, and each
/// attempt takes all free space for a moment.
const NO_SPACE_BACKOFF_MS: u64 = 10_000;
/// Size of the store from which it is sent as segments. A smaller one is sent and imported in a
/// fraction of a second, and every release can read its database after a rollback.
const SEGMENTS_BYTES_MIN: Knob<u64> = Knob::new(32 << 20, 0..=3_000);

const STATE_REPLACED: &str =
    "this member has replaced its state with the leader's meanwhile: request the snapshot again";
const TOO_SLOW: &str = "the snapshot was read too slowly while other work waited for it, and the \
    disk has no space for a copy: request it again, or use another member";

#[derive(Clone, Copy)]
pub(crate) struct DiskSpace {
    /// Whether a compaction or the garbage collector has work.
    pub(crate) is_reclaiming: bool,
    /// Whether space is so short that writes depend on reclaiming some.
    pub(crate) is_needed: bool,
    /// Whether a client waits for a defragmentation.
    pub(crate) is_requested: bool,
    /// The bytes of disk space that a temporary file may take.
    pub(crate) spare_bytes: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Exports {
    #[serde(skip)]
    queue: VecDeque<Request>,
    #[serde(skip)]
    job: Option<ExportJob>,
    files: u64,
    pace: Pacer,
    /// Steps whose writes are in flight. They may be of an export that has failed.
    in_flight: usize,
    backoff_until: Time,
    pauses: ExportPauses,
    /// Whether the host takes the exports for members in parts.
    pub(crate) streams_to_members: bool,
    /// The members that accept a snapshot as segments.
    segment_receivers: BTreeSet<NodeId>,
    /// The record of the cluster's epochs. Members get it when they join, and not in a snapshot.
    pub(crate) history: Option<Bytes>,
}

impl Exports {
    /// Whether an export is reading history, so that the collector must leave its files alone.
    pub(crate) fn is_busy(&self) -> bool {
        self.job.as_ref().is_some_and(|job| !job.is_complete())
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len() + usize::from(self.job.is_some())
    }

    /// Whether the running export can take a step, or else whether the next one can begin.
    fn can_step(&self, state: &State) -> bool {
        let Some(job) = &self.job else {
            let can_begin = |next: &Request| next.in_parts || self.in_flight == 0;
            return self.queue.front().is_some_and(can_begin) && state.backend.log.can_pin();
        };
        match &job.stage {
            Stage::Measuring(_) => true,
            Stage::Streaming(stream) => !stream.is_blocked(),
            Stage::File { .. } if job.is_complete() => self.in_flight == 0,
            Stage::File { .. } => self.in_flight < STEPS_IN_FLIGHT_MAX,
        }
    }

    /// Queues an export for a client, or for the server on behalf of a peer's repair.
    pub(crate) fn enqueue_for_client(
        &mut self,
        turn: &Turn,
        id: CallId,
        body: &[u8],
    ) -> Result<Dispatch, Error> {
        if self.queue.len() >= QUEUE_MAX {
            return Err(Error::TooManyRequests);
        }

        let in_parts = body == EXPORT_IN_PARTS;
        let is_urgent = turn.credentials == Credentials::Server;
        self.enqueue(Request { recipient: Recipient::Client(id), in_parts, is_urgent });
        Ok(Dispatch::Deferred)
    }

    /// Queues a request. An urgent one goes ahead of all that are not urgent.
    fn enqueue(&mut self, request: Request) {
        let passed = self.queue.iter().position(|next| request.is_urgent && !next.is_urgent);
        self.queue.insert(passed.unwrap_or(self.queue.len()), request);
    }

    /// Queues an export for a member to which raft sends a snapshot. The member gets the state as
    /// of the start of its export. Returns `false` if raft must try again later.
    pub(crate) fn enqueue_for_member(&mut self, now: Time, message: Message) -> bool {
        // The end of an earlier transfer makes raft ask again. Both exports would have one state.
        self.queue.retain(|next| match &next.recipient {
            Recipient::Member(earlier) => earlier.to != message.to,
            Recipient::Client(_) => true,
        });

        let has_capacity = self.queue.len() < QUEUE_MAX
            && now >= self.backoff_until
            && !self.pauses.is_backing_off(message.to, now);

        if has_capacity {
            let in_parts = self.streams_to_members;
            self.enqueue(Request {
                recipient: Recipient::Member(message),
                in_parts,
                is_urgent: true,
            });
        }
        has_capacity
    }

    pub(crate) fn on_transfer_ended(&mut self, member: NodeId, now: Time, is_ok: bool) {
        if is_ok {
            self.pauses.reset_backoff(member);
        } else {
            self.pauses.on_transfer_failed(member, now);
        }
    }

    pub(crate) fn set_accepts_segments(&mut self, member: NodeId, accepts: bool) {
        if accepts {
            self.segment_receivers.insert(member);
        } else {
            self.segment_receivers.remove(&member);
        }
    }

    /// Ends the backoff of exports for a member, which may have been repaired if it reconnects.
    pub(crate) fn on_connection_changed(&mut self, member: NodeId) {
        self.pauses.reset_backoff(member);
    }

    /// When the next step may run. `None` if there is none or it is blocked. The pauses are half
    /// those of other background work, because a member that waits for an export falls further
    /// behind. `is_reclaiming` is true if a compaction or the collector has work.
    pub(crate) fn due(&self, turn: &Turn, state: &State, is_reclaiming: bool) -> Option<Time> {
        let due = self.pace.due_by_load(turn, turn.config.work_pause_ms / 2);
        let yields = is_reclaiming && self.job.is_none();
        let due = if yields { due.max(self.pauses.yields_until()) } else { due };
        (!turn.is_failed && self.can_step(state)).then_some(due)
    }

    /// Runs the next step if it is due.
    pub(crate) fn step(
        &mut self,
        turn: &mut Turn,
        log: &mut Log,
        state: &mut State,
        space: DiskSpace,
    ) {
        let Log { raft, work, .. } = log;
        self.give_way(turn, work, state, space);

        if self.due(turn, state, space.is_reclaiming).is_none_or(|due| due > turn.now) {
            return;
        }

        self.pace.record_step(turn.now);
        let Some(mut job) = self.job.take().or_else(|| self.begin(turn, raft, work, state)) else {
            return;
        };

        if job.is_complete() {
            job.announce(turn);
            return;
        }
        if let Err(error) = job.step(turn, work, state) {
            // An error fails the node, except for damage found by a backup or by a peer's repair.
            // Those read revisions that clients may never need, so only the export is aborted, and
            // the member keeps serving while its host looks for a repair source.
            if job.is_for_member || state.backend.log.take_damage().is_none() {
                turn.fail(&error.to_string());
                return;
            }
            let reason = format!(
                "{error}; the member tries to repair this: retry later, or use another member"
            );
            abort(turn, work, job, reason);
            return;
        }

        if job.has_file() {
            self.in_flight += 1;
        }
        if job.is_complete() {
            self.pauses.on_exported(job.began, turn.now);
        }
        // A complete stream ends here. A complete file stays until its writes are done.
        if job.has_file() || !job.is_complete() {
            self.job = Some(job);
        }
    }

    /// Keeps a slow reader from delaying other exports and the reclamation of space. The rest of
    /// the stream goes to a file if that fits. Otherwise the export is aborted after a longer wait.
    fn give_way(
        &mut self,
        turn: &mut Turn,
        work: &mut WriteQueues,
        state: &State,
        space: DiskSpace,
    ) {
        let Some(job) = &mut self.job else { return };
        let freed_bytes = job.freed_bytes(state);
        let Stage::Streaming(stream) = &mut job.stage else { return };
        let bytes = stream.remaining_bytes();

        // If nobody waits for the collector, the stream may delay it until the space to be freed
        // exceeds what a copy of the remaining stream would take.
        let is_space_needed = space.is_needed && (space.is_reclaiming || freed_bytes > 0);
        let is_awaited =
            space.is_requested || is_space_needed || bytes < freed_bytes || !self.queue.is_empty();
        if !stream.must_give_way(turn.now, is_awaited) {
            return;
        }

        if bytes <= space.spare_bytes {
            job.spill(turn, work, bytes);
            return;
        }
        let is_waiter_urgent = is_space_needed || self.queue.iter().any(|next| next.is_urgent);
        if stream.must_end(turn.now, is_waiter_urgent && !job.is_urgent)
            && let Some(job) = self.job.take()
        {
            abort(turn, work, job, TOO_SLOW.to_owned());
        }
    }

    pub(crate) fn on_read(&mut self, now: Time, file: &FileName) {
        if let Some(job) = self.job.as_mut().filter(|job| job.file == *file) {
            job.on_read(now);
        }
    }

    /// Ends an export that the host no longer needs, even if it is still running, and removes its
    /// file.
    pub(crate) fn on_done(&mut self, now: Time, work: &mut WriteQueues, file: &FileName) {
        if let Some(mut job) = self.job.take_if(|job| job.file == *file && job.request.is_none()) {
            job.on_read(now);
            self.pauses.on_exported(job.began, now);
        }
        remove_file(work, file);
    }

    /// Records that a step is on disk.
    pub(crate) fn on_step_written(&mut self, turn: &mut Turn) {
        assert!(self.in_flight > 0, "a step of an export completed but was not in flight");
        self.in_flight -= 1;
        if let Some(job) = &mut self.job {
            job.on_step_written(turn, self.in_flight);
        }
    }

    /// Whether the file of an unfinished export takes space.
    pub(crate) fn is_writing(&self) -> bool {
        self.job.as_ref().is_some_and(ExportJob::has_file)
    }

    /// Uses up the one retry that a member's export to a file gets on a full disk. Returns whether
    /// the running export had that retry left.
    pub(crate) fn retry_for_member(&mut self) -> bool {
        self.job.as_mut().is_some_and(|job| {
            job.is_for_member
                && job.has_file()
                && !std::mem::replace(&mut job.has_lacked_space, true)
        })
    }

    /// Fails all exports that need a file because the disk is full, and removes the unfinished one.
    /// Returns the members that get no snapshot, unless the host will report that.
    pub(crate) fn on_no_space(&mut self, turn: &mut Turn, work: &mut WriteQueues) -> Vec<NodeId> {
        let running = self.job.take_if(|job| job.has_file());
        let queued: VecDeque<Request>;
        (self.queue, queued) = self.queue.drain(..).partition(|request| request.in_parts);

        let reason = format!(
            "no space for a copy of the database in {}: free as much disk space as the database \
             takes, or use another member",
            turn.config.snap_dir
        );
        for _ in 0..usize::from(running.is_some()) + queued.len() {
            turn.warn("failed to create a snapshot", vec![("error", reason.clone())]);
        }

        let mut members: Vec<_> =
            running.and_then(|job| abort(turn, work, job, reason.clone())).into_iter().collect();
        members.extend(queued.into_iter().filter_map(|next| reject(turn, next, reason.clone())));
        if !members.is_empty() {
            self.backoff_until = turn.now + NO_SPACE_BACKOFF_MS;
        }
        members
    }

    /// Restarts an unfinished export because the state was replaced, or fails it if parts were
    /// sent. Its unwritten steps were discarded.
    pub(crate) fn restart(&mut self, turn: &mut Turn, work: &mut WriteQueues) {
        let has_lost_steps = std::mem::take(&mut self.in_flight) > 0;
        match self.job.take_if(|job| !job.is_complete() || has_lost_steps) {
            Some(ExportJob { request: Some(request), file, .. }) => {
                remove_file(work, &file);
                self.queue.push_front(request);
            }
            Some(job) => {
                abort(turn, work, job, STATE_REPLACED.to_owned());
            }
            None => {}
        }

        let count = self.len();
        assert!(count <= QUEUE_MAX + 1, "{count} exports wait");
    }

    /// Starts the first queued export. `None` if there is none, or after an error, which fails the
    /// node.
    fn begin(
        &mut self,
        turn: &mut Turn,
        raft: &mut RawNode,
        work: &mut WriteQueues,
        state: &mut State,
    ) -> Option<ExportJob> {
        let mut request = self.queue.pop_front()?;

        state.commit(turn, work);
        if let Recipient::Member(message) = &mut request.recipient {
            // The member gets the newest state, not the one of the moment when raft asked.
            message.snapshot = Some(Box::new(state.snapshot(state.members.conf_state())));
            raft.update_pending_snapshot(message.to, state.applied);
        }

        self.files += 1;
        let file = turn.config.snap_dir.join(&format!("{EXPORT_PREFIX}{}", self.files));
        let format = self.format(turn, state, &request);

        let is_for_client = matches!(request.recipient, Recipient::Client(_));
        let history = self.history.as_ref().filter(|_| is_for_client);

        match ExportJob::begin(turn, work, state, request, file, format, history) {
            Ok(job) => Some(job),
            Err(error) => {
                turn.fail(&format!("export: {error}"));
                None
            }
        }
    }

    /// Chooses segments for a large store that is streamed to a member which accepts them, and
    /// otherwise a database.
    fn format(&self, turn: &Turn, state: &State, request: &Request) -> Format {
        let accepts_segments = match &request.recipient {
            Recipient::Member(message) => self.segment_receivers.contains(&message.to),
            Recipient::Client(_) => false,
        };
        let is_large = state.backend.log.size_in_use() >= SEGMENTS_BYTES_MIN.get();
        if !(accepts_segments && is_large && request.in_parts) {
            return Format::Database { txid: state.applied.0.max(1) };
        }

        // The salt differs between starts, and the number of files between the exports of a start.
        let nonce = self.files << 32 | u64::from(turn.config.revlog_salt());
        Format::Segments {
            id: TransferId::new(state.applied.0, nonce),
            term: state.applied_term.0,
            options: turn.config.revlog_options(),
        }
    }
}

/// Ends an export with an error. Returns its member, unless the host will report the failure.
fn abort(
    turn: &mut Turn,
    work: &mut WriteQueues,
    job: ExportJob,
    reason: String,
) -> Option<NodeId> {
    remove_file(work, &job.file);
    let Some(request) = job.request else {
        turn.out.exports.push((job.file, ExportPart::Failed(Error::Storage(reason))));
        return None;
    };
    reject(turn, request, reason)
}

/// Fails a client's request. For a member's request, returns that member instead, so that the
/// caller can report the failure to raft.
fn reject(turn: &mut Turn, request: Request, reason: String) -> Option<NodeId> {
    match request.recipient {
        Recipient::Client(id) => turn.reply(id, Err(Error::Storage(reason))),
        Recipient::Member(message) => return Some(message.to),
    }
    None
}

fn remove_file(work: &mut WriteQueues, file: &FileName) {
    work.next_bulk.add(DiskOp::Remove { file: file.clone() }, BulkPart::Other);
}

#[cfg(test)]
mod tests {
    use norn_raft::MessageKind;

    use super::*;

    #[test]
    fn member_has_at_most_one_queued_export() {
        let mut exports = Exports::default();

        for member in [2, 3, 2, 2] {
            let message = Message::new(MessageKind::Snap, NodeId(member));
            assert!(exports.enqueue_for_member(Time::default(), message));
        }
        assert_eq!(exports.len(), 2);
    }
}
