//! An incremental k-way merge of sorted runs. Every step is short, so even memory is freed run by
//! run.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::iter::{Flatten, Peekable};
use std::mem::take;

use bytes::Bytes;

use crate::range::MatchedKey;
use crate::{RangeRequest, SortOrder, SortTarget};

/// Keys per chunk of a merged run.
const CHUNK_KEYS: usize = 64;

/// Drops the last `count` runs. Returns true when none is left.
pub(crate) fn drop_runs<T>(runs: &mut Vec<T>, count: usize) -> bool {
    runs.truncate(runs.len().saturating_sub(count));
    runs.is_empty()
}

/// A sorted run, in chunks that are freed as they are consumed.
pub(crate) type ChunkedRun = Vec<Vec<MatchedKey>>;

/// The sort order of a response. Ties keep index order, even when descending.
#[derive(Clone, Copy)]
pub(crate) struct SortSpec {
    pub(crate) target: SortTarget,
    is_descending: bool,
}

/// What keys are compared by in a merge. Smaller sort keys come first in the response.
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

    /// A number that ascends in the order of the response. Sorts by key or value do not use it.
    fn numeric_key(self, item: &MatchedKey) -> i64 {
        let number = match self.target {
            SortTarget::Version => item.meta.version,
            SortTarget::Create => item.meta.created,
            SortTarget::Mod => item.meta.modified.main,
            SortTarget::Key | SortTarget::Value => 0,
        };
        // Bitwise negation reverses the order. Unlike `-`, it cannot overflow.
        if self.is_descending { !number } else { number }
    }

    /// The sort key of `item`. A sort by value moves the value out of the item, so that the merged
    /// run does not hold it.
    fn take_sort_key(self, item: &mut MatchedKey) -> SortKey {
        match (self.target, self.is_descending) {
            (SortTarget::Value, false) => SortKey::Value(take(&mut item.bytes)),
            (SortTarget::Value, true) => SortKey::ValueDescending(Reverse(take(&mut item.bytes))),
            _ => SortKey::Number(self.numeric_key(item)),
        }
    }

    /// Sorts a run, which must be in index order, into the order of the response.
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
    needs_head: Vec<usize>,
    /// First key of each run.
    heads: BinaryHeap<Reverse<Head>>,
    merged: Vec<Vec<MatchedKey>>,
    /// Number of keys that the limit still allows.
    remaining: usize,
}

/// The first key of a run. Of equal keys, that of the earlier run comes first.
#[derive(Clone, Debug)]
struct Head {
    sort_key: SortKey,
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
        self.sort_key.cmp(&other.sort_key).then(self.run.cmp(&other.run))
    }
}

impl Merge {
    /// Begins a merge of sorted runs that yields at most `limit` keys.
    pub(crate) fn new(order: SortSpec, runs: Vec<ChunkedRun>, limit: usize) -> Merge {
        assert_ne!(order.target, SortTarget::Key, "keys have no rank to be merged by");
        Merge {
            needs_head: (0..runs.len()).collect(),
            runs: runs.into_iter().map(|run| run.into_iter().flatten().peekable()).collect(),
            heads: BinaryHeap::new(),
            merged: Vec::new(),
            remaining: limit,
        }
    }

    /// Does about `work_max` units of work. Returns the merged run once it is complete. `load`
    /// fills in a key's value before the key is compared, and returns the work that this took. If
    /// `load` fails, the step can be repeated.
    pub(crate) fn step<E>(
        &mut self,
        order: SortSpec,
        work_max: usize,
        mut load: impl FnMut(&mut MatchedKey) -> Result<usize, E>,
    ) -> Result<Option<ChunkedRun>, E> {
        let mut work = 0;
        while work < work_max && self.remaining > 0 {
            if let Some(&run) = self.needs_head.last() {
                // Load before anything changes, so that a failure loses no key.
                if let Some(item) = self.runs[run].peek_mut() {
                    work += load(item)?;
                }
                work += 1;
                self.needs_head.pop();

                match self.runs[run].next() {
                    Some(mut item) => {
                        let sort_key = order.take_sort_key(&mut item);
                        self.heads.push(Reverse(Head { sort_key, run, item }));
                    }
                    // The run is empty: free its memory.
                    None => self.runs[run] = Vec::new().into_iter().flatten().peekable(),
                }
            } else if let Some(Reverse(first)) = self.heads.pop() {
                // Every run has its head in the heap, so this key is the smallest of all.
                self.needs_head.push(first.run);
                self.remaining -= 1;
                match self.merged.last_mut() {
                    Some(chunk) if chunk.len() < CHUNK_KEYS => chunk.push(first.item),
                    _ => self.merged.push(vec![first.item]),
                }
            } else {
                // All runs are empty.
                self.remaining = 0;
            }
        }

        if self.remaining > 0 {
            return Ok(None);
        }

        // A limit may leave many keys in the runs. Free those in steps too.
        let are_runs_freed = drop_runs(&mut self.runs, work_max);
        if are_runs_freed { Ok(Some(take(&mut self.merged))) } else { Ok(None) }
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
        MatchedKey { meta: KeyMeta { created: main, modified, version: 1 }, bytes: Bytes::new() }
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
        let mains: Vec<i64> = merged.iter().flatten().map(|item| item.meta.modified.main).collect();
        assert_eq!(mains, [499, 498, 497]);
    }
}
