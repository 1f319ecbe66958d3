//! Incremental range reads. Other requests are served between the steps, but the response is
//! consistent at one revision.
//!
//! ```text
//!   in the order of keys    walk the index ───────────────────────────────────> read values
//!   in another order        walk the index, sort each run   ──> merge them ──> read values
//! ```
//!
//! A sort by value holds only some of the values in memory. When it holds too many, it merges their
//! runs into a *long run* and drops the values. The last merge reads them again, and holds one
//! value per long run.

use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use norn_knobs::Knob;

use crate::merge::{ChunkedRun, Merge, SortSpec, drop_runs};
use crate::range::{MatchedKey, View};
use crate::{
    Error, KeyIndex, KeyRange, KeyValue, RangeRequest, RangeResult, Revision, SortOrder,
    SortTarget, Store, Values,
};

/// Every this many bytes of a record count as one more record against a step's budget.
const BYTES_PER_RECORD_COST: Knob<usize> = Knob::new(1 << 10, 16..=128);
/// Initial and maximum number of values read at once. The first batch is small because value sizes
/// are still unknown.
const BATCH_INITIAL: Knob<usize> = Knob::new(16, 1..=3);
const BATCH_MAX: Knob<usize> = Knob::new(64, 1..=6);
/// Keys and bytes that are prefetched ahead of a scan. They keep the server's 32 readers busy, and
/// fit into the memory in which it holds their results.
const PREFETCH_KEYS: Knob<usize> = Knob::new(256, 1..=8);
const PREFETCH_BYTES: Knob<usize> = Knob::new(4 << 20, 50..=2_000);
/// A sort makes a long run once it holds this many bytes of values.
const SORTED_VALUE_BYTES: Knob<usize> = Knob::new(4 << 20, 20..=2_000);

/// A range read in progress. Until it is done, no record visible at [`RangeScan::oldest_main`] may
/// be removed: see [`Store::purged`]. A step that fails to read a value can be repeated.
#[derive(Clone, Debug)]
pub struct RangeScan {
    request: RangeRequest,
    main: i64,
    /// The last visible change of `main`, if the scan began in the middle of that transaction.
    last_sub: Option<i64>,
    /// The newest revision when the scan began.
    revision: i64,
    limit: usize,
    phase: ScanPhase,
    /// Number of keys returned so far.
    returned: usize,
    more: bool,
    /// Number of keys in the range, if it was known without walking through all of them.
    counted: Option<usize>,
    /// Whether the walk goes beyond the limit only to count the keys.
    walks_to_count: bool,
    batch: usize,
    /// The position in the response up to which values were prefetched.
    prefetched: usize,
    long_runs: LongRuns,
}

#[derive(Clone, Debug, Default)]
struct LongRuns {
    runs: Vec<ChunkedRun>,
    /// Bytes of the values in the runs that are not merged yet, and of the largest one.
    held_bytes: usize,
    largest_bytes: usize,
    /// Bytes that the last merge may hold: the largest value of each long run.
    merge_bytes: usize,
}

impl LongRuns {
    /// Whether the values that are held should be merged into a long run. The threshold grows with
    /// the number of long runs, so memory grows with the square root of the values' total size.
    fn is_due(&self) -> bool {
        self.held_bytes >= SORTED_VALUE_BYTES.get().max(self.merge_bytes)
    }

    /// Copies the values of a run out of their read buffers, and counts their bytes.
    fn hold_values(&mut self, run: &mut [MatchedKey]) {
        for item in run {
            // A slice would keep the buffer of all values that were read with it.
            item.bytes = Bytes::copy_from_slice(&item.bytes);
            self.held_bytes += item.bytes.len();
            self.largest_bytes = self.largest_bytes.max(item.bytes.len());
        }
    }

    /// Adds the long run into which the held values were merged.
    fn push(&mut self, run: ChunkedRun) {
        self.runs.push(run);
        self.merge_bytes += self.largest_bytes;

        self.held_bytes = 0;
        self.largest_bytes = 0;
    }
}

/// Number of records that the current step may still process. `usize::MAX` is unlimited.
struct Budget(usize);

impl Budget {
    fn is_spent(&self) -> bool {
        self.0 == 0
    }

    /// Deducts `records`, unless the budget is unlimited (`usize::MAX`).
    fn spend(&mut self, records: usize) {
        if self.0 != usize::MAX {
            self.0 = self.0.saturating_sub(records);
        }
    }

    /// Number of keys to take at once: at most `batch`, unless the budget is unlimited.
    fn keys(&self, batch: usize) -> usize {
        if self.0 == usize::MAX { usize::MAX } else { self.0.min(batch) }
    }
}

#[derive(Clone, Debug)]
enum ScanPhase {
    /// The response is in index order.
    InOrder(IndexWalk),
    /// The walk, and the sorted runs that it has produced.
    Sorting(IndexWalk, Vec<Vec<MatchedKey>>),
    /// The merge of the runs that the walk has produced since the last long run.
    Merging(IndexWalk, Merge),
    /// The last merge of a sort by value, which reads the values again.
    MergingLongRuns(IndexWalk, Merge),
    /// The sorted response. It is shared, because measuring the response size runs on a clone of
    /// the scan.
    Sorted {
        runs: Arc<Vec<Vec<MatchedKey>>>,
        /// The run that has the next key.
        run: usize,
        /// The position of the next key in that run.
        at: usize,
        /// Number of keys that the walk has visited.
        visited: usize,
    },
}

/// A walk through the index.
#[derive(Clone, Debug)]
struct IndexWalk {
    /// The rest of the range. `None`: the walk is done.
    remaining: Option<KeyRange>,
    /// Number of visited keys that exist at the revision.
    visited: usize,
    visited_max: usize,
    /// Number of visited keys that match the filters.
    found: usize,
    found_max: usize,
}

impl IndexWalk {
    /// Makes the walk stop once it has found enough keys. Call it when the count is known
    /// otherwise.
    fn end_after_found(&mut self) {
        self.visited_max = self.found_max;
        if self.found_max == 0 {
            self.remaining = None;
        }
    }

    /// Examines up to `keys_max` more keys, and returns those that match.
    fn next(
        &mut self,
        index: &KeyIndex,
        request: &RangeRequest,
        last: Revision,
        keys_max: usize,
    ) -> Vec<MatchedKey> {
        assert!(keys_max > 0, "a walk makes no progress after {} keys", self.visited);

        let mut found = Vec::new();
        let Some(range) = self.remaining.take() else { return found };

        let next = index.visit_bounded(&range, last, keys_max, request.keys_only, |key, meta| {
            self.visited += 1;
            if self.found < self.found_max && request.allows(meta) {
                self.found += 1;
                found.push(MatchedKey { meta, bytes: Bytes::copy_from_slice(key) });
            }

            if self.visited >= self.visited_max {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });

        self.remaining = next.map(|key| range.rest_from(key.into()));
        found
    }
}

impl<F, E> View<'_, F>
where
    F: Fn(&[Revision], &mut Vec<Bytes>) -> Result<(), E>,
{
    /// Reads a whole range in one step, with an unlimited budget.
    pub(crate) fn range(&self, request: &RangeRequest) -> Result<RangeResult, Error<E>> {
        if let KeyRange::Key(key) = &request.range
            && !request.count_only
        {
            return self.read_single_key(key, request);
        }

        let mut scan = RangeScan::new(self, request)?;
        let mut kvs = Vec::new();
        let is_done = scan.read_view(self, usize::MAX, &mut kvs)?;
        assert!(is_done, "a read without a budget stops after {} keys", kvs.len());
        assert_eq!(kvs.len(), scan.returned, "records and keys of a response");

        Ok(RangeResult { kvs, more: scan.more(), count: scan.count(), revision: scan.revision() })
    }

    /// Reads one key directly from the index, which is cheaper than a scan.
    fn read_single_key(
        &self,
        key: &Bytes,
        request: &RangeRequest,
    ) -> Result<RangeResult, Error<E>> {
        let main = self.read_revision(request.revision)?;
        let mut result = RangeResult { revision: self.current, ..RangeResult::default() };
        let Some(meta) = self.index.at(key, main) else {
            return Ok(result);
        };

        // The count ignores filters.
        result.count = 1;
        if request.allows(meta) {
            let found = MatchedKey { meta, bytes: key.clone() };
            self.encode(request, main, &[found], &mut result.kvs)?;
        }
        Ok(result)
    }
}

impl RangeScan {
    /// Checks the request's revision, and plans how many keys to visit and whether to sort them.
    /// Reads no value. In all limits of the scan, `usize::MAX` means unlimited.
    pub(crate) fn new<F, E>(
        view: &View<'_, F>,
        request: &RangeRequest,
    ) -> Result<RangeScan, Error<E>>
    where
        F: Fn(&[Revision], &mut Vec<Bytes>) -> Result<(), E>,
    {
        let main = view.read_revision(request.revision)?;
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let has_bounds = request.has_bounds();
        let is_in_order =
            request.sort_target == SortTarget::Key && request.sort_order != SortOrder::Descend;
        let is_sorted = !is_in_order && request.sort_order != SortOrder::None;

        // All keys must be collected if an explicit order differs from the index's, or if filters
        // apply to a response that is not in index order. As in etcd, a sort target without an
        // order sorts only the keys within the limit.
        let found_max = if request.count_only {
            0
        } else if is_sorted || (has_bounds && !is_in_order) {
            usize::MAX
        } else {
            // One key beyond the limit shows whether there are more.
            limit.map_or(usize::MAX, |limit| limit.saturating_add(1))
        };
        let mut walk = IndexWalk {
            remaining: Some(request.range.clone()),
            visited: 0,
            visited_max: usize::MAX,
            found: 0,
            found_max,
        };

        // A walk that needs only its first keys can stop early, if the count is known without it.
        let ends_early = request.count_only || (limit.is_some() && !is_sorted && !has_bounds);
        let counted = if ends_early { view.count(&request.range, main) } else { None };
        if counted.is_some() {
            walk.end_after_found();
        }

        let phase = if is_in_order || request.count_only {
            ScanPhase::InOrder(walk)
        } else {
            ScanPhase::Sorting(walk, Vec::new())
        };
        Ok(RangeScan {
            request: request.clone(),
            main,
            last_sub: None,
            revision: view.current,
            limit: limit.unwrap_or(usize::MAX),
            phase,
            returned: 0,
            more: false,
            counted,
            walks_to_count: ends_early && counted.is_none(),
            batch: BATCH_INITIAL.get(),
            prefetched: 0,
            long_runs: LongRuns::default(),
        })
    }

    /// Estimates the memory that values take in a sort of `keys` values of `value_bytes` each.
    pub fn sorted_value_bytes(keys: usize, value_bytes: usize) -> usize {
        SORTED_VALUE_BYTES.get().max((2 * keys).isqrt() * value_bytes)
    }

    /// The revision that is read.
    pub fn main(&self) -> i64 {
        self.main
    }

    /// The oldest revision whose records the scan reads. In the middle of a transaction, that is
    /// the previous one: later operations may replace what the scan must return.
    pub fn oldest_main(&self) -> i64 {
        if self.last_sub.is_some() { self.main - 1 } else { self.main }
    }

    /// Hides the changes that follow `last` in its transaction.
    pub(crate) fn hide_changes_after(&mut self, last: Revision) {
        self.last_sub = (self.main == last.main).then_some(last.sub);
    }

    fn last_visible(&self) -> Revision {
        match self.last_sub {
            Some(sub) => Revision::new(self.main, sub),
            None => Revision::last_of(self.main),
        }
    }

    /// An estimate, from the live keys, of how many keys the scan has yet to visit.
    pub fn keys_to_visit(&self, store: &Store) -> usize {
        let (ScanPhase::InOrder(walk) | ScanPhase::Sorting(walk, _)) = &self.phase else {
            return 0;
        };

        match &walk.remaining {
            None => 0,
            Some(KeyRange::Key(_)) => 1,
            Some(range) => store.index().count_live(range).min(walk.visited_max),
        }
    }

    /// The request that is read.
    pub fn request(&self) -> &RangeRequest {
        &self.request
    }

    /// Whether the scan has yet to collect its keys in memory, in order to sort them.
    pub fn needs_sorting(&self) -> bool {
        matches!(self.phase, ScanPhase::Sorting(..))
    }

    /// The newest revision when the scan began, also when an older one is read.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Whether more keys matched than the limit allowed. This and [`RangeScan::count`] are valid
    /// once the scan has been read or measured to its end.
    pub fn more(&self) -> bool {
        self.more
    }

    /// Number of keys in the range, regardless of limit and filters.
    pub fn count(&self) -> i64 {
        let visited = match &self.phase {
            ScanPhase::InOrder(walk)
            | ScanPhase::Sorting(walk, _)
            | ScanPhase::Merging(walk, _)
            | ScanPhase::MergingLongRuns(walk, _) => walk.visited,
            ScanPhase::Sorted { visited, .. } => *visited,
        };
        self.counted.unwrap_or(visited) as i64
    }

    /// Advances the sorting by about `records_max` keys. Returns `true` when it is complete.
    pub fn prepare<V: Values>(
        &mut self,
        store: &Store,
        values: &V,
        records_max: usize,
    ) -> Result<bool, Error<V::Error>> {
        store.check_not_purged(self.oldest_main())?;
        self.derive_count(store);

        let fetch = |revisions: &[Revision], out: &mut Vec<Bytes>| values.read_all(revisions, out);
        self.prepare_view(&store.view(fetch), &mut Budget(records_max))?;
        Ok(self.is_prepared())
    }

    /// Takes the count from the previous page of the same list, if the walk has not begun.
    fn derive_count(&mut self, store: &Store) {
        let ScanPhase::InOrder(walk) = &mut self.phase else { return };
        let has_begun = walk.remaining.as_ref() != Some(&self.request.range);
        // The cached counts are those of complete revisions, so a scan within a transaction cannot
        // use them.
        if !self.walks_to_count || self.last_sub.is_some() || has_begun {
            return;
        }

        self.counted = store.page_counts().derive(store.index(), &self.request.range, self.main);
        if self.counted.is_some() {
            self.walks_to_count = false;
            walk.end_after_found();
        }
    }

    /// Keeps the result of a walk that has counted the whole range, for the next page.
    fn remember_count(&mut self, store: &Store) {
        let has_counted = std::mem::take(&mut self.walks_to_count);
        if has_counted && self.last_sub.is_none() {
            store.page_counts().insert(&self.request.range, self.main, self.count() as usize);
        }
    }

    /// Starts reading the values that the next steps need, so that the disk reads them in parallel.
    /// Call it after a step that would have blocked. No value is requested twice.
    pub fn prefetch<V: Values>(&mut self, store: &Store, values: &V) {
        let (position, upcoming) = self.upcoming_values(store.index());
        let mut window_bytes = 0;

        for (number, revision) in (position..).zip(upcoming) {
            // Errors are ignored here. The step that needs the value reports them.
            window_bytes += values.record_bytes(revision).unwrap_or(0);
            if window_bytes > PREFETCH_BYTES.get() {
                return;
            }

            if number >= self.prefetched {
                self.prefetched = number + 1;
                let _ = values.try_read(revision);
            }
        }
    }

    /// Returns the number of values that have been read, and the revisions whose values are next.
    /// Nothing is prefetched during a merge.
    fn upcoming_values(&self, index: &KeyIndex) -> (usize, Vec<Revision>) {
        let keys_max = PREFETCH_KEYS.get();
        let room = keys_max.min(self.limit - self.returned);
        let walk_ahead = |walk: &IndexWalk| {
            walk.clone().next(index, &self.request, self.last_visible(), keys_max)
        };
        let revision = |key: &MatchedKey| key.meta.modified;

        match &self.phase {
            ScanPhase::InOrder(walk) => {
                (self.returned, walk_ahead(walk).iter().take(room).map(revision).collect())
            }
            ScanPhase::Sorting(walk, _) => {
                (walk.found, walk_ahead(walk).iter().map(revision).collect())
            }
            ScanPhase::Sorted { runs, run, at, visited } => {
                // A sort by value has read all values once before, so the position continues after
                // `visited`.
                let keys = runs.iter().skip(*run).flatten().skip(*at);
                (visited + self.returned, keys.take(room).map(revision).collect())
            }
            ScanPhase::Merging(..) | ScanPhase::MergingLongRuns(..) => (0, Vec::new()),
        }
    }

    /// Reports the encoded lengths of about `records_max` more records to the callback. Returns
    /// `true` when there are no more. Call it on a clone of a prepared scan.
    pub fn measure<V: Values>(
        &mut self,
        store: &Store,
        values: &V,
        records_max: usize,
        report_len: &mut dyn FnMut(usize),
    ) -> Result<bool, Error<V::Error>> {
        store.check_not_purged(self.oldest_main())?;

        let fetch = |revisions: &[Revision], out: &mut Vec<Bytes>| values.read_all(revisions, out);
        let view = store.view(fetch);

        let main = self.main;
        let mut budget = Budget(records_max);
        while !self.is_done() && !budget.is_spent() {
            let keys_max = budget.keys(BATCH_MAX.get());
            self.next(store.index(), keys_max, |request, found| {
                if request.keys_only {
                    // These records are not stored, so they must be encoded to learn their length.
                    let mut records = Vec::new();
                    view.encode(request, main, found, &mut records)?;
                    for record in &records {
                        report_len(record.len());
                    }
                    return Ok(());
                }

                values.prefetch_lengths(&mut found.iter().map(|item| item.meta.modified));
                for item in found {
                    report_len(values.record_bytes(item.meta.modified).map_err(Error::Values)?);
                }
                Ok(())
            })?;
            budget.spend(keys_max);
        }

        if self.is_done() {
            self.remember_count(store);
        }
        Ok(self.is_done())
    }

    /// Appends about `records_max` more encoded `KeyValue`s. Returns `true` when there are no more.
    pub fn read<V: Values>(
        &mut self,
        store: &Store,
        values: &V,
        records_max: usize,
        out: &mut Vec<Bytes>,
    ) -> Result<bool, Error<V::Error>> {
        store.check_not_purged(self.oldest_main())?;
        let fetch = |revisions: &[Revision], out: &mut Vec<Bytes>| values.read_all(revisions, out);
        self.read_view(&store.view(fetch), records_max, out)
    }

    /// Whether a key of the response is among the next `keys_max` of the index. If not, the scan
    /// moves past those, and may be done then. It must be in key order, and have no filters.
    pub fn advance_to_next_key(&mut self, store: &Store, keys_max: usize) -> bool {
        let ScanPhase::InOrder(walk) = &self.phase else { unreachable!("the scan is sorted") };

        let mut ahead = IndexWalk { visited_max: walk.visited + 1, ..walk.clone() };
        let found = ahead.next(store.index(), &self.request, self.last_visible(), keys_max);
        if self.returned < self.limit && !found.is_empty() {
            return true;
        }

        let Ok(()) = self.next(store.index(), keys_max, |_, skipped| {
            assert!(skipped.is_empty(), "{} keys of a response are skipped", skipped.len());
            Ok::<(), Infallible>(())
        });
        false
    }

    /// Sorts as far as necessary, and then appends encoded `KeyValue`s to `out`, within a budget of
    /// about `records_max` records. Returns whether the response is complete.
    pub(crate) fn read_view<F, E>(
        &mut self,
        view: &View<'_, F>,
        records_max: usize,
        out: &mut Vec<Bytes>,
    ) -> Result<bool, Error<E>>
    where
        F: Fn(&[Revision], &mut Vec<Bytes>) -> Result<(), E>,
    {
        let main = self.main;
        let mut budget = Budget(records_max);
        self.prepare_view(view, &mut budget)?;

        while self.is_prepared() && !self.is_done() && !budget.is_spent() {
            let keys_max = budget.keys(self.batch);
            let before = out.len();
            let result = self.next(view.index, keys_max, |request, found| {
                view.encode(request, main, found, out)
            });
            if let Err(error) = result {
                // The step can be repeated, so it must not leave a part of its batch behind.
                out.truncate(before);
                return Err(error);
            }

            let size_cost: usize =
                out[before..].iter().map(|record| record.len() / BYTES_PER_RECORD_COST.get()).sum();
            self.adapt_batch_size(keys_max, size_cost);
            budget.spend(keys_max.saturating_add(size_cost));
        }

        Ok(self.is_done())
    }

    /// Halves the batch size if the last batch of `keys` had large values, and doubles it
    /// otherwise. `size_cost` is what those values have cost because of their size.
    fn adapt_batch_size(&mut self, keys: usize, size_cost: usize) {
        let has_large_values = size_cost > keys;
        self.batch = if has_large_values {
            self.batch.div_ceil(2)
        } else {
            BATCH_MAX.get().min(self.batch * 2)
        };
    }

    /// Frees about `runs_max` sorted runs. Returns `true` when the rest is cheap to drop. Dropping
    /// millions of keys at once would take as long as a hundred puts.
    pub fn free_incrementally(&mut self, runs_max: usize) -> bool {
        // A long run is large, so freeing one is a whole step.
        if self.long_runs.runs.pop().is_some() {
            return false;
        }

        match &mut self.phase {
            ScanPhase::InOrder(_) => true,
            ScanPhase::Sorting(_, runs) => drop_runs(runs, runs_max),
            ScanPhase::Merging(_, merge) | ScanPhase::MergingLongRuns(_, merge) => {
                merge.free_incrementally(runs_max)
            }
            // If another copy of the scan shares the runs, that copy frees them.
            ScanPhase::Sorted { runs, .. } => {
                Arc::get_mut(runs).is_none_or(|runs| drop_runs(runs, runs_max))
            }
        }
    }

    /// Whether no sorting remains, so that keys can be returned.
    fn is_prepared(&self) -> bool {
        matches!(self.phase, ScanPhase::InOrder(_) | ScanPhase::Sorted { .. })
    }

    /// Whether all keys of the response have been returned, and the count is final.
    pub fn is_done(&self) -> bool {
        match &self.phase {
            ScanPhase::InOrder(walk) => walk.remaining.is_none(),
            ScanPhase::Sorted { runs, run, .. } => {
                *run >= runs.len() || self.returned >= self.limit
            }
            _ => false,
        }
    }

    /// Passes the next keys of the response to `take`, and moves past them unless `take` fails. The
    /// scan must be prepared.
    fn next<E>(
        &mut self,
        index: &KeyIndex,
        keys_max: usize,
        take: impl FnOnce(&RangeRequest, &[MatchedKey]) -> Result<(), E>,
    ) -> Result<(), E> {
        let room = self.limit - self.returned;
        let last = self.last_visible();

        match &mut self.phase {
            ScanPhase::InOrder(walk) => {
                // Advance a copy, so that the step can be repeated if `take` fails.
                let mut advanced = walk.clone();
                let walked = advanced.next(index, &self.request, last, keys_max);
                let found = &walked[..room.min(walked.len())];
                take(&self.request, found)?;

                *walk = advanced;
                self.more |= walked.len() > room;
                self.returned += found.len();
            }
            ScanPhase::Sorted { runs, run, at, .. } => {
                // Free each run once it is consumed: freeing all at once would stall.
                if *at == 0
                    && let Some(consumed) = run.checked_sub(1)
                    && let Some(runs) = Arc::get_mut(runs)
                {
                    runs[consumed] = Vec::new();
                }

                let found = &runs[*run][*at..];
                let found = &found[..found.len().min(keys_max).min(room)];
                assert!(
                    !found.is_empty(),
                    "a sorted response makes no progress at key {at} of run {run}"
                );
                take(&self.request, found)?;

                self.returned += found.len();
                *at += found.len();
                if *at >= runs[*run].len() {
                    *run += 1;
                    *at = 0;
                }
            }
            _ => unreachable!("the scan is prepared"),
        }

        assert!(
            self.returned <= self.limit,
            "{} keys for a limit of {}",
            self.returned,
            self.limit
        );
        Ok(())
    }

    /// Walks, sorts and merges until the response is in its order, or the budget is spent.
    fn prepare_view<F, E>(
        &mut self,
        view: &View<'_, F>,
        budget: &mut Budget,
    ) -> Result<(), Error<E>>
    where
        F: Fn(&[Revision], &mut Vec<Bytes>) -> Result<(), E>,
    {
        let order = SortSpec::from_request(&self.request);
        let last = self.last_visible();

        while !self.is_prepared() && !budget.is_spent() {
            match &mut self.phase {
                ScanPhase::Sorting(walk, runs) => {
                    // If values are read, they take most of the time, so `batch` limits the number
                    // of keys.
                    let is_by_value = order.target == SortTarget::Value;
                    let keys_max = budget.keys(if is_by_value { self.batch } else { usize::MAX });

                    // Collect the next run. Advance a copy of the walk, so that the step can be
                    // repeated if a read fails.
                    let mut advanced = walk.clone();
                    let mut run = advanced.next(view.index, &self.request, last, keys_max);
                    let size_cost = if is_by_value {
                        read_values(view, &mut run)? / BYTES_PER_RECORD_COST.get()
                    } else {
                        0
                    };
                    *walk = advanced;

                    // The walk's last run may be short. The rest of the budget then goes to the
                    // next phase.
                    budget.spend(if walk.remaining.is_some() { keys_max } else { run.len() });
                    budget.spend(size_cost);

                    // No run can contribute more keys than the limit.
                    order.sort(&mut run);
                    run.truncate(self.limit);
                    run.shrink_to_fit();
                    if is_by_value {
                        self.long_runs.hold_values(&mut run);
                    }
                    runs.push(run);
                    self.more = walk.found > self.limit;

                    if walk.remaining.is_none() || self.long_runs.is_due() {
                        let walk = walk.clone();
                        let mut runs = std::mem::take(runs);
                        self.phase = if order.target == SortTarget::Key {
                            // Only a descending order by key needs sorting. Each run is reversed
                            // already, so reversing their order completes the sort.
                            runs.reverse();
                            sorted_phase(runs, walk.visited)
                        } else if runs.len() == 1 && !is_by_value {
                            sorted_phase(runs, walk.visited)
                        } else {
                            let runs = runs.into_iter().map(|run| vec![run]).collect();
                            ScanPhase::Merging(walk, Merge::new(order, runs, self.limit))
                        };
                    }

                    self.adapt_batch_size(keys_max, size_cost);
                }
                ScanPhase::Merging(walk, merge) => {
                    let keys_max = budget.keys(BATCH_MAX.get());
                    budget.spend(keys_max);
                    // These runs already hold their sort keys, so there is nothing to load.
                    let Ok(merged) = merge.step(order, keys_max, |_| Ok::<_, Infallible>(0));
                    let Some(merged) = merged else { continue };

                    // Continue the walk, or finish with a merge of the long runs if there are any.
                    let walk = walk.clone();
                    let long_runs = &mut self.long_runs;
                    self.phase = if walk.remaining.is_some() {
                        long_runs.push(merged);
                        ScanPhase::Sorting(walk, Vec::new())
                    } else if long_runs.runs.is_empty() {
                        sorted_phase(merged, walk.visited)
                    } else {
                        long_runs.push(merged);
                        let runs = std::mem::take(&mut long_runs.runs);
                        ScanPhase::MergingLongRuns(walk, Merge::new(order, runs, self.limit))
                    };
                }
                ScanPhase::MergingLongRuns(walk, merge) => {
                    let keys_max = budget.keys(BATCH_MAX.get());
                    budget.spend(keys_max);

                    let load = |item: &mut MatchedKey| {
                        let bytes = read_values(view, std::slice::from_mut(item))?;
                        Ok::<_, Error<E>>(bytes / BYTES_PER_RECORD_COST.get())
                    };
                    if let Some(merged) = merge.step(order, keys_max, load)? {
                        self.phase = sorted_phase(merged, walk.visited);
                    }
                }
                ScanPhase::InOrder(_) | ScanPhase::Sorted { .. } => {}
            }
        }
        Ok(())
    }
}

/// The phase that returns the keys of `runs`, which must be in the order of the response.
fn sorted_phase(mut runs: Vec<Vec<MatchedKey>>, visited: usize) -> ScanPhase {
    runs.retain(|run| !run.is_empty());
    ScanPhase::Sorted { runs: Arc::new(runs), run: 0, at: 0, visited }
}

/// Loads each key's value for sorting. Returns the total length of the records.
fn read_values<F, E>(view: &View<'_, F>, run: &mut [MatchedKey]) -> Result<usize, Error<E>>
where
    F: Fn(&[Revision], &mut Vec<Bytes>) -> Result<(), E>,
{
    let mut records = Vec::new();
    view.fetch(run, &mut records)?;

    for (item, record) in run.iter_mut().zip(&records) {
        item.bytes = KeyValue::decode(record).map_err(Error::Corrupt)?.value;
    }

    Ok(records.iter().map(Bytes::len).sum())
}
