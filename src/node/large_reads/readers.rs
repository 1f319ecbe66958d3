//! Decides who reads the key-value pairs of a response. A turn reads only small responses whose
//! values are in the page cache. The host reads all others between turns, no faster than the client
//! consumes them. A compaction waits if it would remove revisions that are still to be read.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use norn_knobs::Knob;

use super::UndecidedTxn;
use super::layout::Layout;
use super::range::{LargeRange, RECORDS_PER_STEP};
use crate::Time;
use crate::backend::ReadLimits;
use crate::config::Config;
use crate::ids::CallId;

/// Limits of a response that a turn reads: a few hundredths of a millisecond, and little enough
/// memory that the host need not admit it.
const IN_TURN_KEYS: Knob<usize> = Knob::new(128, 1..=6);
const IN_TURN_BYTES: Knob<usize> = Knob::new(64 << 10, 128..=1_000);
/// Bytes of all responses that one turn reads. Thousands of reads can be released at once.
const TURN_BYTES_MAX: Knob<usize> = Knob::new(4 << 20, 100..=4_000);
/// Number of readers up to which each turn checks which have finished. More are checked per tick.
const POLLED_EACH_TURN_MAX: Knob<usize> = Knob::new(256, 1..=3);
/// How long a compaction waits for a reader: enough for 2 GB at 4 MB/s. The reader then gets an
/// error.
const COMPACTION_WAIT_MS_MAX: u64 = 600_000;

/// Guards for the large responses that were being read when an image was taken. A host that resumes
/// the image must drop each at the point where it was dropped in the recording.
pub type ReaderGuards = BTreeMap<CallId, Arc<()>>;

/// Large responses that are being read. They hold back compactions.
#[derive(Debug, Default)]
pub(crate) struct LargeReads {
    /// Responses that are being read. Their end is only noticed at the start of a turn: readers can
    /// finish at any moment, and a turn must not depend on that.
    active: Vec<ActiveReader>,
    /// Calls whose reader finished between the start of the last turn and the start of this one.
    finished: Vec<CallId>,
    /// Bytes of the responses that this turn has read.
    turn_bytes: usize,
}

#[derive(Debug)]
struct ActiveReader {
    call: CallId,
    guard: Weak<()>,
    revision: i64,
    since: Time,
}

impl LargeReads {
    /// Resets the turn's byte count, and collects the readers that have finished. If there are many
    /// readers, they are only checked on a tick.
    pub(crate) fn begin_turn(&mut self, is_tick: bool) {
        self.turn_bytes = 0;
        self.finished.clear();

        if self.active.len() > POLLED_EACH_TURN_MAX.get() && !is_tick {
            return;
        }

        let finished = self.active.extract_if(.., |reader| reader.guard.strong_count() == 0);
        self.finished.extend(finished.map(|reader| reader.call));
    }

    /// Whether a reader still needs revisions that a compaction at this revision removes.
    pub(crate) fn reads_below(&self, compaction: i64, now: Time) -> bool {
        self.active.iter().any(|reader| {
            now.since(reader.since) < COMPACTION_WAIT_MS_MAX && reader.revision < compaction
        })
    }

    /// Stops the compaction at the revision `compaction` from waiting for its readers. Those
    /// readers get an error if they go on.
    pub(crate) fn abandon_below(&mut self, compaction: i64) {
        for reader in self.active.iter_mut().filter(|reader| reader.revision < compaction) {
            // No compaction is above this revision, so none waits for the reader any more.
            reader.revision = i64::MAX;
        }
    }

    pub(crate) fn reader_count(&self) -> usize {
        self.active.len()
    }

    /// The active readers: call, revision and start time.
    pub(crate) fn readers(&self) -> Vec<(CallId, i64, Time)> {
        self.active.iter().map(|reader| (reader.call, reader.revision, reader.since)).collect()
    }

    /// Restores the readers from an image.
    pub(crate) fn resume(readers: Vec<(CallId, i64, Time)>) -> (LargeReads, ReaderGuards) {
        let mut reads = LargeReads::default();
        let mut guards = ReaderGuards::new();
        for (call, revision, since) in readers {
            guards.insert(call, reads.register_reader(call, revision, since));
        }

        (reads, guards)
    }

    /// Registers a reader of the revision `main`. The reader is active until the returned guard is
    /// dropped.
    fn register_reader(&mut self, call: CallId, main: i64, since: Time) -> Arc<()> {
        let is_read = || {
            self.active
                .iter()
                .rev()
                .take(POLLED_EACH_TURN_MAX.get())
                .any(|reader| reader.call == call)
        };
        debug_assert!(!is_read(), "{call:?} has two responses");

        let guard = Arc::new(());
        self.active.push(ActiveReader {
            call,
            guard: Arc::downgrade(&guard),
            revision: main,
            since,
        });
        guard
    }

    /// Calls whose reader finished between the last two turns.
    pub(crate) fn finished_calls(&self) -> &[CallId] {
        &self.finished
    }

    /// What this turn may read of one more response. `Config::compact_records` can lower it.
    pub(crate) fn limits(&self, config: &Config) -> ReadLimits {
        let keys = config.compact_records.min(IN_TURN_KEYS.get());
        let bytes = IN_TURN_BYTES.get() / IN_TURN_KEYS.get() * keys;
        let bytes = bytes.min(TURN_BYTES_MAX.get().saturating_sub(self.turn_bytes));
        ReadLimits { keys, bytes }
    }

    /// Counts a response that this turn has read.
    pub(crate) fn count_turn_bytes(&mut self, bytes: usize) {
        self.turn_bytes += bytes;
    }

    /// Returns the reader of a response that the host is to read. Compactions wait for it.
    pub(crate) fn begin(
        &mut self,
        config: &Config,
        now: Time,
        call_id: CallId,
        layout: Layout,
        is_write: bool,
    ) -> LargeRange {
        let guard = self.register_reader(call_id, layout.oldest_main(), now);
        LargeRange::new(layout, records_per_step(config), is_write, guard)
    }

    /// Like [`LargeReads::begin`], for a response that depends on large comparisons.
    pub(crate) fn begin_undecided(
        &mut self,
        config: &Config,
        now: Time,
        call_id: CallId,
        txn: UndecidedTxn,
    ) -> LargeRange {
        let guard = self.register_reader(call_id, txn.oldest_main(), now);

        let is_write = false;
        LargeRange::new(Layout::default(), records_per_step(config), is_write, guard).deciding(txn)
    }
}

fn records_per_step(config: &Config) -> usize {
    config.compact_records.min(RECORDS_PER_STEP.get())
}
