//! Responses to long ranges, read in chunks that all show the same revision.
//!
//! ```text
//!   first turn: the first keys ──> more left? ──> for each range: sort, measure
//!     ──> for each range: read, read, read ──> done
//! ```

use std::sync::Arc;

use bytes::Bytes;
use norn_mvcc::{RangeScan, Store, Values};

use crate::wire::{Header, Writer, field_bytes};
use crate::{Error, convert};

/// Number of keys that can be visited in the time it takes to read one record.
const KEYS_PER_RECORD: usize = 4;
/// Maximum length of a gRPC message.
const REPLY_BYTES_MAX: u64 = i32::MAX as u64;

/// The incrementally read response to a long range, or to a read-only transaction with long ranges.
#[derive(Debug)]
pub struct ChunkedRange {
    /// The encoded prefix of a transaction response, before its ranges. `None` for a Range
    /// response.
    txn: Option<Bytes>,
    parts: Vec<RangePart>,
    /// Index of the current range. The response is complete after the last one.
    at: usize,
    stage: ReadStage,
    records_per_step: usize,
    /// Bytes returned so far.
    sent: u64,
    _compaction_guard: Arc<()>,
}

/// One range of the response.
#[derive(Debug)]
pub(crate) struct RangePart {
    pub(crate) header: Header,
    pub(crate) scan: RangeScan,
    /// Encoded keys and values that were read already.
    pub(crate) first: Vec<Bytes>,
    /// Length of the whole `RangeResponse`, as far as it was measured.
    bytes: u64,
}

impl RangePart {
    pub(crate) fn new(header: Header, scan: RangeScan, first: Vec<Bytes>) -> RangePart {
        let bytes = first.iter().map(|kv| field_bytes(kv.len() as u64)).sum();
        RangePart { header, scan, first, bytes }
    }
}

#[derive(Debug)]
enum ReadStage {
    Preparing,
    /// The length is measured, with a copy of the scan.
    Measuring(Box<RangeScan>),
    /// Keys and values are being read. The flag is true once some of this range have been returned.
    Reading(bool),
}

/// The result of one step of a [`ChunkedRange`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeStep {
    /// No output yet; more steps are needed.
    #[doc(alias = "Pending")]
    Later,
    /// Length of the whole response. Returned once, before any bytes.
    Length(u64),
    /// The next bytes of the encoded response.
    Bytes(Bytes),
    #[doc(alias = "Done")]
    Over,
}

impl ChunkedRange {
    /// `txn` is the encoded prefix of a transaction response, if the parts are a transaction's
    /// ranges. While `held` lives, compaction keeps the revisions that are still to be read.
    pub(crate) fn new(
        txn: Option<Bytes>,
        parts: Vec<RangePart>,
        records_per_step: usize,
        held: Arc<()>,
    ) -> ChunkedRange {
        assert!(records_per_step > 0, "a step must read at least one record");
        assert!(txn.is_some() || parts.len() == 1, "one range with {} responses", parts.len());
        ChunkedRange {
            txn,
            parts,
            at: 0,
            stage: ReadStage::Preparing,
            records_per_step,
            sent: 0,
            _compaction_guard: held,
        }
    }

    /// Runs one bounded step. An error ends the response.
    pub(crate) fn step<V: Values>(&mut self, store: &Store, values: &V) -> Result<RangeStep, Error>
    where
        Error: From<norn_mvcc::Error<V::Error>>,
    {
        let records = self.records_per_step;
        let Some(part) = self.parts.get_mut(self.at) else { return Ok(RangeStep::Over) };
        match &mut self.stage {
            ReadStage::Preparing => {
                if part.scan.prepare(store, values, records * KEYS_PER_RECORD)? {
                    self.stage = ReadStage::Measuring(Box::new(part.scan.clone()));
                }
                Ok(RangeStep::Later)
            }
            ReadStage::Measuring(scan) => {
                let mut add_record = |record: usize| part.bytes += field_bytes(record as u64);
                if !scan.measure(store, values, records * KEYS_PER_RECORD, &mut add_record)? {
                    return Ok(RangeStep::Later);
                }
                let mut ends = Writer::default();
                ends.header(&part.header);
                convert::write_range_suffix(&mut ends, scan.more(), scan.count());
                part.bytes += ends.len() as u64;
                if self.at + 1 < self.parts.len() {
                    (self.at, self.stage) = (self.at + 1, ReadStage::Preparing);
                    return Ok(RangeStep::Later);
                }
                let length = self.length();
                assert!(self.sent == 0, "{} bytes went before their length {length}", self.sent);
                if length > REPLY_BYTES_MAX {
                    self.at = self.parts.len();
                    return Err(Error::ReplyTooLong(length));
                }
                (self.at, self.stage) = (0, ReadStage::Reading(false));
                Ok(RangeStep::Length(length))
            }
            ReadStage::Reading(has_begun) => {
                let is_first = !std::mem::replace(has_begun, true);
                let mut kvs = std::mem::take(&mut part.first);
                let is_done = part.scan.read(store, values, records, &mut kvs)?;
                let bytes = kvs.iter().map(|kv| field_bytes(kv.len() as u64)).sum::<u64>();
                let mut w = Writer::with_capacity(bytes as usize + 64);
                if is_first {
                    if let Some(txn) = &self.txn {
                        if self.at == 0 {
                            w.raw(txn);
                        }
                        convert::write_txn_range_prefix(&mut w, part.bytes);
                    }
                    w.header(&part.header);
                }
                kvs.iter().for_each(|kv| w.message(2, kv));
                if is_done {
                    convert::write_range_suffix(&mut w, part.scan.more(), part.scan.count());
                    (self.at, self.stage) = (self.at + 1, ReadStage::Reading(false));
                }
                self.sent += w.len() as u64;
                let (sent, length) = (self.sent, self.length());
                let is_complete = self.at == self.parts.len();
                debug_assert!(sent <= length, "{sent} bytes are sent, and {length} were announced");
                debug_assert!(
                    !is_complete || sent == length,
                    "{sent} bytes were sent in total, not {length}"
                );
                Ok(RangeStep::Bytes(w.finish()))
            }
        }
    }

    /// Frees a bounded amount of the memory of an abandoned response. Returns `true` once the rest
    /// can be dropped cheaply.
    pub fn free_incrementally(&mut self) -> bool {
        // The copy of the scan may share the sorted keys, so it is dropped first.
        self.stage = ReadStage::Preparing;
        let runs = self.records_per_step;
        self.parts.iter_mut().all(|part| part.scan.free_incrementally(runs))
    }

    /// Length of the whole response, once all ranges are measured.
    fn length(&self) -> u64 {
        match &self.txn {
            None => self.parts.iter().map(|part| part.bytes).sum(),
            Some(txn) => {
                let op = |part: &RangePart| field_bytes(field_bytes(part.bytes));
                txn.len() as u64 + self.parts.iter().map(op).sum::<u64>()
            }
        }
    }
}
