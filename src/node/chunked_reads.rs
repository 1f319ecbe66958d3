//! Decides who reads the key-value pairs of a response. A turn reads only small responses whose
//! values are in the page cache. The host reads all others between turns, no faster than the client
//! consumes them. A compaction waits if it would remove revisions that are still to be read.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{KeyRange, OpResult, RangeRequest, RangeResult, TxnRequest, TxnResult};

use crate::backend::{LimitedValues, ReadLimits, ReadView, Unread};
use crate::chunked_range::{ChunkedRange, Layout, PairsKind, RECORDS_PER_STEP};
use crate::encoding::convert;
use crate::ids::CallId;
use crate::turn::Turn;
use crate::turn::counters::OpCounts;
use crate::turn::dispatch::Dispatch;
use crate::{Error, Reader, Time};

/// Limits of a response that a turn reads: a few hundredths of a millisecond, and little enough
/// memory that the host need not admit it.
const IN_TURN_KEYS: Knob<usize> = Knob::new(128, 1..=6);
const IN_TURN_BYTES: Knob<usize> = Knob::new(64 << 10, 128..=1_000);
/// Bytes of all responses that one turn reads. Thousands of reads can be released at once.
const TURN_BYTES_MAX: Knob<usize> = Knob::new(4 << 20, 100..=4_000);
/// Number of readers up to which each turn checks which have finished. More are checked per tick.
const POLLED_EACH_TURN_MAX: Knob<usize> = Knob::new(256, 1..=3);
/// Keys that the host reads in one pass: twice kube-apiserver's page size. They take a quarter of a
/// millisecond.
const AT_ONCE_KEYS: Knob<usize> = Knob::new(1_000, 1..=8);
/// How long a compaction waits for a reader: enough for 2 GB at 4 MB/s. The reader then gets an
/// error.
const COMPACTION_WAIT_MS_MAX: u64 = 600_000;

/// Guards for the long responses that were being read when an image was taken. A host that resumes
/// the image must drop each at the point where it was dropped in the recording.
pub type ReaderGuards = BTreeMap<CallId, Arc<()>>;

/// Long responses that are being read. They hold back compactions.
#[derive(Debug, Default)]
pub(crate) struct ChunkedReads {
    /// Whether the host reads long responses in chunks. If not, a single turn reads them.
    is_chunking_enabled: bool,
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

impl ChunkedReads {
    /// Collects the readers that have finished.
    pub(crate) fn begin_turn(&mut self, is_tick: bool) {
        self.turn_bytes = 0;
        self.finished.clear();
        if self.active.len() > POLLED_EACH_TURN_MAX.get() && !is_tick {
            return;
        }
        let finished = self.active.extract_if(.., |held| held.guard.strong_count() == 0);
        self.finished.extend(finished.map(|held| held.call));
    }

    /// Whether a reader still needs revisions that a compaction at this revision removes.
    pub(crate) fn reads_below(&self, compaction: i64, now: Time) -> bool {
        self.active.iter().any(|held| {
            now.since(held.since) < COMPACTION_WAIT_MS_MAX && held.revision < compaction
        })
    }

    /// Lets compactions pass the readers that this one waits for. They get an error if they go on.
    pub(crate) fn abandon_below(&mut self, compaction: i64) {
        for held in self.active.iter_mut().filter(|held| held.revision < compaction) {
            held.revision = i64::MAX;
        }
    }

    pub(crate) fn reader_count(&self) -> usize {
        self.active.len()
    }

    /// The active readers: call, revision and start time.
    pub(crate) fn readers(&self) -> Vec<(CallId, i64, Time)> {
        self.active.iter().map(|held| (held.call, held.revision, held.since)).collect()
    }

    /// Restores the readers from an image. Only nodes with chunked ranges have images.
    pub(crate) fn resume(readers: Vec<(CallId, i64, Time)>) -> (ChunkedReads, ReaderGuards) {
        let mut ranges = ChunkedReads { is_chunking_enabled: true, ..ChunkedReads::default() };
        let hold = |(call, main, since)| (call, ranges.register_reader(call, main, since));
        let readers = readers.into_iter().map(hold).collect();
        (ranges, readers)
    }

    fn register_reader(&mut self, call: CallId, main: i64, since: Time) -> Arc<()> {
        let is_read = || {
            self.active.iter().rev().take(POLLED_EACH_TURN_MAX.get()).any(|held| held.call == call)
        };
        debug_assert!(!is_read(), "{call:?} has two responses");
        let held = Arc::new(());
        self.active.push(ActiveReader {
            call,
            guard: Arc::downgrade(&held),
            revision: main,
            since,
        });
        held
    }

    /// Enables reading long responses in chunks.
    pub(crate) fn enable_chunking(&mut self) {
        self.is_chunking_enabled = true;
    }

    /// Calls whose reader finished between the last two turns.
    pub(crate) fn finished_calls(&self) -> &[CallId] {
        &self.finished
    }

    /// Serves a range, or passes its response to the host.
    pub(crate) fn serve_range<R: Reader>(
        &mut self,
        turn: &mut Turn,
        view: &ReadView<'_, R>,
        call_id: CallId,
        request: &RangeRequest,
    ) -> Result<Dispatch, Error> {
        turn.counters.add(&OpCounts::range());
        let read = read_range(view, request, self.limits(turn));
        turn.counters.range_calls[usize::from(read.is_ok())] += 1;
        Ok(self.dispatch(turn, call_id, read?, false))
    }

    /// Serves a read-only transaction, or passes its response to the host.
    pub(crate) fn serve_txn<R: Reader>(
        &mut self,
        turn: &mut Turn,
        view: &ReadView<'_, R>,
        call_id: CallId,
        request: &TxnRequest,
    ) -> Result<Dispatch, Error> {
        let (succeeded, ranges) = request.choose_ranges(view.store, view.values)?;
        let scans = ranges.into_iter().map(|range| view.store.range_scan(range));
        let scans: Result<Vec<_>, _> = scans.collect();
        let scans: Vec<_> =
            scans.map_err(Error::from_infallible)?.into_iter().enumerate().collect();
        let revision = view.header.revision;
        let unread = OpResult::Range(RangeResult { revision, ..RangeResult::default() });
        let result = TxnResult { succeeded, revision, responses: vec![unread; scans.len()] };
        turn.counters.add(&OpCounts::txn(request, &result));
        let read = read_layout(view, Layout::txn(&view.header, &result, scans), self.limits(turn))?;
        Ok(self.dispatch(turn, call_id, read, false))
    }

    /// Responds to a write that was just applied, or passes its response to the host.
    pub(crate) fn respond_to_write<R: Reader>(
        &mut self,
        turn: &mut Turn,
        view: &ReadView<'_, R>,
        call_id: CallId,
        layout: Layout,
    ) {
        match read_layout(view, layout, self.limits(turn)) {
            Ok(read) => {
                if let Dispatch::Respond(response) = self.dispatch(turn, call_id, read, true) {
                    turn.reply(call_id, Ok(response));
                }
            }
            Err(error) => turn.fail_call(call_id, error),
        }
    }

    /// What this turn may read of one more response. `Config::compact_records` can lower it.
    fn limits(&self, turn: &Turn) -> ReadLimits {
        if !self.is_chunking_enabled {
            return ReadLimits::NONE;
        }
        let keys = turn.config.compact_records.min(IN_TURN_KEYS.get());
        let bytes = IN_TURN_BYTES.get() / IN_TURN_KEYS.get() * keys;
        let bytes = bytes.min(TURN_BYTES_MAX.get().saturating_sub(self.turn_bytes));
        ReadLimits { keys, bytes, may_block: false }
    }

    fn dispatch(
        &mut self,
        turn: &mut Turn,
        call_id: CallId,
        read: Read,
        is_write: bool,
    ) -> Dispatch {
        let layout = match read {
            Read::Complete(response) => {
                self.turn_bytes += response.len();
                return Dispatch::Respond(response);
            }
            Read::Unread(layout) => layout,
        };
        assert!(self.is_chunking_enabled, "the host would not read the response to {call_id:?}");
        let guard = self.register_reader(call_id, layout.oldest_main(), turn.now);
        let records = turn.config.compact_records.min(RECORDS_PER_STEP.get());
        turn.out.ranges.push((call_id, ChunkedRange::new(layout, records, is_write, guard)));
        Dispatch::Deferred
    }
}

/// What the host may read in one pass, given its limit on the bytes of values.
pub(crate) fn at_once_limits(bytes: usize) -> ReadLimits {
    ReadLimits { keys: AT_ONCE_KEYS.get(), bytes, may_block: false }
}

/// The result of an attempt to read a response within limits.
pub(crate) enum Read {
    Complete(Bytes),
    Unread(Layout),
}

pub(crate) fn read_range<R: Reader>(
    view: &ReadView<'_, R>,
    request: &RangeRequest,
    limits: ReadLimits,
) -> Result<Read, Error> {
    let is_single_key = matches!(request.range, KeyRange::Key(_));
    // The most common read needs no scan.
    if is_single_key {
        let values = LimitedValues::new(view.values, limits);
        if let Ok(result) = Unread::split(view.store.range(&values, request))? {
            return Ok(Read::Complete(convert::range_reply(
                &view.header_at(result.revision),
                &result,
            )));
        }
    }
    let scan = view.store.range_scan(request).map_err(Error::from_infallible)?;
    let head = convert::header_reply(&view.header_at(scan.revision()));
    let layout = Layout::flat(head, PairsKind::Range, scan);
    if is_single_key { Ok(Read::Unread(layout)) } else { read_layout(view, layout, limits) }
}

fn read_layout<R: Reader>(
    view: &ReadView<'_, R>,
    layout: Layout,
    limits: ReadLimits,
) -> Result<Read, Error> {
    Ok(layout.read_at_once(view, limits)?.map_or(Read::Unread(layout), Read::Complete))
}
