//! A range read in chunks, all at one revision. Other requests are served between its pieces.

use bytes::Bytes;
use norn_mvcc::{RangeRequest, RangeScan, SortOrder, SortTarget};
use norn_proto::etcdserverpb as pb;

use crate::reads::long::PIECE_RECORDS;
use crate::state::View;
use crate::wire::{Header, MessageHead};
use crate::{Error, Reader, convert};

/// Keys of the first chunk. The next one has twice as many if this one was short, and half as many
/// if it was long, as in etcd.
const FIRST_KEYS: usize = 10;
/// Bytes that a chunk should have, or `Config::request_bytes_max` if that is less. Memory for
/// longer chunks would come from the system each time, and that takes longer than to read the keys.
const CHUNK_BYTES: usize = 64 << 10;
/// Bytes after which a chunk ends, however many keys it may have: values can become longer within a
/// range.
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// A stream of the keys of a range. Each call of [`RangeStream::next`] reads a piece.
#[derive(Debug)]
pub struct RangeStream {
    request: RangeRequest,
    /// The header of the last chunk, and the rest of the range. `None` before the first piece.
    begun: Option<(Header, RangeScan)>,
    /// Encoded `KeyValue`s of the next chunk.
    chunk: Vec<Bytes>,
    chunk_bytes: usize,
    chunk_keys_max: usize,
    is_first_chunk: bool,
    is_done: bool,
    pub is_serializable: bool,
    /// Sort target of the answer if it is a single chunk. `None`: the key.
    sort_target: Option<SortTarget>,
    head: Option<MessageHead>,
}

/// The next part of a stream.
#[derive(Debug)]
pub enum Chunk {
    /// No chunk is complete yet.
    Later,
    /// An encoded `RangeStreamResponse`.
    Message(Bytes),
    Over,
}

impl RangeStream {
    /// Begins a stream. The request is checked as for Range. Sort orders and revision filters are
    /// refused.
    pub fn new(r: &pb::RangeRequest) -> Result<RangeStream, Error> {
        let mut request = convert::range_request(r)?;
        let is_plain = request.sort_order == SortOrder::None
            || (request.sort_order == SortOrder::Ascend && request.sort_target == SortTarget::Key);
        if !is_plain {
            return Err(Error::RangeStreamSort);
        }
        let bounds =
            [r.min_mod_revision, r.max_mod_revision, r.min_create_revision, r.max_create_revision];
        if bounds.iter().any(|bound| *bound != 0) {
            return Err(Error::RangeStreamFilter);
        }
        // A sort target without an order sorts an answer of a single chunk, as in etcd. Several
        // chunks come in key order: if each were sorted by itself, keys would be left out.
        let sort_target = std::mem::replace(&mut request.sort_target, SortTarget::Key);
        Ok(RangeStream {
            begun: None,
            chunk: Vec::new(),
            chunk_bytes: 0,
            // A negative limit asks for everything in one chunk, as in etcd.
            chunk_keys_max: if request.limit < 0 { usize::MAX } else { FIRST_KEYS },
            is_first_chunk: true,
            is_done: false,
            is_serializable: r.serializable,
            sort_target: Some(sort_target).filter(|target| *target != SortTarget::Key),
            head: None,
            request,
        })
    }

    /// Lets each chunk begin with the transport's head for its length. That saves a copy of it.
    #[must_use]
    pub fn with_heads(self, head: MessageHead) -> RangeStream {
        RangeStream { head: Some(head), ..self }
    }

    /// Does a bounded piece of work. An error ends the stream. `chunk_bytes_max`: bytes that a chunk
    /// should have at most.
    pub(crate) fn step<R: Reader>(
        &mut self,
        view: &View<'_, R>,
        chunk_bytes_max: usize,
    ) -> Result<Chunk, Error> {
        if self.is_done {
            return Ok(Chunk::Over);
        }
        if self.begun.is_none() {
            let scan = view.store.range_scan(&self.request).map_err(Error::from_infallible)?;
            self.begun = Some((view.header, scan));
        }
        let Some((header, scan)) = &mut self.begun else { return Ok(Chunk::Over) };
        if scan.main() < view.store.compacted() {
            return Err(Error::Compacted);
        }
        let bytes = || self.chunk.iter().map(Bytes::len).sum::<usize>();
        debug_assert_eq!(self.chunk_bytes, bytes(), "bytes counted, and bytes of the chunk");
        let (before, max) = (self.chunk.len(), self.chunk_keys_max);
        assert!(before < max, "a chunk of at most {max} keys has {before}, and was not sent");
        let records = PIECE_RECORDS.min(max - before);
        let is_last = scan.read(view.store, view.values, records, &mut self.chunk)?;
        self.chunk_bytes += self.chunk[before..].iter().map(Bytes::len).sum::<usize>();
        if is_last {
            self.is_done = true;
            let mut result = norn_mvcc::RangeResult {
                kvs: std::mem::take(&mut self.chunk),
                more: scan.more(),
                count: scan.count(),
                revision: scan.revision(),
            };
            if let Some(sort_target) = self.sort_target.filter(|_| self.is_first_chunk) {
                let sorted =
                    RangeRequest { sort_target, revision: scan.main(), ..self.request.clone() };
                result = view.store.range(view.values, &sorted)?;
            }
            return Ok(Chunk::Message(convert::range_last_chunk(header, &result, self.head)));
        }
        // An answer with a sort target must be a single chunk if it is one in etcd, so the limit is
        // etcd's.
        let target = match self.sort_target {
            Some(_) => chunk_bytes_max,
            None => chunk_bytes_max.min(CHUNK_BYTES),
        };
        let is_long = self.chunk_bytes >= target.max(CHUNK_BYTES_MAX);
        let is_whole = self.chunk.len() >= self.chunk_keys_max
            || (is_long && self.chunk_keys_max < usize::MAX);
        if !is_whole {
            return Ok(Chunk::Later);
        }
        let message = convert::range_chunk(&self.chunk, self.head);
        if self.chunk_bytes < target / 2 {
            self.chunk_keys_max *= 2;
        } else if self.chunk_bytes > target * 2 {
            self.chunk_keys_max = (self.chunk_keys_max / 2).max(1);
        }
        self.chunk.clear();
        (self.chunk_bytes, self.is_first_chunk) = (0, false);
        Ok(Chunk::Message(message))
    }
}
