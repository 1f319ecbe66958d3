//! Responses with key-value pairs. A small response is read within the turn. One that is large, or
//! whose values are not in the page cache, is left for the host to read between turns.

use norn_mvcc::{CompareScan, OpResult, RangeRequest, RangeResult, TxnRequest, TxnResult};

use crate::Error;
use crate::backend::{BackendError, ReadView};
use crate::ids::CallId;
use crate::large_reads::{LargeReads, Layout, Read, UndecidedTxn, read_layout, read_range};
use crate::turn::Turn;
use crate::turn::counters::OpCounts;
use crate::turn::dispatch::Dispatch;

/// Serves a range. A small response is read and returned now. One that is large or would block on
/// the disk is left for the host to read between turns, and the result is `Dispatch::Deferred`.
pub(crate) fn serve_range(
    turn: &mut Turn,
    view: &ReadView<'_>,
    large_reads: &mut LargeReads,
    call_id: CallId,
    request: &RangeRequest,
) -> Result<Dispatch, Error> {
    turn.counters.add(&OpCounts::range());
    let read = read_range(view, request, large_reads.limits(&turn.config));
    // Element 0 counts the failed calls, and element 1 the successful ones.
    turn.counters.range_calls[usize::from(read.is_ok())] += 1;

    let is_write = false;
    Ok(dispatch(turn, large_reads, call_id, read?, is_write))
}

/// Serves a read-only transaction. As in `serve_range`, a large response is left for the host to
/// read between turns. So are large comparisons.
pub(crate) fn serve_txn(
    turn: &mut Turn,
    view: &ReadView<'_>,
    large_reads: &mut LargeReads,
    call_id: CallId,
    request: &TxnRequest,
) -> Result<Dispatch, Error> {
    let limits = large_reads.limits(&turn.config);

    if UndecidedTxn::is_needed(view.store, request, limits) {
        let txn = UndecidedTxn {
            comparisons: CompareScan::new(view.store, &request.compare),
            success: branch_layout(view, request, true),
            failure: branch_layout(view, request, false),
        };
        // The metrics cannot wait for the outcome, so they count the usual one.
        turn.counters.add(&OpCounts::read_only_txn(request, true));

        let range = large_reads.begin_undecided(&turn.config, turn.now, call_id, txn);
        turn.out.ranges.push((call_id, range));
        return Ok(Dispatch::Deferred);
    }

    let succeeded = request.comparisons_hold(view.store, view.values)?;
    let layout = branch_layout(view, request, succeeded)?;
    turn.counters.add(&OpCounts::read_only_txn(request, succeeded));

    let read = read_layout(view, layout, limits)?;
    let is_write = false;
    Ok(dispatch(turn, large_reads, call_id, read, is_write))
}

/// The response of a read-only transaction after this outcome of its comparisons.
fn branch_layout(
    view: &ReadView<'_>,
    request: &TxnRequest,
    succeeded: bool,
) -> Result<Layout, Error> {
    let ranges = request.branch_ranges::<BackendError>(view.store, succeeded)?;
    let mut scans = Vec::with_capacity(ranges.len());
    for (position, range) in ranges.into_iter().enumerate() {
        let scan = view.store.range_scan(range).map_err(Error::from_infallible)?;
        scans.push((position, scan));
    }

    let revision = view.header.revision;
    // The results are placeholders: the layout takes the pairs from `scans`.
    let unread = OpResult::Range(RangeResult { revision, ..RangeResult::default() });
    let result = TxnResult { succeeded, revision, responses: vec![unread; scans.len()] };

    Ok(Layout::txn(&view.header, &result, scans))
}

/// Responds to a write that was just applied. As in `serve_range`, a large response is left for the
/// host to read between turns.
pub(crate) fn respond_to_write(
    turn: &mut Turn,
    view: &ReadView<'_>,
    large_reads: &mut LargeReads,
    call_id: CallId,
    layout: Layout,
) {
    match read_layout(view, layout, large_reads.limits(&turn.config)) {
        Ok(read) => {
            let is_write = true;
            if let Dispatch::Respond(response) =
                dispatch(turn, large_reads, call_id, read, is_write)
            {
                turn.reply(call_id, Ok(response));
            }
        }
        Err(error) => turn.fail_call(call_id, error),
    }
}

/// Returns a complete response, and counts it against the turn's byte limit. An unread response
/// goes to the host instead. `is_write` is true if the request has changed the store.
fn dispatch(
    turn: &mut Turn,
    large_reads: &mut LargeReads,
    call_id: CallId,
    read: Read,
    is_write: bool,
) -> Dispatch {
    match read {
        Read::Complete(response) => {
            large_reads.count_turn_bytes(response.len());
            Dispatch::Respond(response)
        }
        Read::Unread(layout) => {
            let range = large_reads.begin(&turn.config, turn.now, call_id, layout, is_write);
            turn.out.ranges.push((call_id, range));
            Dispatch::Deferred
        }
    }
}
