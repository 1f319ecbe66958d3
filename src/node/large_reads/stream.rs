//! RangeStream: a range sent in chunks, all at one revision. Other requests are served between its
//! steps.

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{RangeRequest, RangeScan, SortOrder, SortTarget};
use norn_proto::etcdserverpb as pb;

use super::range::{RECORDS_PER_STEP, read_step};
use crate::Error;
use crate::backend::ReadView;
use crate::encoding::convert;
use crate::encoding::wire::{Header, LengthPrefixFn};

/// Keys of the first chunk. A small chunk doubles the keys of the next, and a large chunk halves
/// them, as in etcd.
const FIRST_KEYS: Knob<usize> = Knob::new(10, 1..=3);
/// Target size of a chunk, or `Config::request_bytes_max` if that is less. Larger chunks would be
/// allocated from the system each time, which takes longer than reading the keys.
const CHUNK_BYTES: Knob<usize> = Knob::new(64 << 10, 30..=500);
/// Size at which a chunk ends regardless of its key limit, since values can grow within a range.
const CHUNK_BYTES_MAX: Knob<usize> = Knob::new(1 << 20, 500..=2_000);

/// A stream of the keys of a range. Each call of [`RangeStream::next`] runs one step.
#[derive(Debug)]
pub struct RangeStream {
    request: RangeRequest,
    /// The header for the last chunk, and the scan of the remaining keys. `None` before the first
    /// step.
    scan: Option<(Header, RangeScan)>,
    /// Encoded `KeyValue`s of the next chunk.
    chunk: Vec<Bytes>,
    chunk_bytes: usize,
    chunk_keys_max: usize,
    is_first_chunk: bool,
    is_done: bool,
    would_block: bool,
    pub is_serializable: bool,
    /// The sort target if the response is a single chunk. `None` means the key.
    sort_target: Option<SortTarget>,
    head: Option<LengthPrefixFn>,
}

/// The result of one step of a [`RangeStream`].
#[derive(Debug)]
pub enum StreamStep {
    /// No chunk is complete yet.
    Later,
    /// An encoded `RangeStreamResponse`.
    Message(Bytes),
    Over,
}

impl RangeStream {
    /// Begins a stream. The request is checked as for Range. Sort orders and revision filters are
    /// refused.
    pub fn new(message: &pb::RangeRequest) -> Result<RangeStream, Error> {
        let mut request = convert::range_request(message)?;
        let is_plain = request.sort_order == SortOrder::None
            || (request.sort_order == SortOrder::Ascend && request.sort_target == SortTarget::Key);
        if !is_plain {
            return Err(Error::RangeStreamSort);
        }

        let bounds = [
            message.min_mod_revision,
            message.max_mod_revision,
            message.min_create_revision,
            message.max_create_revision,
        ];
        if bounds.iter().any(|bound| *bound != 0) {
            return Err(Error::RangeStreamFilter);
        }

        // As in etcd, a sort target without an order sorts a single-chunk response. Multiple chunks
        // are in key order: sorting each one separately would skip keys.
        let sort_target = std::mem::replace(&mut request.sort_target, SortTarget::Key);
        Ok(RangeStream {
            scan: None,
            chunk: Vec::new(),
            chunk_bytes: 0,
            // A negative limit asks for everything in one chunk, as in etcd.
            chunk_keys_max: if request.limit < 0 { usize::MAX } else { FIRST_KEYS.get() },
            is_first_chunk: true,
            is_done: false,
            would_block: false,
            is_serializable: message.serializable,
            sort_target: (sort_target != SortTarget::Key).then_some(sort_target),
            head: None,
            request,
        })
    }

    /// Prefixes each chunk with the transport's length prefix, which saves copying it.
    #[must_use]
    pub fn with_length_prefix(self, head: LengthPrefixFn) -> RangeStream {
        RangeStream { head: Some(head), ..self }
    }

    /// Whether the last step missed the page cache. The next one should wait until the disk has
    /// prefetched something.
    pub fn would_block(&self) -> bool {
        self.would_block
    }

    /// Reads a bounded number of keys into the current chunk, and returns the chunk once it is
    /// complete. An error ends the stream. `request_bytes_max` is etcd's target size of a chunk.
    pub(crate) fn step(
        &mut self,
        view: &ReadView<'_>,
        request_bytes_max: usize,
    ) -> Result<StreamStep, Error> {
        if self.is_done {
            return Ok(StreamStep::Over);
        }

        if self.scan.is_none() {
            let scan = view.store.range_scan(&self.request).map_err(Error::from_infallible)?;
            self.scan = Some((view.header, scan));
        }
        let (header, scan) = self.scan.as_mut().expect("the scan has begun");
        if scan.main() < view.store.compacted() {
            return Err(Error::Compacted);
        }

        let bytes = || self.chunk.iter().map(Bytes::len).sum::<usize>();
        debug_assert_eq!(self.chunk_bytes, bytes(), "bytes counted, and bytes of the chunk");

        // A response with a sort target must be a single chunk whenever it is one in etcd, so
        // etcd's limit applies.
        let target = match self.sort_target {
            Some(_) => request_bytes_max,
            None => request_bytes_max.min(CHUNK_BYTES.get()),
        };
        let keys_max = self.chunk_keys_max;
        let is_whole = |keys: usize, bytes: usize| {
            // A key limit of `usize::MAX` means that the client wants everything in one chunk.
            keys >= keys_max
                || (bytes >= target.max(CHUNK_BYTES_MAX.get()) && keys_max < usize::MAX)
        };

        let before = self.chunk.len();
        self.would_block = false;
        if !is_whole(before, self.chunk_bytes) {
            let records = RECORDS_PER_STEP.get().min(keys_max - before);
            self.would_block = read_step(scan, view, records, &mut self.chunk)?.is_none();
            self.chunk_bytes += self.chunk[before..].iter().map(Bytes::len).sum::<usize>();
        }

        // A chunk waits until another key is known to follow. As in etcd, the header and the count
        // are in the last message with keys.
        let is_followed = is_whole(self.chunk.len(), self.chunk_bytes)
            && scan.advance_to_next_key(view.store, RECORDS_PER_STEP.get());

        if scan.is_done() {
            self.is_done = true;
            let mut result = norn_mvcc::RangeResult {
                kvs: std::mem::take(&mut self.chunk),
                more: scan.more(),
                count: scan.count(),
                revision: scan.revision(),
            };
            // The scan reads in key order, and only a response of a single chunk is sorted, as in
            // etcd. Only now is it known that the first chunk is also the last, so the range is
            // read again with sorting.
            if let Some(sort_target) = self.sort_target
                && self.is_first_chunk
            {
                let sorted =
                    RangeRequest { sort_target, revision: scan.main(), ..self.request.clone() };
                result = view.store.range(view.values, &sorted)?;
            }
            return Ok(StreamStep::Message(convert::range_last_chunk(header, &result, self.head)));
        }
        if !is_followed {
            return Ok(StreamStep::Later);
        }

        let message = convert::range_chunk(&self.chunk, self.head);
        // Adapt the key limit, so that the next chunk is closer to the target size.
        if self.chunk_bytes < target / 2 {
            self.chunk_keys_max *= 2;
        } else if self.chunk_bytes > target * 2 {
            self.chunk_keys_max = (self.chunk_keys_max / 2).max(1);
        }

        self.chunk.clear();
        self.chunk_bytes = 0;
        self.is_first_chunk = false;
        Ok(StreamStep::Message(message))
    }
}
