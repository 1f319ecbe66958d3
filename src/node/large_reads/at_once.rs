//! Reads a short response in one pass.

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{KeyRange, RangeRequest, RangeScan};

use super::layout::{Layout, PairsKind};
use crate::Error;
use crate::backend::{LimitedValues, ReadLimits, ReadView, Unread};
use crate::encoding::convert;
use crate::encoding::wire::Writer;

/// Keys that the host reads in one pass: twice kube-apiserver's page size. They take a quarter of a
/// millisecond.
const AT_ONCE_KEYS: Knob<usize> = Knob::new(1_000, 1..=8);
/// Bytes reserved for the fields around the pairs, per part of the layout.
const ITEM_CAPACITY: usize = 32;
/// Upper bound of the tag and length of a pair.
const PAIR_PREFIX_BYTES: usize = 6;

/// Number of values up to which a read is simply attempted, because that costs less than estimating
/// their size first.
const FEW_VALUES: Knob<usize> = Knob::new(32, 1..=4);

/// What the host may read in one pass, given its limit on the bytes of values.
pub(crate) fn at_once_limits(bytes: usize) -> ReadLimits {
    ReadLimits { keys: AT_ONCE_KEYS.get(), bytes }
}

/// The result of an attempt to read a response within limits.
pub(crate) enum Read {
    Complete(Bytes),
    Unread(Layout),
}

/// Reads and encodes a range response. If that would block or exceed `limits`, returns the layout
/// from which the host reads the response later.
pub(crate) fn read_range(
    view: &ReadView<'_>,
    request: &RangeRequest,
    limits: ReadLimits,
) -> Result<Read, Error> {
    let is_single_key = matches!(request.range, KeyRange::Key(_));
    // A single key, the most common read, is first tried without a scan.
    if is_single_key {
        let values = LimitedValues::new(view.values, limits.bytes);
        if let Ok(result) = Unread::split(view.store.range(&values, request))? {
            let header = view.header_at(result.revision);
            return Ok(Read::Complete(convert::range_reply(&header, &result)));
        }
    }

    let scan = view.store.range_scan(request).map_err(Error::from_infallible)?;
    let head = convert::header_reply(&view.header_at(scan.revision()));
    let layout = Layout::flat(head, PairsKind::Range, scan);
    if is_single_key { Ok(Read::Unread(layout)) } else { read_layout(view, layout, limits) }
}

/// Reads the whole response within `limits`, or else returns the layout unread.
pub(crate) fn read_layout(
    view: &ReadView<'_>,
    layout: Layout,
    limits: ReadLimits,
) -> Result<Read, Error> {
    match layout.read_at_once(view, limits)? {
        Ok(response) => Ok(Read::Complete(response)),
        Err(_) => Ok(Read::Unread(layout)),
    }
}

/// A scan that has run to its end, and the encoded pairs that it has read.
struct FinishedScan {
    scan: RangeScan,
    kvs: Vec<Bytes>,
}

impl Layout {
    /// Reads and encodes the whole response, unless that would block or exceed the limits. The
    /// outer error is a failure, and the inner one says why the response must be read in steps.
    pub(super) fn read_at_once(
        &self,
        view: &ReadView<'_>,
        limits: ReadLimits,
    ) -> Result<Result<Bytes, Unread>, Error> {
        if self.is_known_to_exceed(view, limits) {
            return Ok(Err(Unread::TooLarge));
        }

        // The scans share both limits. A scan visits one extra key to learn whether there are more.
        let values = LimitedValues::new(view.values, limits.bytes);
        let mut keys_left = limits.keys + 1;

        // A scan also charges its budget one unit per KiB of values. It gets those units on top,
        // so that only `values` limits the bytes.
        let value_units = limits.bytes >> 10;

        let mut finished = Vec::new();
        for pairs in self.pairs() {
            let mut scan = pairs.scan.clone();
            let mut kvs = Vec::new();

            let read = scan.read(view.store, &values, keys_left + value_units, &mut kvs);
            let is_complete = match Unread::split(read)? {
                Ok(is_complete) => is_complete,
                Err(unread) => return Ok(Err(unread)),
            };
            if !is_complete {
                return Ok(Err(Unread::TooLarge));
            }

            keys_left = keys_left.saturating_sub(kvs.len()).max(1);
            finished.push(FinishedScan { scan, kvs });
        }

        Ok(Ok(self.encode_with(finished)))
    }

    /// Encodes the response. `finished` has the result of each of its scans, in their order.
    fn encode_with(&self, finished: Vec<FinishedScan>) -> Bytes {
        let all_kvs = finished.iter().flat_map(|finished| &finished.kvs);
        let pair_bytes: usize = all_kvs.map(|kv| kv.len() + PAIR_PREFIX_BYTES).sum();
        let mut writer = Writer::with_capacity(self.0.len() * ITEM_CAPACITY + pair_bytes);

        let mut finished = finished.into_iter();
        self.encode(&mut writer, &mut |writer, pairs| {
            let FinishedScan { scan, kvs } = finished.next().expect("each scan was read");
            for kv in &kvs {
                writer.message(pairs.kind.field(), kv);
            }
            pairs.kind.write_suffix(writer, &scan);
        });
        writer.finish()
    }

    /// Whether the index shows that the response has too many keys for `limits`, or probably far
    /// too many bytes, given the store's mean record size.
    fn is_known_to_exceed(&self, view: &ReadView<'_>, limits: ReadLimits) -> bool {
        let mut keys = 0;
        let mut values = 0;
        for pairs in self.pairs() {
            let count = pairs.keys_to_visit(view.store);
            let request = pairs.scan.request();
            keys += count;
            if !request.keys_only && !request.count_only {
                values += count;
            }
        }

        // Allow for the one extra key that a scan visits to learn whether there are more.
        keys > limits.keys + 1
            || (values > FEW_VALUES.get()
                && values * view.values.mean_record_bytes() > 2 * limits.bytes)
    }
}
