//! When a member saves a snapshot. The leader marks a batch as a checkpoint, and then gives each
//! member a turn to save the state of that position, so that they can compare it.

use norn_raft::Index;
use norn_storage::DiskRead;

use super::Member;
use super::digests::StateDigest;
use super::drafts::{Checkpoint, Draft, SaveError, Serving};
use super::io::Output;
use super::job::Task;
use super::protocol::{Refusal, Reply, Saving, SnapshotId};
use super::reports::{Members, Reports};
use crate::error::{Difference, Error};

/// A state that has changed is compared after this many ticks for each MiB of its snapshot and log.
const TICKS_PER_MEBIBYTE: u64 = 100;
/// A turn lasts for at most this many ticks, and one more for each MiB.
const TURN_TICKS: u64 = 600;
/// Ticks after a failure before a snapshot is tried again.
const RETRY_TICKS: u64 = 100;
/// Ticks for which a snapshot stays after a client has read a piece of it.
const READER_TICKS: u64 = 50;
/// A log without changes grows by the times that it records, and is compacted after this many.
const IDLE_ENTRIES_MAX: u64 = 10_000;

pub(super) struct Checkpoints {
    /// The last one that was applied: its index, its position, and the tick.
    last: (Index, u64, u64),
    /// That one, until this member begins to save it.
    waiting: Option<Checkpoint>,
    /// The position of the one that is being saved.
    running: Option<u64>,
    /// Its draft between two jobs.
    draft: Option<Draft>,
    /// Its digest, once it is encoded.
    encoded: Option<StateDigest>,
    /// The position of the last one that was saved or has failed.
    pub(super) finished: u64,
    /// The snapshot on the disk. One of format 1 has no digest.
    pub(super) saved: Option<StateDigest>,
    index: Index,
    pub(super) has_turn: bool,
    retry_at: u64,
    /// Whether the snapshot is that of the serving state, which no other member has at its index.
    is_unshared: bool,
    kept_until: u64,
}

impl Checkpoints {
    /// Those of a member whose state has just been restored from the snapshot at `index`.
    pub(super) fn new(
        index: Index,
        position: u64,
        saved: Option<StateDigest>,
        tick: u64,
    ) -> Checkpoints {
        Checkpoints {
            last: (index, position, tick),
            waiting: None,
            running: None,
            draft: None,
            encoded: None,
            finished: position,
            saved,
            index,
            has_turn: false,
            retry_at: 0,
            is_unshared: false,
            kept_until: 0,
        }
    }

    pub(super) fn applied_at(&self) -> u64 {
        self.last.2
    }

    fn is_idle(&self) -> bool {
        self.waiting.is_none() && self.running.is_none()
    }
}

impl<T> Member<T> {
    /// Takes a checkpoint that has just been applied.
    pub(super) fn on_checkpoint(&mut self, index: Index) {
        let position = self.summary.position;
        let snapshot = self.replica.describe_snapshot(index);
        let results = self.unverified.clone();

        self.checkpoints.last = (index, position, self.tick);
        self.checkpoints.is_unshared = false;
        self.checkpoints.waiting = Some(Checkpoint { snapshot, position, results });

        if let Some(leading) = &mut self.leading {
            leading.awaits_checkpoint = false;
            leading.has_news = true;
        }
    }

    pub(super) fn saving(&self) -> Saving {
        let Checkpoints { waiting, running, kept_until, .. } = &self.checkpoints;
        let is_read = self.tick < *kept_until && !self.replica.is_log_too_long();

        match waiting {
            _ if running.is_some() => Saving::Running,
            Some(next) if !is_read && self.replica.can_replace_snapshot(next.snapshot.index) => {
                Saving::Waiting
            }
            _ => Saving::Idle,
        }
    }

    pub(super) fn take_background_task(&mut self) -> Option<Task> {
        let is_ready = |draft: &mut Draft| !matches!(draft.serving, Serving::ToBeDigested);
        if let Some(draft) = self.checkpoints.draft.take_if(is_ready) {
            return Some(Task::Check(draft));
        }

        // The log must not outgrow the memory while a member that hangs has the turn.
        let may_begin = self.checkpoints.has_turn || self.replica.is_log_too_long();
        if !may_begin || self.saving() != Saving::Waiting {
            return None;
        }

        let checkpoint = self.checkpoints.waiting.take()?;
        self.checkpoints.running = Some(checkpoint.position);
        self.checkpoints.has_turn = false;

        let sources = self.replica.begin_rebuild(checkpoint.snapshot.index);
        Some(Task::Rebuild(sources, checkpoint))
    }

    pub(super) fn on_draft(&mut self, draft: Draft) {
        self.checkpoints.draft = Some(draft);
    }

    /// The caller has seen the state, and has taken any background task.
    pub(super) fn take_digest_task(&mut self) -> Option<Task> {
        let draft = self.checkpoints.draft.take()?;
        let entries = self.replica.applied_after(draft.snapshot.index);

        Some(Task::Digest { state: self.replica.lend_state()?, draft, entries })
    }

    /// Takes the result of a job that has encoded a state.
    pub(super) fn on_encoded(
        &mut self,
        result: Result<StateDigest, SaveError>,
    ) -> Result<(), Error> {
        match result {
            Ok(digest) => self.checkpoints.encoded = Some(digest),
            Err(SaveError::Replay(cause)) => {
                self.outputs.push(Output::ReplayFailed(cause));
                self.replica.request_snapshot();
                self.checkpoints.is_unshared = true;
            }
            Err(SaveError::Unsavable(error)) => {
                let cause = error.to_string();
                let position = self.finish_checkpoint();
                self.checkpoints.retry_at = self.tick + RETRY_TICKS;
                self.checkpoints.is_unshared = false;

                for token in self.pending.take_snapshots(position) {
                    self.respond(token, Err(Refusal::Unsavable(cause.clone())));
                }
                self.outputs.push(Output::SnapshotFailed(cause));
            }
            Err(SaveError::Disk(error)) => return Err(error),
        }
        Ok(())
    }

    fn finish_checkpoint(&mut self) -> u64 {
        if let Some(leading) = &mut self.leading {
            leading.has_news = true;
        }

        self.checkpoints.finished = self.checkpoints.running.take().expect("a job has saved one");
        self.checkpoints.finished
    }

    /// Notices a snapshot that has become durable, and compares the newest with the log's verdict.
    pub(super) fn watch_snapshot(&mut self) -> Result<(), Error> {
        let index = self.raft().storage().own_snapshot().index;

        if std::mem::replace(&mut self.checkpoints.index, index) != index {
            self.finish_checkpoint();

            let checkpoints = &mut self.checkpoints;
            checkpoints.saved = checkpoints.encoded.take();
            checkpoints.waiting.take_if(|next| next.snapshot.index <= index);

            self.outputs.push(Output::SnapshotSaved(index));
        }

        let Some(saved) = self.checkpoints.saved else { return Ok(()) };

        // The snapshot is saved first, so that the member stops again after a restart.
        if self.summary.state_verdict.is_some_and(|verdict| verdict.contradicts(saved)) {
            return Err(Error::Diverged(Difference::State(index)));
        }

        // The last good backup must not be replaced by the state of a member that differs.
        if self.summary.state_verdict.is_none_or(|verdict| verdict.position != saved.position) {
            return Ok(());
        }

        for token in self.pending.take_snapshots(saved.position) {
            self.checkpoints.kept_until = self.tick + READER_TICKS;
            self.respond(token, Ok(Reply::Snapshot(self.snapshot_id())));
        }
        Ok(())
    }

    fn snapshot_id(&self) -> SnapshotId {
        SnapshotId {
            member: self.identity.member.id,
            index: self.raft().storage().own_snapshot().index,
            bytes: self.replica.snapshot_bytes(),
        }
    }

    /// The next piece of the snapshot's file, for a backup.
    pub(super) fn read_snapshot(
        &mut self,
        disk: &impl DiskRead,
        id: SnapshotId,
        offset: u64,
    ) -> Result<Result<Reply, Refusal>, Error> {
        if id != self.snapshot_id() || offset >= id.bytes {
            return Ok(Err(Refusal::SnapshotReplaced));
        }

        let piece = self.replica.read_snapshot(disk, offset)?;
        let is_last = offset + piece.len() as u64 >= id.bytes;

        self.checkpoints.kept_until = if is_last { 0 } else { self.tick + READER_TICKS };
        Ok(Ok(Reply::Value(piece)))
    }

    /// The position of a checkpoint that this member needs, or 0.
    pub(super) fn wanted_checkpoint(&self) -> u64 {
        let Checkpoints { saved, is_unshared, .. } = self.checkpoints;
        let requested = self.pending.wanted_snapshot();

        // A snapshot that the leader does not have at the same position gets no verdict.
        let lacks_verdict = (is_unshared || requested.is_some())
            && self.tick >= self.checkpoints.applied_at() + RETRY_TICKS;
        let is_too_old = requested > saved.map(|saved| saved.position);

        if self.checkpoints.is_idle() && (is_too_old || lacks_verdict) {
            self.position() + 1
        } else {
            0
        }
    }

    pub(super) fn is_checkpoint_due(&self, reports: &Reports, members: &Members) -> bool {
        let Checkpoints { last: (index, position, tick), retry_at, .. } = self.checkpoints;

        let is_needed_by_follower = self.replica.needs_snapshot_for_follower()
            && self.checkpoints.is_idle()
            && self.tick >= retry_at;
        if is_needed_by_follower || self.replica.has_outgrown_snapshot(index) {
            return true;
        }

        let entries = self.raft().applied().since(index);
        let is_due = self.replica.is_snapshot_due(index)
            || self.settings.snapshot_entries.is_some_and(|limit| entries >= limit)
            || self.tick >= tick + TICKS_PER_MEBIBYTE * self.stored_mebibytes().max(1);

        let is_wanted = (is_due && self.summary.changed_at > position)
            || entries >= IDLE_ENTRIES_MAX && self.summary.changed_at <= position
            || reports.wanted_checkpoint() > position;
        is_wanted && reports.has_finished_round(members, tick)
    }

    pub(super) fn turn_ticks(&self) -> u64 {
        TURN_TICKS + self.stored_mebibytes()
    }

    fn stored_mebibytes(&self) -> u64 {
        (self.replica.snapshot_bytes() + self.log_bytes()) >> 20
    }
}
