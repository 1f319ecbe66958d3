//! Deprecated names from earlier releases.

#![allow(deprecated)]

mod contract;

pub use contract::{Input, Ready, TurnEvent, turn};

norn_alias::reexport! { Chunk = crate::StreamStep }
use crate::*;

norn_alias::ty! { Holding = ResourceUsage }
norn_alias::reexport! { Piece = crate::RangeStep }

#[deprecated(note = "use `HostEvent`")]
pub use crate::TurnEvent as Moment;

norn_alias::ty! { RangePieces = LargeRange }
norn_alias::ty! { ChunkedRange = LargeRange }
norn_alias::reexport! { Token = crate::CallId }
norn_alias::reexport! { Readers = crate::ReaderGuards }
norn_alias::function! { index_of_image = decode_index_image(image: &[u8]) -> Option<norn_mvcc::KeyIndex> }
norn_alias::function! { quota_in_force = effective_quota(quota_bytes: i64) -> i64 }

#[doc(hidden)]
impl crate::Watchers {
    #[deprecated(note = "use `take_outputs`")]
    pub fn take_out(&mut self) -> Vec<(crate::StreamId, bytes::Bytes)> {
        self.take_responses()
    }
}

mod methods {
    use crate::{Node, Reader, ShortRange};
    norn_alias::method! { for<R: Reader> Node<R>: holdings = resource_usage(self: &Self) -> [crate::ResourceUsage; 15] }
    norn_alias::method! { for<R: Reader> Node<R>: writes_under_way = writes_in_flight(self: &Self) -> impl Iterator<Item = &norn_storage::disk::DiskBatch> }
    norn_alias::method! { for<R: Reader> Node<R>: wants_vouchers = needs_bootstrap_check(self: &Self) -> bool }
    norn_alias::method! { for<R: Reader> Node<R>: is_asked = has_recent_requests(self: &Self) -> bool }
    norn_alias::method! { for<R: Reader> Node<R>: revisions = revision_counts(self: &Self) -> (u64, u64) }
    norn_alias::method! { for<R: Reader> Node<R>: exports = export_count(self: &Self) -> usize }
    norn_alias::method! { for<R: Reader> Node<R>: is_taking_snapshot = is_installing_snapshot(self: &Self) -> bool }
    norn_alias::method! { for<R: Reader> Node<R>: hand_out_long_ranges = enable_large_ranges(self: &mut Self) }
    norn_alias::method! { for<R: Reader> Node<R>: enable_chunked_ranges = enable_large_ranges(self: &mut Self) }
    norn_alias::method! { for<R: Reader> Node<R>: long_read_count = large_read_count(self: &Self) -> usize }
    norn_alias::method! { for<D: norn_storage::disk::Disk, R: Reader> crate::Host<D, R>: streaming = for_large_reads(node: Node<R>, disk: D) -> Self }
    norn_alias::method! { for<D: norn_storage::disk::Disk, R: Reader> crate::Host<D, R>: with_long_ranges = with_large_ranges(self: Self) -> Self }
    norn_alias::method! { for<R: Reader> Node<R>: ranges_over = finished_ranges(self: &Self) -> &[crate::CallId] }
    norn_alias::method! { crate::LargeRange: let_go = free_incrementally(self: &mut Self) -> bool }
    norn_alias::method! { for<D: norn_storage::disk::Disk, R: Reader> crate::Host<D, R>: installed_by = with_installer(self: Self, install: fn(&mut Node<R>, &mut D)) -> Self }
    norn_alias::method! { crate::Lessor: has_run_out = is_expired(self: &Self, id: i64, now: crate::Time) -> bool }
    norn_alias::method! { ShortRange: read = decode(body: bytes::Bytes) -> Option<Self> }
    norn_alias::method! { ShortRange: is_one_key = is_single_key(self: &Self) -> bool }
    norn_alias::method! { ShortRange: answer = try_serve<R: Reader>(self: &Self, node: &Node<R>) -> Option<Result<bytes::Bytes, crate::Error>> }
    norn_alias::method! { crate::Watchers: fullest = max_in_flight(self: &Self) -> (usize, usize) }
    norn_alias::method! { crate::RangeStream: with_heads = with_length_prefix(self: Self, head: fn(usize) -> [u8; 5]) -> Self }
    norn_alias::method! { crate::Writer: begins = begin_message(self: &mut Self, field: u32, bytes: u64) }
}
