//! A read-only transaction whose comparisons cover more keys than a turn may examine.

use norn_mvcc::{CompareScan, KeyRange, Store, TxnRequest};

use super::layout::Layout;
use crate::Error;
use crate::backend::ReadLimits;

/// The comparisons, and the response for each of their outcomes. All of them show the state in
/// which the request ran.
#[derive(Debug)]
pub(crate) struct UndecidedTxn {
    pub(crate) comparisons: CompareScan,
    /// A branch is an error if it reads a compacted or a future revision.
    pub(crate) success: Result<Layout, Error>,
    pub(crate) failure: Result<Layout, Error>,
}

impl UndecidedTxn {
    /// Whether the ranges that a transaction compares have more keys than `limits` allow. Single
    /// keys do not count, because their number is limited like that of its operations.
    pub(crate) fn is_needed(store: &Store, request: &TxnRequest, limits: ReadLimits) -> bool {
        let ranges = request.compare.iter().map(|compare| &compare.range);
        let ranges = ranges.filter(|range| !matches!(range, KeyRange::Key(_)));
        let keys: usize = ranges.map(|range| store.index().count_live(range)).sum();

        keys > limits.keys
    }

    /// The oldest revision whose records may have to be read.
    pub(super) fn oldest_main(&self) -> i64 {
        let branches = self.success.iter().chain(&self.failure);

        branches.map(Layout::oldest_main).fold(self.comparisons.main(), i64::min)
    }
}
