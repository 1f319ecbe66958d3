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
pub struct RangePieces {
    /// The encoded prefix of a transaction response, before its ranges. `None` for a Range
    /// response.
    txn: Option<Bytes>,
    parts: Vec<Part>,
    /// Index of the current range. The response is complete after the last one.
    at: usize,
    stage: Stage,
    piece_records: usize,
    /// Bytes returned so far.
    sent: u64,
    _held: Arc<()>,
}

/// One range of the response.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) header: Header,
    pub(crate) scan: RangeScan,
    /// Encoded keys and values that were read already.
    pub(crate) first: Vec<Bytes>,
    /// Length of the whole `RangeResponse`, as far as it was measured.
    bytes: u64,
}

impl Part {
    pub(crate) fn new(header: Header, scan: RangeScan, first: Vec<Bytes>) -> Part {
        let bytes = first.iter().map(|kv| field_bytes(kv.len() as u64)).sum();
        Part { header, scan, first, bytes }
    }
}

#[derive(Debug)]
enum Stage {
    Preparing,
    /// The length is measured, with a copy of the scan.
    Measuring(Box<RangeScan>),
    /// Keys and values are being read. The flag is true once some of this range have been returned.
    Reading(bool),
}

/// The result of one step of a [`ChunkedRange`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// No output yet; more steps are needed.
    Later,
    /// Length of the whole response. Returned once, before any bytes.
    Length(u64),
    /// The next bytes of the encoded response.
    Bytes(Bytes),
    Over,
}

impl RangePieces {
    /// `txn` is the encoded prefix of a transaction response, if the parts are a transaction's
    /// ranges. While `held` lives, compaction keeps the revisions that are still to be read.
    pub(crate) fn new(
        txn: Option<Bytes>,
        parts: Vec<Part>,
        piece_records: usize,
        held: Arc<()>,
    ) -> RangePieces {
        assert!(piece_records > 0, "a step must read at least one record");
        assert!(txn.is_some() || parts.len() == 1, "one range with {} answers", parts.len());
        RangePieces {
            txn,
            parts,
            at: 0,
            stage: Stage::Preparing,
            piece_records,
            sent: 0,
            _held: held,
        }
    }

    /// Runs one bounded step. An error ends the response.
    pub(crate) fn step<V: Values>(&mut self, store: &Store, values: &V) -> Result<Piece, Error>
    where
        Error: From<norn_mvcc::Error<V::Error>>,
    {
        let records = self.piece_records;
        let Some(part) = self.parts.get_mut(self.at) else { return Ok(Piece::Over) };
        match &mut self.stage {
            Stage::Preparing => {
                if part.scan.prepare(store, values, records * KEYS_PER_RECORD)? {
                    self.stage = Stage::Measuring(Box::new(part.scan.clone()));
                }
                Ok(Piece::Later)
            }
            Stage::Measuring(scan) => {
                let mut tell = |record: usize| part.bytes += field_bytes(record as u64);
                if !scan.measure(store, values, records * KEYS_PER_RECORD, &mut tell)? {
                    return Ok(Piece::Later);
                }
                let mut ends = Writer::default();
                ends.header(&part.header);
                convert::range_end(&mut ends, scan.more(), scan.count());
                part.bytes += ends.len() as u64;
                if self.at + 1 < self.parts.len() {
                    (self.at, self.stage) = (self.at + 1, Stage::Preparing);
                    return Ok(Piece::Later);
                }
                let length = self.length();
                assert!(self.sent == 0, "{} bytes went before their length {length}", self.sent);
                if length > REPLY_BYTES_MAX {
                    self.at = self.parts.len();
                    return Err(Error::ReplyTooLong(length));
                }
                (self.at, self.stage) = (0, Stage::Reading(false));
                Ok(Piece::Length(length))
            }
            Stage::Reading(has_begun) => {
                let is_first = !std::mem::replace(has_begun, true);
                let mut kvs = std::mem::take(&mut part.first);
                let is_over = part.scan.read(store, values, records, &mut kvs)?;
                let bytes = kvs.iter().map(|kv| field_bytes(kv.len() as u64)).sum::<u64>();
                let mut w = Writer::with_capacity(bytes as usize + 64);
                if is_first {
                    if let Some(txn) = &self.txn {
                        if self.at == 0 {
                            w.raw(txn);
                        }
                        convert::txn_range_begins(&mut w, part.bytes);
                    }
                    w.header(&part.header);
                }
                kvs.iter().for_each(|kv| w.message(2, kv));
                if is_over {
                    convert::range_end(&mut w, part.scan.more(), part.scan.count());
                    (self.at, self.stage) = (self.at + 1, Stage::Reading(false));
                }
                self.sent += w.len() as u64;
                let (sent, length) = (self.sent, self.length());
                let is_whole = self.at == self.parts.len();
                debug_assert!(sent <= length, "{sent} bytes are sent, and {length} were announced");
                debug_assert!(!is_whole || sent == length, "{sent} bytes were sent in total, not {length}");
                Ok(Piece::Bytes(w.finish()))
            }
        }
    }

    /// Frees a bounded amount of the memory of an abandoned response. Returns `true` once the rest
    /// can be dropped cheaply.
    pub fn let_go(&mut self) -> bool {
        // The copy of the scan may share the sorted keys, so it is dropped first.
        self.stage = Stage::Preparing;
        let runs = self.piece_records;
        self.parts.iter_mut().all(|part| part.scan.let_go(runs))
    }

    /// Length of the whole response, once all ranges are measured.
    fn length(&self) -> u64 {
        match &self.txn {
            None => self.parts.iter().map(|part| part.bytes).sum(),
            Some(txn) => {
                let op = |part: &Part| field_bytes(field_bytes(part.bytes));
                txn.len() as u64 + self.parts.iter().map(op).sum::<u64>()
            }
        }
    }
}
