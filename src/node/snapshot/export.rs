//! Exports the state as a bbolt file, for `snapshot save` and for members that lag too far. The
//! file is written to the snapshot directory in bounded steps while the node keeps serving.
//!
//! An export shows the state at the index at which it started. The tables are copied at that point.
//! History up to that revision is read incrementally, and no compaction may remove any of it in the
//! meantime.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{Revision, Values};
use norn_raft::{ConfState, Message, NodeId};
use norn_storage::bbolt::{BoltError, BoltWriter, PageSink};
use norn_storage::revlog::{Rows, Table};
use norn_storage::{DiskOp, FileName};

use super::export_pauses::ExportPauses;
use crate::auth::FIRST_REVISION;
use crate::config::layout::EXPORT_PREFIX;
use crate::ids::CallId;
use crate::input::NodeEvent;
use crate::log::writes::{BulkPart, WriteQueues};
use crate::state::State;
use crate::state::buckets::{KEY_BUCKET, TABLES, bucket_name};
use crate::turn::Turn;
use crate::turn::dispatch::Dispatch;
use crate::turn::pacing::Pacer;
use crate::{Error, Reader, Time};

/// Maximum number of queued exports. If a member's export does not fit, raft retries later.
pub(crate) const QUEUE_MAX: usize = 16;
/// Revisions per step, and a byte limit since one record may be a megabyte: half a millisecond of
/// work.
const STEP_RECORDS: Knob<usize> = Knob::new(1_024, 8..=50);
const STEP_BYTES: Knob<usize> = Knob::new(256 << 10, 2_000..=20_000);
/// Bytes of a large export that are synced at a time.
const SYNC_BYTES: Knob<usize> = Knob::new(1 << 20, 4_000..=40_000);
/// Steps that are encoded but not written yet. With two, the next is encoded during a write.
const STEPS_IN_FLIGHT_MAX: usize = 2;
/// Size of the buffers in which consecutive pages are collected: one system call each.
const WRITE_BYTES: Knob<usize> = Knob::new(64 << 10, 4_000..=20_000);
const PAGE_BYTES: u32 = 4096;
/// Time without exports for members after one did not fit. Raft would ask again at once, and each
/// attempt takes all free space for a moment.
const NO_SPACE_BACKOFF_MS: u64 = 10_000;

#[derive(Debug)]
enum ExportTarget {
    Client(CallId),
    /// Snapshot message for a member. The export is its database.
    Member(Message),
}

#[derive(Default, norn_words::Codec)]
pub(crate) struct Exports {
    #[codec(skip)]
    queue: VecDeque<ExportTarget>,
    #[codec(skip)]
    job: Option<ExportJob>,
    files: u64,
    pace: Pacer,
    /// Steps whose writes are in flight. They may be of an export that has failed.
    in_flight: usize,
    backoff_until: Time,
    pauses: ExportPauses,
}

struct ExportJob {
    purpose: ExportTarget,
    began: Time,
    file: FileName,
    writer: Option<BoltWriter<MemorySink>>,
    /// Leases left to write. They are written before the keys.
    leases: Option<Rows>,
    next_lease: Bytes,
    pages: Arc<Mutex<PageRuns>>,
    next: Revision,
    to_main: i64,
    /// Whether the file is synced as it is written: see
    /// [`Limits::export_unsynced_bytes`](crate::Limits). `unsynced` are the bytes that are not
    /// synced yet.
    is_large: bool,
    unsynced: usize,
    has_lacked_space: bool,
    is_complete: bool,
}

impl ExportJob {
    /// Encodes the next step into memory, from where it is written to disk.
    fn step<R: Reader>(&mut self, turn: &Turn, state: &State<R>) -> Result<(), String> {
        if let Some(leases) = self.leases.take() {
            self.write_leases(leases).map_err(|error| format!("export: {error:?}"))?;
            if self.leases.is_some() {
                return Ok(());
            }
        }
        let writer = self.writer.as_mut().ok_or("export stepped after it finished")?;
        // `Config::compact_records` can lower the number, for shorter pauses.
        let step_records = turn.config.compact_records.min(STEP_RECORDS.get());
        let (mut count, mut bytes) = (0, 0);
        let mut failed = None;
        let mut next = None;
        let blocked_at = state
            .backend
            .try_scan(self.next, self.to_main, &mut |revision, tombstone, record| {
                if count == step_records || bytes >= STEP_BYTES.get() {
                    next = Some(revision);
                    return ControlFlow::Break(());
                }
                (count, bytes) = (count + 1, bytes + record.len());
                let (key, len) = revision.to_bytes(tombstone);
                if let Err(error) = writer.put(&key[..len], record) {
                    failed = Some(error);
                    return ControlFlow::Break(());
                }
                ControlFlow::Continue(())
            })
            .map_err(|error| error.to_string())?;
        if let Some(error) = failed {
            return Err(format!("export: {error:?}"));
        }
        match next.or(blocked_at) {
            Some(next) => {
                assert!(
                    next > self.next || blocked_at.is_some(),
                    "a step from {} ends at {next}",
                    self.next
                );
                self.next = next;
            }
            None => {
                let writer = self.writer.take().ok_or("export finished twice")?;
                writer.finish().map_err(|error| format!("export: {error:?}"))?;
                self.is_complete = true;
            }
        }
        Ok(())
    }

    /// Delivers the file to the client or member.
    fn finish(self, turn: &mut Turn) {
        assert!(self.writer.is_none(), "{} is delivered before it is complete", self.file);
        match self.purpose {
            ExportTarget::Client(token) => {
                turn.reply(token, Ok(Bytes::copy_from_slice(self.file.as_str().as_bytes())));
            }
            ExportTarget::Member(message) => {
                turn.emit(NodeEvent::SendSnapshot { message, file: self.file });
            }
        }
    }

    /// Writes some of the leases.
    fn write_leases(&mut self, leases: Rows) -> Result<(), BoltError> {
        let Some(writer) = &mut self.writer else { return Ok(()) };
        let mut rows = leases.iter_from(&self.next_lease);
        for (key, value) in rows.by_ref().take(STEP_RECORDS.get()) {
            writer.put(&key, &value)?;
        }
        let next = rows.next();
        drop(rows);
        match next {
            Some((key, _)) => {
                assert!(key > self.next_lease, "a step from lease {key:?} ends there");
                (self.leases, self.next_lease) = (Some(leases), key);
            }
            None => writer.bucket(KEY_BUCKET.as_bytes())?,
        }
        Ok(())
    }
}

/// Runs of consecutive pages, with their offsets.
type PageRuns = Vec<(u64, Vec<u8>)>;

/// Collects the pages of a step.
struct MemorySink(Arc<Mutex<PageRuns>>);

impl PageSink for MemorySink {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), BoltError> {
        let mut runs = self.0.lock().expect("no holder of this lock panics");
        match runs.last_mut() {
            Some((start, run))
                if *start + run.len() as u64 == offset
                    && run.len() + bytes.len() <= WRITE_BYTES.get() =>
            {
                run.extend_from_slice(bytes);
            }
            _ => {
                let mut run = Vec::with_capacity(WRITE_BYTES.get().max(bytes.len()));
                run.extend_from_slice(bytes);
                runs.push((offset, run));
            }
        }
        Ok(())
    }
}

impl Exports {
    /// Whether an export is reading history, so that no compaction may remove any of it.
    pub(crate) fn is_busy(&self) -> bool {
        self.job.as_ref().is_some_and(|job| !job.is_complete)
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len() + usize::from(self.job.is_some())
    }

    fn can_step(&self) -> bool {
        match &self.job {
            Some(job) if !job.is_complete => self.in_flight < STEPS_IN_FLIGHT_MAX,
            Some(_) => self.in_flight == 0,
            None => !self.queue.is_empty() && self.in_flight == 0,
        }
    }

    /// Queues an export for a client.
    pub(crate) fn enqueue_for_client(&mut self, token: CallId) -> Result<Dispatch, Error> {
        if self.queue.len() >= QUEUE_MAX {
            return Err(Error::TooManyRequests);
        }
        self.queue.push_back(ExportTarget::Client(token));
        Ok(Dispatch::Deferred)
    }

    /// Queues an export for a member to which raft sends a snapshot. The member gets the state as
    /// of the start of its export. Returns `false` if raft must try again later.
    pub(crate) fn enqueue_for_member(&mut self, now: Time, message: Message) -> bool {
        let has_capacity = self.queue.len() < QUEUE_MAX
            && now >= self.backoff_until
            && !self.pauses.is_backing_off(message.to, now);
        if has_capacity {
            self.queue.push_back(ExportTarget::Member(message));
        }
        has_capacity
    }

    pub(crate) fn on_transfer_ended(&mut self, member: NodeId, now: Time, is_ok: bool) {
        match is_ok {
            true => self.pauses.reset_backoff(member),
            false => self.pauses.on_transfer_failed(member, now),
        }
    }

    /// A member that connects again may have been repaired.
    pub(crate) fn on_connection_changed(&mut self, member: NodeId) {
        self.pauses.reset_backoff(member);
    }

    /// When the next step may run. `None` if there is none or it is blocked. The pauses are half
    /// those of other background work, because a member that waits for an export falls further
    /// behind. `is_reclaiming`: a compaction or the collector has work.
    pub(crate) fn due(&self, turn: &Turn, is_reclaiming: bool) -> Option<Time> {
        let due = self.pace.due_by_load(turn, turn.config.work_pause_ms / 2);
        let yields = is_reclaiming && self.job.is_none();
        let due = if yields { due.max(self.pauses.yields_until()) } else { due };
        (!turn.is_failed && self.can_step()).then_some(due)
    }

    /// Runs the next step if it is due.
    pub(crate) fn step<R: Reader>(
        &mut self,
        turn: &mut Turn,
        work: &mut WriteQueues,
        state: &mut State<R>,
        is_reclaiming: bool,
    ) {
        if self.due(turn, is_reclaiming).is_none_or(|due| due > turn.now) {
            return;
        }
        self.pace.record_step(turn.now);
        if self.job.is_none() {
            self.job = self.begin(turn, work, state);
        }
        let Some(mut job) = self.job.take() else { return };
        if job.is_complete {
            return job.finish(turn);
        }
        if let Err(reason) = job.step(turn, state) {
            // A backup or a peer's repair reads revisions that clients may never need. The
            // member keeps serving, so that its host can first look for a repair source.
            if let ExportTarget::Client(token) = job.purpose
                && state.backend.log.take_damage().is_some()
            {
                remove_export_file(work, &job.file);
                let reason = format!(
                    "{reason}; the member tries to repair this: retry later, or use another member"
                );
                return turn.reply(token, Err(Error::Storage(reason)));
            }
            return turn.fail(&reason);
        }
        let runs = std::mem::take(&mut *job.pages.lock().expect("the mutex is not poisoned"));
        let write = |(offset, run): (u64, Vec<u8>)| DiskOp::Write {
            file: job.file.clone(),
            offset,
            data: run.into(),
        };
        let mut ops: Vec<DiskOp> = runs.into_iter().map(write).collect();
        job.unsynced += ops.iter().map(DiskOp::data_len).sum::<usize>();
        if job.is_large && job.unsynced >= SYNC_BYTES.get() {
            job.unsynced = 0;
            ops.push(DiskOp::Sync { file: job.file.clone() });
        }
        if job.is_complete {
            ops.push(DiskOp::Close { file: job.file.clone() });
            self.pauses.on_exported(job.began, turn.now);
        }
        work.next_bulk.ops().append(&mut ops);
        work.next_bulk.end_part(BulkPart::ExportStep);
        self.in_flight += 1;
        self.job = Some(job);
    }

    /// Records that a step is on disk.
    pub(crate) fn on_step_written(&mut self) {
        assert!(self.in_flight > 0, "a step of an export completed but was not in flight");
        self.in_flight -= 1;
    }

    /// Whether the file of an unfinished export takes space.
    pub(crate) fn is_writing(&self) -> bool {
        self.job.is_some()
    }

    /// Whether the running export is for a member, and lacks space for the first time.
    pub(crate) fn retry_for_member(&mut self) -> bool {
        self.job.as_mut().is_some_and(|job| {
            matches!(job.purpose, ExportTarget::Member(_))
                && !std::mem::replace(&mut job.has_lacked_space, true)
        })
    }

    /// Fails all exports because the disk is full, and removes the unfinished file. Returns the
    /// members that get no snapshot.
    pub(crate) fn on_no_space(&mut self, turn: &mut Turn, work: &mut WriteQueues) -> Vec<NodeId> {
        let running = self.job.take().map(|job| {
            remove_export_file(work, &job.file);
            job.purpose
        });
        let mut members = Vec::new();
        for target in running.into_iter().chain(std::mem::take(&mut self.queue)) {
            let reason = format!(
                "no space for a copy of the database in {}: free as much disk space as the \
                 database takes, or use another member",
                turn.config.snap_dir
            );
            turn.warn("failed to create a snapshot", vec![("error", reason.clone())]);
            match target {
                ExportTarget::Client(token) => turn.reply(token, Err(Error::Storage(reason))),
                ExportTarget::Member(message) => {
                    self.backoff_until = turn.now + NO_SPACE_BACKOFF_MS;
                    members.push(message.to);
                }
            }
        }
        members
    }

    /// Restarts an unfinished export, because the state was replaced. Its unwritten steps were
    /// discarded.
    pub(crate) fn restart(&mut self, work: &mut WriteQueues) {
        let has_lost_steps = std::mem::take(&mut self.in_flight) > 0;
        if let Some(job) = self.job.take_if(|job| !job.is_complete || has_lost_steps) {
            remove_export_file(work, &job.file);
            self.queue.push_front(job.purpose);
        }
        let count = self.len();
        assert!(count <= QUEUE_MAX + 1, "{count} exports wait");
    }

    fn begin<R: Reader>(
        &mut self,
        turn: &mut Turn,
        work: &mut WriteQueues,
        state: &mut State<R>,
    ) -> Option<ExportJob> {
        assert!(self.job.is_none(), "two exports at once");
        let mut purpose = self.queue.pop_front()?;
        state.commit(turn, work);
        let conf_state = state.members.conf_state();
        if let ExportTarget::Member(message) = &mut purpose {
            // The member gets the newest state, not the one of the moment when raft asked.
            message.snapshot = Some(Box::new(state.snapshot(conf_state.clone())));
        }
        self.files += 1;
        let name = format!("{}/{EXPORT_PREFIX}{}", turn.config.snap_dir, self.files);
        let file = FileName::new(name);
        let pages = Arc::default();
        let sink = MemorySink(Arc::clone(&pages));
        let mut writer = BoltWriter::new(sink, PAGE_BYTES, state.applied.0.max(1));
        if let Err(error) = write_tables(&mut writer, state, &conf_state) {
            turn.fail(&format!("export: {error:?}"));
            return None;
        }
        work.next_bulk.add(DiskOp::Create { file: file.clone() }, BulkPart::Other);
        Some(ExportJob {
            purpose,
            began: turn.now,
            file,
            writer: Some(writer),
            leases: Some(state.backend.log.table(Table::Lease).clone()),
            next_lease: Bytes::new(),
            pages,
            next: Revision::default(),
            to_main: state.store.current(),
            is_large: state.backend.log.size_in_use() >= turn.config.limits.export_unsynced_bytes,
            unsynced: 0,
            has_lacked_space: false,
            is_complete: false,
        })
    }
}

/// Removes the file of an export that is not needed any more.
pub(crate) fn remove_export_file(work: &mut WriteQueues, file: &FileName) {
    work.next_bulk.add(DiskOp::Remove { file: file.clone() }, BulkPart::Other);
}

fn write_tables<R: Reader>(
    writer: &mut BoltWriter<MemorySink>,
    state: &State<R>,
    conf_state: &ConfState,
) -> Result<(), BoltError> {
    // There may be a million leases, so they are written incrementally.
    for table in TABLES.into_iter().filter(|table| *table != Table::Lease) {
        writer.bucket(bucket_name(table).as_bytes())?;
        let mut rows: BTreeMap<Bytes, Bytes> = state.backend.log.table(table).iter().collect();
        if table == Table::Meta {
            let index = state.applied.0.to_be_bytes().to_vec();
            rows.insert(Bytes::from_static(b"consistent_index"), index.into());
            let term = state.applied_term.0.to_be_bytes().to_vec();
            rows.insert(Bytes::from_static(b"term"), term.into());
            let json = conf_state_json(conf_state);
            rows.insert(Bytes::from_static(b"confState"), json.into());
        }
        if table == Table::Auth {
            let (key, first) = FIRST_REVISION;
            rows.entry(Bytes::from_static(key)).or_insert(Bytes::from_static(first));
        }
        for (key, value) in rows {
            writer.put(&key, &value)?;
        }
    }
    writer.bucket(bucket_name(Table::Lease).as_bytes())
}

/// `raftpb.ConfState` in the form of Go's JSON.
fn conf_state_json(conf_state: &ConfState) -> String {
    let ids = |ids: &[norn_raft::NodeId]| -> String {
        let ids: Vec<String> = ids.iter().map(|id| id.0.to_string()).collect();
        ids.join(",")
    };
    let mut json = String::from("{");
    if !conf_state.voters.is_empty() {
        json.push_str(&format!("\"voters\":[{}],", ids(&conf_state.voters)));
    }
    if !conf_state.learners.is_empty() {
        json.push_str(&format!("\"learners\":[{}],", ids(&conf_state.learners)));
    }
    json.push_str("\"auto_leave\":false}");
    json
}
