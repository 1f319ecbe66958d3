//! Space reclamation: returns the space freed by compactions to the file system, even when there
//! are no more writes.
//!
//! The garbage collector only takes full segments whose dead records are in a durable checkpoint,
//! and both normally come with writes. So a round starts a new segment, takes a checkpoint, and
//! runs the collector to completion:
//!
//! ```text
//!   a client defragments, or much is dead
//!     -> new segment -> checkpoint -> full garbage collection -> response
//! ```

use bytes::Bytes;
use norn_raft::Index;

use crate::Reader;
use crate::log::writes::DiskWork;
use crate::names::Token;
use crate::state::State;
use crate::turn::Turn;

/// Dead bytes that trigger a round without a Defragment call.
const DEAD_BYTES_MIN: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct Reclaim {
    stage: Stage,
    /// Calls of Defragment that wait for the end of a round.
    callers: Vec<Token>,
    /// Number of leading `callers` that the current round serves.
    served: usize,
    /// The revision log's dead record count at the start of the last round, if there was one.
    deaths: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    /// A checkpoint has to be taken, or to become durable.
    Saving {
        is_taken: bool,
    },
    Collecting,
}

impl Reclaim {
    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.stage == Stage::Saving { is_taken: false }
    }

    pub(crate) fn checkpoint_taken(&mut self) {
        if self.wants_checkpoint() {
            self.stage = Stage::Saving { is_taken: true };
        }
    }

    pub(crate) fn forget(&mut self, token: Token) {
        let served = self.callers.iter().take(self.served).filter(|other| **other == token).count();
        self.served -= served;
        self.callers.retain(|other| *other != token);
    }

    pub(crate) fn waiting(&self) -> usize {
        self.callers.len()
    }

    /// Queues a Defragment call. It gets its response when all dead space has been reclaimed.
    pub(crate) fn ask<R: Reader>(&mut self, turn: &mut Turn, state: &State<R>, token: Token) {
        turn.info("defragmenting", sizes(turn, state));
        self.callers.push(token);
    }

    /// Starts a round or advances it. Returns whether the collector should run. `is_saving` is true
    /// while a checkpoint is in flight, `is_short` if the disk was full recently.
    pub(super) fn step<R: Reader>(
        &mut self,
        turn: &Turn,
        work: &mut DiskWork,
        state: &mut State<R>,
        is_saving: bool,
        is_short: bool,
    ) -> bool {
        match self.stage {
            Stage::Idle if !is_saving && self.wants_room(turn, state, is_short) => {
                self.deaths = Some(state.backend.log.deaths());
                self.served = self.callers.len();
                self.stage = Stage::Saving { is_taken: false };
                // An empty batch begins the new segment, so that the one before it can be
                // collected.
                state.backend.log.begin_segment();
                work.has_applied = true;
                state.commit(turn, work);
                false
            }
            Stage::Saving { is_taken: true } if !is_saving => {
                self.stage = Stage::Collecting;
                state.backend.log.collect_all(true);
                true
            }
            Stage::Idle | Stage::Saving { .. } | Stage::Collecting => false,
        }
    }

    /// Ends the round, because the collector found nothing more to do. Returns `false` if there was
    /// none.
    pub(super) fn collector_is_idle<R: Reader>(
        &mut self,
        turn: &mut Turn,
        state: &mut State<R>,
    ) -> bool {
        if self.stage != Stage::Collecting {
            return false;
        }
        self.stage = Stage::Idle;
        state.backend.log.collect_all(false);
        let served = std::mem::take(&mut self.served);
        assert!(served <= self.callers.len(), "{served} of {} callers", self.callers.len());
        if served > 0 {
            turn.info("finished defragmenting directory", sizes(turn, state));
        }
        for token in self.callers.drain(..served) {
            turn.reply(token, Ok(Bytes::new()));
        }
        true
    }

    fn wants_room<R: Reader>(&self, turn: &Turn, state: &State<R>, is_short: bool) -> bool {
        // Dead records are known only when a compaction has ended.
        if state.applied == Index::ZERO || state.store.is_compacting() {
            return false;
        }
        if !self.callers.is_empty() || state.backend.log.has_segment_to_rewrite() {
            return true;
        }
        let log = &state.backend.log;
        let (dead, all) = (log.dead_bytes(), log.size_on_disk());
        if self.deaths == Some(log.deaths()) || dead < DEAD_BYTES_MIN {
            return false;
        }
        // A busy server reclaims space through its own writes, and with fewer files.
        let is_tight = is_short || turn.config.quota().is_some_and(|quota| all > quota / 4 * 3);
        is_tight || (dead > all / 2 && !turn.is_asked())
    }
}

fn sizes<R: Reader>(turn: &Turn, state: &State<R>) -> Vec<(&'static str, String)> {
    let (all, used) = state.db_bytes();
    vec![
        ("path", turn.config.rev_dir.to_string()),
        ("current-db-size-bytes", all.to_string()),
        ("current-db-size-in-use-bytes", used.to_string()),
    ]
}

norn_words::fields! { Reclaim { stage, callers, served, deaths } }
norn_words::variants! { Stage:
    0 Idle;
    1 Saving { is_taken };
    2 Collecting;
}
