//! Removes compacted revisions in steps with pauses, as etcd does. They are unreadable from the
//! start, so only callers of a physical compaction wait for the removal.

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::CompactProgress;
use norn_storage::revlog::Table;
use serde::{Deserialize, Serialize};

use crate::ids::CallId;
use crate::log::writes::WriteQueues;
use crate::state::State;
use crate::turn::Turn;
use crate::turn::pacing::Pacer;
use crate::{Error, Time};

/// Time after which a compaction shortens its pauses, by dividing them by `PAUSE_DIVISOR`.
/// kube-apiserver compacts every five minutes, and space is only freed between two compactions.
/// With full pauses, ten million keys take longer than that.
const SPEED_UP_AFTER_MS: Knob<u64> = Knob::new(120_000, 50..=1_000);
pub(super) const PAUSE_DIVISOR: u64 = 5;
/// Time for which a client's response may hold back a compaction that an operator waits for, or
/// whose space is needed. It is below etcdctl's timeout, and a host that has the memory reads the
/// response sooner.
const HELD_MS_MAX: u64 = 3_000;

pub(super) const POSTPONED: &str =
    "a client is still reading compacted revisions; their space is freed when it has finished";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct CompactionTask {
    pub(super) pace: Pacer,
    /// Time when the running compaction began, and `Counters::keys_compacted` at that time.
    started: Option<(Time, u64)>,
    /// Since when a client's response has held the compaction back.
    held_since: Option<Time>,
    /// Whether the next compaction was already queued when the last one ended.
    is_back_to_back: bool,
    /// Compactions up to this revision wait for no watcher, because their space is needed.
    pub(super) urgent_until: i64,
    /// Calls waiting for a physical compaction.
    #[serde(skip)]
    waiting: Vec<HeldReply>,
}

/// The reply to a physical compaction, until the revisions before `revision` are removed.
#[derive(Debug)]
struct HeldReply {
    revision: i64,
    call_id: CallId,
    reply: Result<Bytes, Error>,
}

impl CompactionTask {
    /// Holds the reply to a physical compaction until all of its revisions are removed.
    pub(crate) fn hold_reply(
        &mut self,
        revision: i64,
        call_id: CallId,
        reply: Result<Bytes, Error>,
    ) {
        self.waiting.push(HeldReply { revision, call_id, reply });
    }

    pub(crate) fn callers(&self) -> impl ExactSizeIterator<Item = CallId> + '_ {
        self.waiting.iter().map(|held| held.call_id)
    }

    pub(crate) fn cancel(&mut self, call_id: CallId) {
        self.waiting.retain(|held| held.call_id != call_id);
    }

    /// Records whether a client's response holds the compaction back. Once that has lasted too
    /// long, responds to the waiting calls and returns `true`.
    pub(super) fn release_callers(&mut self, turn: &mut Turn, is_held: bool) -> bool {
        if is_held {
            self.held_since.get_or_insert(turn.now);
        } else {
            self.held_since = None;
        }
        if !self.is_held_too_long(turn) {
            return false;
        }

        for held in self.waiting.drain(..) {
            turn.warn(POSTPONED, Vec::new());
            turn.reply(held.call_id, held.reply);
        }
        true
    }

    pub(super) fn is_held(&self) -> bool {
        self.held_since.is_some()
    }

    pub(super) fn is_held_too_long(&self, turn: &Turn) -> bool {
        self.held_since.is_some_and(|since| turn.now.since(since) >= HELD_MS_MAX)
    }

    /// Whether a compaction has removed some of its revisions. One that only waits has not begun.
    pub(super) fn has_begun(&self, state: &State) -> bool {
        self.started.is_some() && state.store.is_compacting()
    }

    /// Whether space may be reclaimed before the next compaction begins. Reclaiming copies records
    /// that the compaction would remove. So it is only allowed if compactions follow each other
    /// without a gap, or if a round of reclamation is running (`is_reclaiming`), and never under
    /// NOSPACE.
    pub(super) fn may_yield(&self, state: &State, is_reclaiming: bool) -> bool {
        (self.is_back_to_back || is_reclaiming)
            && !self.has_begun(state)
            && !state.alarms.has_no_space()
    }

    /// When the next step may run. `is_urgent` is true if another compaction is queued, or the
    /// quota or the disk has little space.
    pub(super) fn due(&self, turn: &Turn, is_urgent: bool) -> Time {
        let has_run_long = || {
            self.started.is_some_and(|(since, _)| turn.now.since(since) >= SPEED_UP_AFTER_MS.get())
        };
        let divisor = if is_urgent || has_run_long() { PAUSE_DIVISOR } else { 1 };

        self.pace.due(turn, turn.config.compact_pause_ms.div_ceil(divisor))
    }

    /// Removes the next revisions.
    pub(crate) fn step(&mut self, turn: &mut Turn, work: &mut WriteQueues, state: &mut State) {
        debug_assert!(state.store.next_compaction().is_some(), "a step without a compaction");

        self.pace.record_step(turn.now);
        self.started.get_or_insert((turn.now, turn.counters.keys_compacted));

        let State { store, backend, .. } = state;
        let mut dead = Vec::new();
        let step = store.compact_step(backend, turn.config.compact_records, &mut |revision| {
            dead.push(revision);
        });
        turn.counters.keys_compacted += dead.len() as u64;

        let compacted = store.compacted();
        for revision in dead {
            assert!(
                revision.main <= compacted,
                "{revision} was removed by a compaction at {compacted}"
            );
            backend.log.mark_dead(revision.main, revision.sub);
        }

        match step {
            Ok(CompactProgress::Finished(main)) => {
                work.has_applied = true;
                self.finish(turn, state, main);
            }
            Ok(_) => {}
            Err(error) => turn.fail(&Error::from(error).to_string()),
        }
    }

    /// Finishes a compaction whose removals are done, and responds to the calls that waited for it.
    fn finish(&mut self, turn: &mut Turn, state: &mut State, main: i64) {
        let compacted = state.store.compacted();
        assert!(main <= compacted, "removed what is before {main}, and {compacted} can be read");

        let is_tombstone = false;
        let (key, len) = norn_mvcc::Revision::new(main, 0).to_bytes(is_tombstone);
        let finished = Bytes::from_static(b"finishedCompactRev");
        state.backend.set(Table::Meta, finished, key[..len].to_vec());
        turn.counters.compactions += 1;
        self.is_back_to_back = main < compacted;

        let (since, keys) = self.started.take().unwrap_or((turn.now, 0));
        assert!(keys <= turn.counters.keys_compacted, "{keys} keys were compacted before");
        let (on_disk, in_use) = state.db_bytes();
        let hash = state.store.compaction_hash(main).map_or(0, |hash| hash.hash);
        turn.info(
            "finished scheduled compaction",
            vec![
                ("compact-revision", main.to_string()),
                ("took", format!("{}ms", turn.now.since(since))),
                ("number-of-keys-compacted", (turn.counters.keys_compacted - keys).to_string()),
                ("hash", hash.to_string()),
                ("current-db-size-bytes", on_disk.to_string()),
                ("current-db-size-in-use-bytes", in_use.to_string()),
            ],
        );

        for held in std::mem::take(&mut self.waiting) {
            if held.revision <= main {
                turn.reply(held.call_id, held.reply);
            } else {
                self.waiting.push(held);
            }
        }
    }
}
