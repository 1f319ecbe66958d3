//! Deprecated names from earlier releases.

#![allow(deprecated)]

mod contract;

pub use contract::{Input, Ready, TurnEvent, turn};

#[deprecated(note = "renamed to `StreamStep`")]
pub use crate::StreamStep as Chunk;
#[deprecated(note = "renamed to `ResourceUsage`")]
pub type Holding = crate::ResourceUsage;
#[deprecated(note = "renamed to `RangeStep`")]
pub use crate::RangeStep as Piece;
#[deprecated(note = "use `HostEvent`")]
pub use crate::TurnEvent as Moment;
#[deprecated(note = "renamed to `ChunkedRange`")]
pub type RangePieces = crate::ChunkedRange;
#[deprecated(note = "renamed to `CallId`")]
pub use crate::CallId as Token;
#[deprecated(note = "renamed to `ReaderGuards`")]
pub use crate::ReaderGuards as Readers;
#[deprecated(note = "renamed to `decode_index_image`")]
pub fn index_of_image(image: &[u8]) -> Option<norn_mvcc::KeyIndex> {
    crate::decode_index_image(image)
}
#[deprecated(note = "renamed to `effective_quota`")]
pub fn quota_in_force(quota_bytes: i64) -> i64 {
    crate::effective_quota(quota_bytes)
}

#[doc(hidden)]
impl<R: crate::Reader> crate::Node<R> {
    #[deprecated(note = "renamed to `resource_usage`")]
    pub fn holdings(&self) -> [crate::ResourceUsage; 15] {
        self.resource_usage()
    }
    #[deprecated(note = "renamed to `writes_in_flight`")]
    pub fn writes_under_way(&self) -> impl Iterator<Item = &norn_storage::disk::DiskBatch> {
        self.writes_in_flight()
    }
    #[deprecated(note = "renamed to `needs_bootstrap_check`")]
    pub fn wants_vouchers(&self) -> bool {
        self.needs_bootstrap_check()
    }
    #[deprecated(note = "renamed to `has_recent_requests`")]
    pub fn is_asked(&self) -> bool {
        self.has_recent_requests()
    }
    #[deprecated(note = "renamed to `revision_counts`")]
    pub fn revisions(&self) -> (u64, u64) {
        self.revision_counts()
    }
    #[deprecated(note = "renamed to `export_count`")]
    pub fn exports(&self) -> usize {
        self.export_count()
    }
    #[deprecated(note = "renamed to `is_installing_snapshot`")]
    pub fn is_taking_snapshot(&self) -> bool {
        self.is_installing_snapshot()
    }
    #[deprecated(note = "renamed to `enable_chunked_ranges`")]
    pub fn hand_out_long_ranges(&mut self) {
        self.enable_chunked_ranges();
    }
    #[deprecated(note = "renamed to `finished_ranges`")]
    pub fn ranges_over(&self) -> &[crate::CallId] {
        self.finished_ranges()
    }
}

#[doc(hidden)]
impl crate::ChunkedRange {
    #[deprecated(note = "renamed to `free_incrementally`")]
    pub fn let_go(&mut self) -> bool {
        self.free_incrementally()
    }
}

#[doc(hidden)]
impl<D: norn_storage::disk::Disk, R: crate::Reader> crate::Host<D, R> {
    #[deprecated(note = "renamed to `with_installer`")]
    pub fn installed_by(self, install: fn(&mut crate::Node<R>, &mut D)) -> crate::Host<D, R> {
        self.with_installer(install)
    }
}

#[doc(hidden)]
impl crate::Lessor {
    #[deprecated(note = "renamed to `is_expired`")]
    pub fn has_run_out(&self, id: i64, now: crate::Time) -> bool {
        self.is_expired(id, now)
    }
}

#[doc(hidden)]
impl crate::ShortRange {
    #[deprecated(note = "renamed to `decode`")]
    pub fn read(body: bytes::Bytes) -> Option<crate::ShortRange> {
        Self::decode(body)
    }
    #[deprecated(note = "renamed to `is_single_key`")]
    pub fn is_one_key(&self) -> bool {
        self.is_single_key()
    }
    #[deprecated(note = "renamed to `try_serve`")]
    pub fn answer<R: crate::Reader>(
        &self,
        node: &crate::Node<R>,
    ) -> Option<Result<bytes::Bytes, crate::Error>> {
        self.try_serve(node)
    }
}

#[doc(hidden)]
impl crate::Watchers {
    #[deprecated(note = "renamed to `max_in_flight`")]
    pub fn fullest(&self) -> (usize, usize) {
        self.max_in_flight()
    }
    #[deprecated(note = "use `take_outputs`")]
    pub fn take_out(&mut self) -> Vec<(crate::StreamId, bytes::Bytes)> {
        self.take_responses()
    }
}

#[doc(hidden)]
impl crate::RangeStream {
    #[deprecated(note = "renamed to `with_length_prefix`")]
    pub fn with_heads(self, head: fn(usize) -> [u8; 5]) -> crate::RangeStream {
        self.with_length_prefix(head)
    }
}

#[doc(hidden)]
impl crate::Writer {
    #[deprecated(note = "renamed to `begin_message`")]
    pub fn begins(&mut self, field: u32, bytes: u64) {
        self.begin_message(field, bytes);
    }
}
