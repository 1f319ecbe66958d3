//! An incremental k-way merge of sorted runs. Every step is short, so even memory is freed run by
//! run.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::iter::{Flatten, Peekable};
use std::mem::take;

use bytes::Bytes;

use crate::range::MatchedKey;
use crate::{RangeRequest, SortOrder, SortTarget};

/// Keys per piece of a merged run.
const PIECE_KEYS: usize = 64;

/// Drops the last `by` runs. Returns true when none is left.
pub(crate) fn drop_runs<T>(runs: &mut Vec<T>, by: usize) -> bool {
    runs.truncate(runs.len().saturating_sub(by));
    runs.is_empty()
}

/// A sorted run, in pieces that are freed as they are consumed.
pub(crate) type Pieces = Vec<Vec<MatchedKey>>;

/// The sort order of a response. Ties keep index order, even when descending.
#[derive(Clone, Copy)]
pub(crate) struct SortSpec {
    pub(crate) target: SortTarget,
    is_descending: bool,
}

/// A key's sort key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Number(i64),
    Value(Bytes),
    ValueDescending(Reverse<Bytes>),
}

impl SortSpec {
    pub(crate) fn from_request(request: &RangeRequest) -> SortSpec {
        let is_descending = request.sort_order == SortOrder::Descend;
        SortSpec { target: request.sort_target, is_descending }
    }

    fn numeric_key(self, item: &MatchedKey) -> i64 {
        let number = match self.target {
            SortTarget::Version => item.at.version,
            SortTarget::Create => item.at.created,
            SortTarget::Mod => item.at.modified.main,
            SortTarget::Key | SortTarget::Value => 0,
        };
        // `!` reverses the order, also for the smallest number.
        if self.is_descending { !number } else { number }
    }

    /// Moves the value out of the item: nothing needs it after the merge.
    fn take_sort_key(self, item: &mut MatchedKey) -> SortKey {
        match (self.target, self.is_descending) {
            (SortTarget::Value, false) => SortKey::Value(take(&mut item.bytes)),
            (SortTarget::Value, true) => SortKey::ValueDescending(Reverse(take(&mut item.bytes))),
            _ => SortKey::Number(self.numeric_key(item)),
        }
    }

    pub(crate) fn sort(self, run: &mut [MatchedKey]) {
        match (self.target, self.is_descending) {
            (SortTarget::Key, true) => run.reverse(),
            (SortTarget::Key, false) => {}
            (SortTarget::Value, false) => run.sort_by(|a, b| a.bytes.cmp(&b.bytes)),
            (SortTarget::Value, true) => run.sort_by(|a, b| b.bytes.cmp(&a.bytes)),
            _ => run.sort_by_key(|item| self.numeric_key(item)),
        }
    }
}

/// A merge in progress, with a heap of each run's first key.
#[derive(Clone, Debug)]
pub(crate) struct Merge {
    runs: Vec<Peekable<Flatten<std::vec::IntoIter<Vec<MatchedKey>>>>>,
    /// Runs whose first key is not in `heads` yet.
    unlisted: Vec<usize>,
    /// First key of each run.
    heads: BinaryHeap<Reverse<Head>>,
    merged: Vec<Vec<MatchedKey>>,
    /// Number of keys that the limit still allows.
    remaining: usize,
}

#[derive(Clone, Debug)]
struct Head {
    rank: SortKey,
    run: usize,
    item: MatchedKey,
}

impl PartialEq for Head {
    fn eq(&self, other: &Head) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Head {}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Head) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Head {
    fn cmp(&self, other: &Head) -> Ordering {
        self.rank.cmp(&other.rank).then(self.run.cmp(&other.run))
    }
}

impl Merge {
    pub(crate) fn new(order: SortSpec, runs: Vec<Pieces>, limit: usize) -> Merge {
        assert_ne!(order.target, SortTarget::Key, "keys have no rank to be merged by");
        Merge {
            unlisted: (0..runs.len()).collect(),
            runs: runs.into_iter().map(|run| run.into_iter().flatten().peekable()).collect(),
            heads: BinaryHeap::new(),
            merged: Vec::new(),
            remaining: limit,
        }
    }

    /// Merges until about `work_max` is done. Returns all merged keys once there are enough. `load`
    /// completes a key before it is compared, and returns the work that this took. If it fails, the
    /// step can be repeated.
    pub(crate) fn step<E>(
        &mut self,
        order: SortSpec,
        work_max: usize,
        mut load: impl FnMut(&mut MatchedKey) -> Result<usize, E>,
    ) -> Result<Option<Pieces>, E> {
        let mut work = 0;
        while work < work_max && self.remaining > 0 {
            if let Some(&run) = self.unlisted.last() {
                work += 1 + self.runs[run].peek_mut().map_or(Ok(0), &mut load)?;
                self.unlisted.pop();
                match self.runs[run].next() {
                    Some(mut item) => {
                        let rank = order.take_sort_key(&mut item);
                        self.heads.push(Reverse(Head { rank, run, item }));
                    }
                    // The run is empty: free its memory.
                    None => self.runs[run] = Vec::new().into_iter().flatten().peekable(),
                }
            } else if let Some(Reverse(first)) = self.heads.pop() {
                self.unlisted.push(first.run);
                self.remaining -= 1;
                match self.merged.last_mut() {
                    Some(piece) if piece.len() < PIECE_KEYS => piece.push(first.item),
                    _ => self.merged.push(vec![first.item]),
                }
            } else {
                self.remaining = 0;
            }
        }
        let is_done = self.remaining == 0 && drop_runs(&mut self.runs, work_max);
        Ok(is_done.then(|| take(&mut self.merged)))
    }

    /// Frees up to `runs_max` runs of a merge that is no longer needed. Returns `true` when nothing
    /// is left.
    pub(crate) fn free_incrementally(&mut self, runs_max: usize) -> bool {
        drop_runs(&mut self.runs, runs_max) && drop_runs(&mut self.merged, runs_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KeyMeta, KeyRange, Revision};

    fn found(main: i64) -> MatchedKey {
        let modified = Revision { main, sub: 0 };
        MatchedKey { at: KeyMeta { created: main, modified, version: 1 }, bytes: Bytes::new() }
    }

    #[test]
    fn limited_merge_frees_runs_incrementally() {
        let order = SortSpec::from_request(&RangeRequest {
            sort_order: SortOrder::Descend,
            sort_target: SortTarget::Mod,
            ..RangeRequest::for_range(KeyRange::Key(Bytes::new()))
        });
        let runs = (0..100).map(|run| vec![(0..5).rev().map(|i| found(100 * i + run)).collect()]);
        let mut merge = Merge::new(order, runs.collect(), 3);
        let mut steps = 1;
        let merged = loop {
            let left = merge.runs.len();
            let merged = merge.step(order, 10, |_| Ok::<_, ()>(0)).unwrap();
            assert!(left - merge.runs.len() <= 10);
            if let Some(merged) = merged {
                break merged;
            }
            steps += 1;
        };
        assert_eq!(steps, 20, "ten to list the runs, and ten to free them");
        let mains: Vec<i64> = merged.iter().flatten().map(|item| item.at.modified.main).collect();
        assert_eq!(mains, [499, 498, 497]);
    }
}
