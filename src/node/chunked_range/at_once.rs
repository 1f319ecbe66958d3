//! Reads a short response in one pass.

use bytes::Bytes;
use norn_knobs::Knob;

use super::layout::Layout;
use crate::backend::{LimitedValues, ReadLimits, ReadView, Unread};
use crate::encoding::wire::Writer;
use crate::{Error, Reader};

/// Bytes reserved for the fields around the pairs, per part of the layout.
const ITEM_CAPACITY: usize = 32;
/// Upper bound of the tag and length of a pair.
const PAIR_PREFIX_BYTES: usize = 6;

impl Layout {
    /// Reads and encodes the whole response, unless that would block or exceed the limits.
    pub(crate) fn read_at_once<R: Reader>(
        &self,
        view: &ReadView<'_, R>,
        limits: ReadLimits,
    ) -> Result<Result<Bytes, Unread>, Error> {
        if limits.keys < usize::MAX && self.is_known_to_exceed(view, limits) {
            return Ok(Err(Unread::TooLarge));
        }
        let values = LimitedValues::new(view.values, limits);
        let mut read = Vec::new();
        let mut keys_left = limits.keys.saturating_add(1);
        let mut capacity = self.0.len() * ITEM_CAPACITY;
        for pairs in self.pairs() {
            let mut scan = pairs.scan.clone();
            let mut kvs = Vec::new();
            // Large values use up a step's budget, but only `values` is to limit the bytes.
            let budget = keys_left.saturating_add(limits.bytes >> 10);
            match Unread::split(scan.read(view.store, &values, budget, &mut kvs))? {
                Ok(true) => {}
                Ok(false) => return Ok(Err(Unread::TooLarge)),
                Err(unread) => return Ok(Err(unread)),
            }
            if keys_left < usize::MAX {
                keys_left = keys_left.saturating_sub(kvs.len()).max(1);
            }
            capacity += kvs.iter().map(|kv| kv.len() + PAIR_PREFIX_BYTES).sum::<usize>();
            read.push((scan, kvs));
        }
        let mut w = Writer::with_capacity(capacity);
        let mut read = read.into_iter();
        self.encode(&mut w, &mut |w, pairs| {
            let (scan, kvs) = read.next().expect("each scan was read");
            kvs.iter().for_each(|kv| w.message(pairs.kind.field(), kv));
            pairs.kind.write_suffix(w, &scan);
        });
        Ok(Ok(w.finish()))
    }

    /// Whether the index shows that reading is pointless, given the store's mean record size.
    fn is_known_to_exceed<R: Reader>(&self, view: &ReadView<'_, R>, limits: ReadLimits) -> bool {
        let mut keys = 0;
        let mut values = 0;
        for pairs in self.pairs() {
            let count = pairs.scan.keys_to_visit(view.store);
            let request = pairs.scan.request();
            keys += count;
            values += if request.keys_only || request.count_only { 0 } else { count };
        }
        // One more key shows whether there are more than the client's limit.
        keys > limits.keys + 1
            || (values > FEW_VALUES.get()
                && values * view.values.mean_record_bytes() > 2 * limits.bytes)
    }
}

/// Number of values up to which an attempt costs less than an estimate of their size.
const FEW_VALUES: Knob<usize> = Knob::new(32, 1..=4);
