//! Long ranges. One turn reads the first keys. The host reads the rest in chunks between turns, no
//! faster than the client consumes them. A compaction waits if it would remove revisions that are
//! still to be read.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use norn_mvcc::{
    KeyRange, Op, OpResult, RangeRequest, RangeResult, RangeScan, TxnRequest, TxnResult,
};

use crate::answer::Answer;
use crate::counters::Work;
use crate::names::Token;
use crate::range_pieces::{Part, RangePieces};
use crate::state::View;
use crate::turn::Turn;
use crate::{Error, Reader, Time, convert};

/// Records read in the first turn: twice kube-apiserver's page size. They take a quarter of a
/// millisecond.
pub(crate) const FIRST_RECORDS: usize = 1_000;
/// Records read per step: 0.05 ms, during which all other requests wait.
pub(crate) const PIECE_RECORDS: usize = 200;
/// How long a compaction waits for a reader: enough for 2 GB at 4 MB/s. The reader then gets an
/// error.
const HELD_MS_MAX: u64 = 600_000;

/// Guards for the long responses that were being read when an image was taken. Whoever resumes the
/// image must drop each at the point where it was dropped in the recording.
pub type Readers = BTreeMap<Token, Arc<()>>;

/// Long responses that are being read. They hold back compactions.
#[derive(Debug, Default)]
pub(crate) struct LongRanges {
    /// Whether the host reads long responses in chunks. If not, a single turn reads them.
    are_handed_out: bool,
    /// Responses that are being read. Their end is only noticed at the start of a turn: readers can
    /// finish at any moment, and a turn must not depend on that.
    held: Vec<Held>,
    /// Calls whose reader finished between the start of the last turn and the start of this one.
    over: Vec<Token>,
}

#[derive(Debug)]
struct Held {
    of: Token,
    by: Weak<()>,
    main: i64,
    since: Time,
}

impl LongRanges {
    /// Collects the readers that have finished. Called at the start of a turn.
    pub(crate) fn look(&mut self) {
        self.over.clear();
        let over = self.held.extract_if(.., |held| held.by.strong_count() == 0);
        self.over.extend(over.map(|held| held.of));
    }

    /// Whether a reader still needs revisions that a compaction at this revision removes.
    pub(crate) fn reads_below(&self, compaction: i64, now: Time) -> bool {
        self.held.iter().any(|held| now.since(held.since) < HELD_MS_MAX && held.main < compaction)
    }

    /// The active readers: call, revision and start time.
    pub(crate) fn readers(&self) -> Vec<(Token, i64, Time)> {
        self.held.iter().map(|held| (held.of, held.main, held.since)).collect()
    }

    /// Restores the readers from an image. Only nodes with chunked ranges have images.
    pub(crate) fn resume(readers: Vec<(Token, i64, Time)>) -> (LongRanges, Readers) {
        let mut ranges = LongRanges { are_handed_out: true, ..LongRanges::default() };
        let hold = |(of, main, since)| (of, ranges.hold(of, main, since));
        let readers = readers.into_iter().map(hold).collect();
        (ranges, readers)
    }

    fn hold(&mut self, of: Token, main: i64, since: Time) -> Arc<()> {
        let is_read = self.held.iter().any(|held| held.of == of);
        debug_assert!(!is_read, "{of:?} has two answers");
        let held = Arc::new(());
        self.held.push(Held { of, by: Arc::downgrade(&held), main, since });
        held
    }

    /// Enables reading long responses in chunks.
    pub(crate) fn hand_out_all(&mut self) {
        self.are_handed_out = true;
    }

    /// Calls whose reader finished between the last two turns.
    pub(crate) fn over(&self) -> &[Token] {
        &self.over
    }

    /// Serves a range. If it is long, the host reads the response in chunks.
    pub(crate) fn answer<R: Reader>(
        &mut self,
        turn: &mut Turn,
        view: &View<'_, R>,
        token: Token,
        request: &RangeRequest,
    ) -> Result<Answer, Error> {
        turn.counters.add(&Work::range());
        if !self.are_handed_out {
            let reply = answer_whole(view, request);
            turn.counters.range_calls[usize::from(reply.is_ok())] += 1;
            return reply.map(Answer::Now);
        }
        let begun = begin_answer(view, request, first_records(turn));
        turn.counters.range_calls[usize::from(begun.is_ok())] += 1;
        match begun? {
            Begun::Whole(reply) => Ok(Answer::Now(reply)),
            Begun::Part(part) => {
                self.hand_out(turn, token, None, vec![*part]);
                Ok(Answer::Later)
            }
        }
    }

    /// Serves a read-only transaction. If it is long, the host reads the response in chunks.
    pub(crate) fn answer_txn<R: Reader>(
        &mut self,
        turn: &mut Turn,
        view: &View<'_, R>,
        token: Token,
        request: &TxnRequest,
    ) -> Result<Answer, Error> {
        let is_short =
            |op: &Op| matches!(op, Op::Range(range) if matches!(range.range, KeyRange::Key(_)));
        let are_short = request.success.iter().chain(&request.failure).all(is_short);
        if are_short || !self.are_handed_out {
            let result = request.read(view.store, view.values)?;
            turn.counters.add(&Work::txn(request, &result));
            return Ok(Answer::Now(convert::txn_reply(&view.header_at(result.revision), &result)));
        }
        let (succeeded, ranges) = request.choose_ranges(view.store, view.values)?;
        let mut records = first_records(turn);
        let (mut parts, mut responses, mut are_over) = (Vec::new(), Vec::new(), true);
        for range in ranges {
            let (scan, first, is_over) = begin_range(view, range, records)?;
            records = records.saturating_sub(first.len());
            are_over &= is_over;
            responses.push(OpResult::Range(RangeResult {
                kvs: first.clone(),
                more: scan.more(),
                count: scan.count(),
                revision: scan.revision(),
            }));
            parts.push(Part::new(convert::bare(scan.revision()), scan, first));
        }
        let result = TxnResult { succeeded, revision: view.header.revision, responses };
        turn.counters.add(&Work::txn(request, &result));
        if are_over {
            return Ok(Answer::Now(convert::txn_reply(&view.header, &result)));
        }
        self.hand_out(turn, token, Some(convert::txn_begins(&view.header, succeeded)), parts);
        Ok(Answer::Later)
    }

    fn hand_out(&mut self, turn: &mut Turn, token: Token, txn: Option<Bytes>, parts: Vec<Part>) {
        assert!(!parts.is_empty(), "a long answer to {token:?} without ranges");
        assert!(self.are_handed_out, "the host would not read the answer to {token:?}");
        let oldest = parts.iter().map(|part| part.scan.main()).min().unwrap_or_default();
        let held = self.hold(token, oldest, turn.now);
        let records = turn.config.compact_records.min(PIECE_RECORDS);
        turn.out.ranges.push((token, RangePieces::new(txn, parts, records, held)));
    }
}

/// Maximum number of records read in the first turn. `Config::compact_records` can lower it.
fn first_records(turn: &Turn) -> usize {
    // One more record shows whether there are more than a client's limit of a thousand.
    turn.config.compact_records.min(FIRST_RECORDS) + 1
}

/// A complete range response, or the start of a long one.
pub(crate) enum Begun {
    Whole(Bytes),
    Part(Box<Part>),
}

/// Serves a range completely if it is a single key or has fewer than `records` records. Otherwise
/// reads its first records.
pub(crate) fn begin_answer<R: Reader>(
    view: &View<'_, R>,
    request: &RangeRequest,
    records: usize,
) -> Result<Begun, Error> {
    if matches!(request.range, KeyRange::Key(_)) {
        return answer_whole(view, request).map(Begun::Whole);
    }
    let (scan, first, is_over) = begin_range(view, request, records)?;
    let header = view.header_at(scan.revision());
    Ok(match is_over {
        true => Begun::Whole(convert::range_reply_of(&header, &first, scan.more(), scan.count())),
        false => Begun::Part(Box::new(Part::new(header, scan, first))),
    })
}

fn answer_whole<R: Reader>(view: &View<'_, R>, request: &RangeRequest) -> Result<Bytes, Error> {
    let result = view.store.range(view.values, request)?;
    Ok(convert::range_reply(&view.header_at(result.revision), &result))
}

/// Reads the first keys of a range. The flag is true if there are no more.
fn begin_range<R: Reader>(
    view: &View<'_, R>,
    request: &RangeRequest,
    records: usize,
) -> Result<(RangeScan, Vec<Bytes>, bool), Error> {
    let mut scan = view.store.range_scan(request).map_err(Error::from_infallible)?;
    let mut first = Vec::new();
    let is_over = scan.read(view.store, view.values, records, &mut first)?;
    Ok((scan, first, is_over))
}
