//! A large response, whose key-value pairs the host reads between turns. Until then it holds only
//! positions in the index.
//!
//! ```text
//!   short? ──> read at once
//!     └─ no ─> for each scan: sort, measure ──> the length ──> for each scan: read, read ──> done
//! ```
//!
//! Large comparisons of a read-only transaction come first, and choose the scans.

use std::mem::{Discriminant, discriminant};
use std::sync::Arc;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{RangeScan, SortOrder, SortTarget};

use super::UndecidedTxn;
use super::layout::{Item, Layout, Pairs};
use crate::Error;
use crate::backend::{LimitedError, LimitedValues, ReadLimits, ReadView, Unread};
use crate::encoding::wire::{Writer, field_bytes};

/// Records read per step: 0.05 ms, during which all other requests wait.
pub(super) const RECORDS_PER_STEP: Knob<usize> = Knob::new(200, 2..=10);
/// Number of keys that can be visited in the time it takes to read one record.
const KEYS_PER_RECORD: usize = 4;
/// Maximum length of a gRPC message.
const REPLY_BYTES_MAX: u64 = i32::MAX as u64;
/// Bytes of values that one step reads. A larger value is a step of its own.
const STEP_BYTES_MAX: Knob<usize> = Knob::new(256 << 10, 30..=1_000);
/// Memory that sorting takes per key, including the copy that a merge makes.
const SORTED_KEY_BYTES: usize = 128;

/// A large response, which is read in steps. All of it shows the state in which its request ran.
#[derive(Debug)]
pub struct LargeRange {
    /// While this is set, `layout` is empty.
    undecided: Option<Box<UndecidedTxn>>,
    layout: Layout,
    /// Index of the current item. The response is complete after the last one.
    position: usize,
    stage: ReadStage,
    records_per_step: usize,
    /// Bytes that remain to be returned, once the length is known.
    bytes_left: u64,
    /// Whether several ranges are sorted. Each is then sorted once to be measured, and again to be
    /// read, so that only one sorted range is in memory at a time.
    sorts_twice: bool,
    is_write: bool,
    would_block: bool,
    _compaction_guard: Arc<()>,
}

#[derive(Debug)]
enum ReadStage {
    Preparing,
    /// The length is measured, with a copy of the scan.
    Measuring(Box<RangeScan>),
    Reading,
}

/// The result of one step of a [`LargeRange`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeStep {
    /// No output yet; more steps are needed.
    Pending,
    /// Length of the whole response. Returned once, before any bytes.
    Length(u64),
    /// The next bytes of the encoded response.
    Bytes(Bytes),
    Done,
}

impl LargeRange {
    /// Creates a response of which nothing is read yet. While `guard` lives, compaction keeps the
    /// revisions that are still to be read.
    pub(super) fn new(
        layout: Layout,
        records_per_step: usize,
        is_write: bool,
        guard: Arc<()>,
    ) -> LargeRange {
        assert!(records_per_step > 0, "a step must read at least one record");
        LargeRange {
            undecided: None,
            sorts_twice: layout.sorts_several_ranges(),
            layout,
            position: 0,
            stage: ReadStage::Preparing,
            records_per_step,
            bytes_left: 0,
            is_write,
            would_block: false,
            _compaction_guard: guard,
        }
    }

    /// Makes an empty response that of a transaction, once its comparisons are evaluated.
    pub(super) fn deciding(self, txn: UndecidedTxn) -> LargeRange {
        assert!(self.layout.0.is_empty(), "a response has two layouts");

        LargeRange { undecided: Some(Box::new(txn)), ..self }
    }

    /// Whether the last attempt to read missed the page cache. The next one should wait until the
    /// disk has prefetched something.
    pub fn would_block(&self) -> bool {
        self.would_block
    }

    /// The oldest revision that the response reads. A compaction at a later revision waits for it.
    pub fn oldest_revision(&self) -> i64 {
        self.undecided.as_ref().map_or_else(|| self.layout.oldest_main(), |txn| txn.oldest_main())
    }

    /// The response without its key-value pairs and without the counts of its ranges.
    pub fn outline(&self) -> Bytes {
        let mut writer = Writer::default();
        self.layout.encode(&mut writer, &mut |_, _| {});
        writer.finish()
    }

    /// Tries to read the whole response before its first step. `None` if that exceeds `limits` or
    /// misses the page cache, and `would_block` then says which.
    pub(crate) fn read_at_once(
        &mut self,
        view: &ReadView<'_>,
        limits: ReadLimits,
    ) -> Result<Option<Bytes>, Error> {
        let is_unread = self.position == 0 && matches!(self.stage, ReadStage::Preparing);
        assert!(is_unread, "a response is read at once after its first step");
        if self.undecided.is_some() {
            return Ok(None);
        }

        let read =
            self.layout.read_at_once(view, limits).map_err(|error| self.client_error(error))?;
        self.would_block = read == Err(Unread::WouldBlock);
        Ok(read.ok())
    }

    /// An estimate of the memory that sorting will take until the response is complete.
    pub(crate) fn estimate_sort_bytes(&self, view: &ReadView<'_>) -> usize {
        let branches = self.undecided.iter().flat_map(|txn| txn.success.iter().chain(&txn.failure));
        let pairs = branches.chain([&self.layout]).flat_map(Layout::pairs);

        let sorted = pairs.filter(|pairs| pairs.scan.needs_sorting());
        let bytes = sorted.map(|Pairs { scan, .. }| {
            let keys = scan.keys_to_visit(view.store);
            let request = scan.request();
            if request.sort_target == SortTarget::Value {
                let value_bytes = view.values.mean_record_bytes();
                return keys * SORTED_KEY_BYTES + RangeScan::sorted_value_bytes(keys, value_bytes);
            }

            // Each step sorts its keys, and keeps no more than the limit.
            let steps = keys.div_ceil(self.records_per_step * KEYS_PER_RECORD);
            let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
            keys.min(steps.saturating_mul(limit.unwrap_or(keys))) * SORTED_KEY_BYTES
        });

        bytes.max().unwrap_or(0)
    }

    /// Runs one bounded step. An error ends the response.
    pub(crate) fn step(&mut self, view: &ReadView<'_>) -> Result<RangeStep, Error> {
        self.would_block = false;
        let step = match self.stage {
            _ if self.undecided.is_some() => self.compare(view).map(|()| RangeStep::Pending),
            ReadStage::Reading => self.read(view),
            _ => self.measure_some(view),
        };
        step.map_err(|error| self.client_error(error))
    }

    /// Turns `Compacted` into `Timeout` for a write. The write has taken effect, so its client must
    /// not get an error that says otherwise.
    fn client_error(&self, error: Error) -> Error {
        if self.is_write && error == Error::Compacted { Error::Timeout } else { error }
    }

    /// Evaluates a part of the comparisons. Their outcome chooses the layout.
    fn compare(&mut self, view: &ReadView<'_>) -> Result<(), Error> {
        let Some(txn) = &mut self.undecided else { return Ok(()) };
        let comparisons = &mut txn.comparisons;

        let keys = self.records_per_step * KEYS_PER_RECORD;
        let step =
            within_step(view, keys, |values, keys| comparisons.step(view.store, values, keys))?;
        self.would_block = step.is_none();
        if self.would_block {
            comparisons.prefetch(view.store, view.values);
        }

        if let Some(Some(succeeded)) = step
            && let Some(txn) = self.undecided.take()
        {
            self.layout = if succeeded { txn.success } else { txn.failure }?;
            self.sorts_twice = self.layout.sorts_several_ranges();
        }
        Ok(())
    }

    /// Measures short scans together, because each step costs its host a switch of threads.
    fn measure_some(&mut self, view: &ReadView<'_>) -> Result<RangeStep, Error> {
        let mut keys_left = self.records_per_step * KEYS_PER_RECORD;

        loop {
            let cost = self.layout.0[self.position..].iter().find_map(|item| match item {
                Item::Pairs(pairs) => Some(cost_in_keys(pairs, view)),
                _ => None,
            });

            let progress_before = self.progress();
            let step = self.measure(view)?;
            keys_left = keys_left.saturating_sub(cost.unwrap_or(usize::MAX));

            let is_spent = keys_left == 0 || self.progress() == progress_before;
            if is_spent || !matches!(step, RangeStep::Pending) {
                return Ok(step);
            }
        }
    }

    /// This changes whenever a scan completes a stage.
    fn progress(&self) -> (usize, Discriminant<ReadStage>) {
        (self.position, discriminant(&self.stage))
    }

    /// Sorts or measures a part of the current scan. After the last scan, returns the length.
    fn measure(&mut self, view: &ReadView<'_>) -> Result<RangeStep, Error> {
        let keys = self.records_per_step * KEYS_PER_RECORD;

        while self.layout.0.get(self.position).is_some_and(|item| !matches!(item, Item::Pairs(_))) {
            self.position += 1;
        }
        let Some(Item::Pairs(pairs)) = self.layout.0.get_mut(self.position) else {
            let length = self.layout.measure();
            self.stage = ReadStage::Reading;
            if length > REPLY_BYTES_MAX {
                return Err(Error::ReplyTooLong(length));
            }

            self.position = 0;
            self.bytes_left = length;
            return Ok(RangeStep::Length(length));
        };

        // A copy of the scan measures the pairs, so that the scan itself can read them later.
        let is_done = within_step(view, keys, |values, keys| match &mut self.stage {
            ReadStage::Measuring(scan) => {
                let mut add_record = |record: usize| pairs.bytes += field_bytes(record as u64);
                match scan.prepare(view.store, values, keys) {
                    Ok(true) => scan.measure(view.store, values, keys, &mut add_record),
                    unprepared => unprepared,
                }
            }
            // Only the copy is sorted now, so that one sorted range is in memory at a time.
            _ if self.sorts_twice => Ok(true),
            _ => pairs.scan.prepare(view.store, values, keys),
        })?;

        self.would_block = is_done.is_none();
        if self.would_block {
            let scan = match &mut self.stage {
                ReadStage::Measuring(scan) => scan,
                _ => &mut pairs.scan,
            };
            scan.prefetch(view.store, view.values);
        }

        if is_done == Some(true) {
            self.stage = match &self.stage {
                ReadStage::Measuring(scan) => {
                    let mut suffix = Writer::default();
                    pairs.kind.write_suffix(&mut suffix, scan);
                    pairs.bytes += suffix.len() as u64;
                    self.position += 1;
                    ReadStage::Preparing
                }
                _ => ReadStage::Measuring(Box::new(pairs.scan.clone())),
            };
        }
        Ok(RangeStep::Pending)
    }

    /// Encodes some items: short scans together, or some pairs of a long one.
    fn read(&mut self, view: &ReadView<'_>) -> Result<RangeStep, Error> {
        let mut writer = Writer::default();
        let mut keys_left = self.records_per_step;

        while let Some(item) = self.layout.0.get_mut(self.position) {
            match item {
                Item::Encoded(encoded) => writer.raw(encoded),
                Item::Open { field, bytes } => writer.begin_message(*field, *bytes),
                Item::Close => {}
                Item::Pairs(pairs) => {
                    let cost = cost_in_keys(pairs, view);
                    let mut kvs = Vec::new();
                    let read = read_step(&mut pairs.scan, view, keys_left, &mut kvs)?;
                    writer
                        .reserve(kvs.iter().map(|kv| field_bytes(kv.len() as u64) as usize).sum());
                    for kv in &kvs {
                        writer.message(pairs.kind.field(), kv);
                    }

                    self.would_block = read.is_none();
                    if read == Some(true) {
                        pairs.kind.write_suffix(&mut writer, &pairs.scan);
                        while !pairs.scan.free_incrementally(self.records_per_step) {}
                        self.position += 1;
                    }

                    keys_left = keys_left.saturating_sub(cost.max(kvs.len()));
                    let is_spent = keys_left == 0 || writer.len() >= STEP_BYTES_MAX.get() / 4;
                    if read != Some(true) || is_spent {
                        break;
                    }
                    continue;
                }
            }
            self.position += 1;
        }

        let bytes = writer.len() as u64;
        let left = self.bytes_left;
        assert!(bytes <= left, "{bytes} bytes are read, and {left} more were announced");
        self.bytes_left -= bytes;

        let is_complete = self.position == self.layout.0.len();
        assert!(!is_complete || bytes == left, "the response ends {} bytes early", self.bytes_left);

        Ok(match (writer.is_empty(), is_complete) {
            (false, _) => RangeStep::Bytes(writer.finish()),
            (true, false) => RangeStep::Pending,
            (true, true) => RangeStep::Done,
        })
    }

    /// Frees a bounded amount of the memory of an abandoned response. Returns `true` once the rest
    /// can be dropped cheaply.
    pub fn free_incrementally(&mut self) -> bool {
        // The copy of the scan may share the sorted keys, so it is dropped first.
        self.stage = ReadStage::Preparing;
        self.layout.0.iter_mut().all(|item| match item {
            Item::Pairs(pairs) => pairs.scan.free_incrementally(self.records_per_step),
            _ => true,
        })
    }
}

/// What a scan takes of a step that it shares with others. That is known only for the current
/// revision, in the order of the keys.
fn cost_in_keys(pairs: &Pairs, view: &ReadView<'_>) -> usize {
    let request = pairs.scan.request();
    let is_current = request.revision <= 0 || request.revision == view.store.current();

    let is_in_order =
        request.sort_target == SortTarget::Key && request.sort_order != SortOrder::Descend;

    if is_current && is_in_order { pairs.keys_to_visit(view.store) + 1 } else { usize::MAX }
}

/// Appends up to `records` more pairs of a scan, within [`STEP_BYTES_MAX`]. Returns whether the
/// scan is done, or `None` if it stopped at a value that is not in the page cache.
pub(super) fn read_step(
    scan: &mut RangeScan,
    view: &ReadView<'_>,
    records: usize,
    kvs: &mut Vec<Bytes>,
) -> Result<Option<bool>, Error> {
    let before = kvs.len();
    let is_done = within_step(view, records, |values, records| {
        // An attempt that was too large may have read some pairs, which are enough for this step.
        if kvs.len() > before {
            return Ok(false);
        }
        scan.read(view.store, values, records, kvs)
    })?;

    if is_done.is_none() {
        scan.prefetch(view.store, view.values);
    }
    Ok(is_done)
}

/// Repeats `step` with fewer records until their values fit into [`STEP_BYTES_MAX`]. `None` if it
/// stopped at a value that is not in the page cache.
fn within_step<T>(
    view: &ReadView<'_>,
    mut records: usize,
    mut step: impl FnMut(&LimitedValues<'_>, usize) -> Result<T, norn_mvcc::Error<LimitedError>>,
) -> Result<Option<T>, Error> {
    debug_assert!(records > 0, "a step without a record would never end its scan");

    loop {
        // A single record has no byte limit, or a large value could never be read.
        let bytes = if records > 1 { STEP_BYTES_MAX.get() } else { usize::MAX };
        let values = LimitedValues::new(view.values, bytes);
        match Unread::split(step(&values, records))? {
            Ok(result) => return Ok(Some(result)),
            Err(Unread::WouldBlock) => return Ok(None),
            Err(Unread::TooLarge) => records = records.div_ceil(4),
        }
    }
}
