//! The answer to long ranges, which is read piece by piece. All pieces show one revision.
//!
//! ```text
//!   turn that answers: the first keys ──> not all? ──> of each range: sort, measure
//!     ──> of each range: read, read, read ──> over
//! ```

use std::sync::Arc;

use bytes::Bytes;
use norn_mvcc::{RangeScan, Store, Values};

use crate::wire::{Header, Writer, field_bytes};
use crate::{Error, convert};

/// Keys that are looked at in the time in which one record is read.
const KEYS_PER_RECORD: usize = 4;
/// Length of the longest message that gRPC knows.
const REPLY_BYTES_MAX: u64 = i32::MAX as u64;

/// The answer to a long range, or to a transaction that only reads and has long ones.
#[derive(Debug)]
pub struct RangePieces {
    /// Encoded beginning of a transaction's answer, before its ranges. `None`: the answer is that
    /// of a range.
    txn: Option<Bytes>,
    parts: Vec<Part>,
    /// Index of the current part. After the last part the answer is complete.
    at: usize,
    stage: Stage,
    piece_records: usize,
    /// Bytes that were handed out.
    sent: u64,
    _held: Arc<()>,
}

/// A range of the answer.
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
    /// Keys and values are read. The flag tells whether some of this part were handed out already.
    Reading(bool),
}

/// Result of one step of a long answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Nothing yet: the answer needs more steps.
    Later,
    /// Length of the whole answer. Comes once, before all bytes.
    Length(u64),
    /// Next bytes of the encoded answer.
    Bytes(Bytes),
    Over,
}

impl RangePieces {
    /// `txn`: encoded beginning of a transaction's answer, if the parts are ranges of a
    /// transaction. `held`: while it lives, compactions do not remove what is still to be read.
    pub(crate) fn new(
        txn: Option<Bytes>,
        parts: Vec<Part>,
        piece_records: usize,
        held: Arc<()>,
    ) -> RangePieces {
        assert!(piece_records > 0, "an answer in pieces of nothing has no end");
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

    /// Does a bounded piece of work. An error ends the answer.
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
                debug_assert!(sent <= length, "{sent} bytes are sent, and {length} were promised");
                debug_assert!(!is_whole || sent == length, "{sent} bytes are all, not {length}");
                Ok(Piece::Bytes(w.finish()))
            }
        }
    }

    /// Frees a bounded part of the memory of an answer that is not wanted any more. Returns `true`
    /// when the rest may be dropped at once.
    pub fn let_go(&mut self) -> bool {
        // The copy of the scan may share the sorted keys, so it goes first.
        self.stage = Stage::Preparing;
        let runs = self.piece_records;
        self.parts.iter_mut().all(|part| part.scan.let_go(runs))
    }

    /// Length of the whole answer, once all parts are measured.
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
