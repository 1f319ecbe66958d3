//! Long ranges. One turn reads the first keys. The host reads the rest in chunks between turns, no
//! faster than the client consumes them. A compaction waits if it would remove revisions that are
//! still to be read.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use norn_mvcc::{
    KeyRange, Op, OpResult, RangeRequest, RangeResult, RangeScan, TxnRequest, TxnResult,
};

use crate::chunked_range::{ChunkedRange, RangePart};
use crate::counters::OpCounts;
use crate::dispatch::Dispatch;
use crate::ids::CallId;
use crate::state::ReadView;
use crate::turn::Turn;
use crate::{Error, Reader, Time, convert};

/// Records read in the first turn: twice kube-apiserver's page size. They take a quarter of a
/// millisecond.
pub(crate) const FIRST_RECORDS: usize = 1_000;
/// Records read per step: 0.05 ms, during which all other requests wait.
pub(crate) const RECORDS_PER_STEP: usize = 200;
/// How long a compaction waits for a reader: enough for 2 GB at 4 MB/s. The reader then gets an
/// error.
const COMPACTION_WAIT_MS_MAX: u64 = 600_000;

/// Guards for the long responses that were being read when an image was taken. A host that resumes
/// the image must drop each at the point where it was dropped in the recording.
pub type ReaderGuards = BTreeMap<CallId, Arc<()>>;

/// Long responses that are being read. They hold back compactions.
#[derive(Debug, Default)]
pub(crate) struct LongRanges {
    /// Whether the host reads long responses in chunks. If not, a single turn reads them.
    is_chunking_enabled: bool,
    /// Responses that are being read. Their end is only noticed at the start of a turn: readers can
    /// finish at any moment, and a turn must not depend on that.
    active: Vec<ActiveReader>,
    /// Calls whose reader finished between the start of the last turn and the start of this one.
    finished: Vec<CallId>,
}

#[derive(Debug)]
struct ActiveReader {
    call: CallId,
    guard: Weak<()>,
    revision: i64,
    since: Time,
}

impl LongRanges {
    /// Collects the readers that have finished. Called at the start of a turn.
    pub(crate) fn poll_finished(&mut self) {
        self.finished.clear();
        let finished = self.active.extract_if(.., |held| held.guard.strong_count() == 0);
        self.finished.extend(finished.map(|held| held.call));
    }

    /// Whether a reader still needs revisions that a compaction at this revision removes.
    pub(crate) fn reads_below(&self, compaction: i64, now: Time) -> bool {
        self.active.iter().any(|held| {
            now.since(held.since) < COMPACTION_WAIT_MS_MAX && held.revision < compaction
        })
    }

    /// The active readers: call, revision and start time.
    pub(crate) fn readers(&self) -> Vec<(CallId, i64, Time)> {
        self.active.iter().map(|held| (held.call, held.revision, held.since)).collect()
    }

    /// Restores the readers from an image. Only nodes with chunked ranges have images.
    pub(crate) fn resume(readers: Vec<(CallId, i64, Time)>) -> (LongRanges, ReaderGuards) {
        let mut ranges = LongRanges { is_chunking_enabled: true, ..LongRanges::default() };
        let hold = |(call, main, since)| (call, ranges.register_reader(call, main, since));
        let readers = readers.into_iter().map(hold).collect();
        (ranges, readers)
    }

    fn register_reader(&mut self, call: CallId, main: i64, since: Time) -> Arc<()> {
        let is_read = self.active.iter().any(|held| held.call == call);
        debug_assert!(!is_read, "{call:?} has two responses");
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

    /// Serves a range. If it is long, the host reads the response in chunks.
    pub(crate) fn serve_range<R: Reader>(
        &mut self,
        turn: &mut Turn,
        view: &ReadView<'_, R>,
        token: CallId,
        request: &RangeRequest,
    ) -> Result<Dispatch, Error> {
        turn.counters.add(&OpCounts::range());
        if !self.is_chunking_enabled {
            let reply = read_whole_range(view, request);
            turn.counters.range_calls[usize::from(reply.is_ok())] += 1;
            return reply.map(Dispatch::Respond);
        }
        let started = start_response(view, request, first_records(turn));
        turn.counters.range_calls[usize::from(started.is_ok())] += 1;
        match started? {
            RangeStart::Complete(reply) => Ok(Dispatch::Respond(reply)),
            RangeStart::Partial(part) => {
                self.emit_chunked_range(turn, token, None, vec![*part]);
                Ok(Dispatch::Deferred)
            }
        }
    }

    /// Serves a read-only transaction. If it is long, the host reads the response in chunks.
    pub(crate) fn serve_txn<R: Reader>(
        &mut self,
        turn: &mut Turn,
        view: &ReadView<'_, R>,
        token: CallId,
        request: &TxnRequest,
    ) -> Result<Dispatch, Error> {
        let is_short =
            |op: &Op| matches!(op, Op::Range(range) if matches!(range.range, KeyRange::Key(_)));
        let are_short = request.success.iter().chain(&request.failure).all(is_short);
        if are_short || !self.is_chunking_enabled {
            let result = request.read(view.store, view.values)?;
            turn.counters.add(&OpCounts::txn(request, &result));
            return Ok(Dispatch::Respond(convert::txn_reply(
                &view.header_at(result.revision),
                &result,
            )));
        }
        let (succeeded, ranges) = request.choose_ranges(view.store, view.values)?;
        let mut records = first_records(turn);
        let (mut parts, mut responses, mut are_done) = (Vec::new(), Vec::new(), true);
        for range in ranges {
            let (scan, first, is_done) = begin_range(view, range, records)?;
            records = records.saturating_sub(first.len());
            are_done &= is_done;
            responses.push(OpResult::Range(RangeResult {
                kvs: first.clone(),
                more: scan.more(),
                count: scan.count(),
                revision: scan.revision(),
            }));
            parts.push(RangePart::new(convert::revision_only_header(scan.revision()), scan, first));
        }
        let result = TxnResult { succeeded, revision: view.header.revision, responses };
        turn.counters.add(&OpCounts::txn(request, &result));
        if are_done {
            return Ok(Dispatch::Respond(convert::txn_reply(&view.header, &result)));
        }
        self.emit_chunked_range(
            turn,
            token,
            Some(convert::txn_prefix(&view.header, succeeded)),
            parts,
        );
        Ok(Dispatch::Deferred)
    }

    fn emit_chunked_range(
        &mut self,
        turn: &mut Turn,
        token: CallId,
        txn: Option<Bytes>,
        parts: Vec<RangePart>,
    ) {
        assert!(!parts.is_empty(), "a long response to {token:?} without ranges");
        assert!(self.is_chunking_enabled, "the host would not read the response to {token:?}");
        let oldest = parts.iter().map(|part| part.scan.main()).min().unwrap_or_default();
        let held = self.register_reader(token, oldest, turn.now);
        let records = turn.config.compact_records.min(RECORDS_PER_STEP);
        turn.out.ranges.push((token, ChunkedRange::new(txn, parts, records, held)));
    }
}

/// Maximum number of records read in the first turn. `Config::compact_records` can lower it.
fn first_records(turn: &Turn) -> usize {
    // One more record shows whether there are more than a client's limit of a thousand.
    turn.config.compact_records.min(FIRST_RECORDS) + 1
}

/// A complete range response, or the start of a long one.
pub(crate) enum RangeStart {
    Complete(Bytes),
    Partial(Box<RangePart>),
}

/// Serves a range completely if it is a single key or has fewer than `records` records. Otherwise
/// reads its first records.
pub(crate) fn start_response<R: Reader>(
    view: &ReadView<'_, R>,
    request: &RangeRequest,
    records: usize,
) -> Result<RangeStart, Error> {
    if matches!(request.range, KeyRange::Key(_)) {
        return read_whole_range(view, request).map(RangeStart::Complete);
    }
    let (scan, first, is_done) = begin_range(view, request, records)?;
    let header = view.header_at(scan.revision());
    Ok(match is_done {
        true => RangeStart::Complete(convert::range_reply_from_kvs(
            &header,
            &first,
            scan.more(),
            scan.count(),
        )),
        false => RangeStart::Partial(Box::new(RangePart::new(header, scan, first))),
    })
}

fn read_whole_range<R: Reader>(
    view: &ReadView<'_, R>,
    request: &RangeRequest,
) -> Result<Bytes, Error> {
    let result = view.store.range(view.values, request)?;
    Ok(convert::range_reply(&view.header_at(result.revision), &result))
}

/// Reads the first keys of a range. The flag is true if there are no more.
fn begin_range<R: Reader>(
    view: &ReadView<'_, R>,
    request: &RangeRequest,
    records: usize,
) -> Result<(RangeScan, Vec<Bytes>, bool), Error> {
    let mut scan = view.store.range_scan(request).map_err(Error::from_infallible)?;
    let mut first = Vec::new();
    let is_done = scan.read(view.store, view.values, records, &mut first)?;
    Ok((scan, first, is_done))
}
