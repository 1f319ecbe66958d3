//! The comparisons of a transaction. Those of many keys can be evaluated in steps.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_knobs::Knob;
use serde::{Deserialize, Serialize};

use crate::history::KeyMeta;
use crate::{Error, KeyRange, KeyValue, RangeRequest, RangeScan, Revision, Store, Values};

/// Number of records that are in memory at once while comparisons are evaluated without a pause.
const RECORDS_PER_PASS: Knob<usize> = Knob::new(256, 1..=4);

/// The operator of a comparison, with the stored value on the left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareOp {
    /// `==`
    Equal,
    /// `>`
    Greater,
    /// `<`
    Less,
    /// `!=`
    NotEqual,
    /// An operator that the API does not define. The comparison holds, as in etcd.
    Unknown,
}

/// The field that a comparison tests, with the operand.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareTarget {
    /// The key's version.
    Version(i64),
    /// The create revision.
    Create(i64),
    /// The mod revision.
    Mod(i64),
    /// The value. Never holds for a missing key.
    Value(Bytes),
    /// The lease ID.
    Lease(i64),
    /// A target that the API does not define. It compares as equal.
    Unknown,
}

/// A condition that must hold for every key in a range.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Compare {
    /// The keys to test.
    pub range: KeyRange,
    /// The operator.
    pub op: CompareOp,
    /// The field and the operand.
    pub target: CompareTarget,
}

impl Compare {
    /// Whether the comparison needs stored records. The index has all other fields.
    fn needs_records(&self) -> bool {
        matches!(self.target, CompareTarget::Value(_) | CompareTarget::Lease(_))
    }

    /// An empty range compares like a key whose fields are all zero, but it has no value.
    fn holds_without_key(&self) -> bool {
        !matches!(self.target, CompareTarget::Value(_)) && self.holds_for(&KeyValue::default())
    }

    fn holds_for_meta(&self, meta: KeyMeta) -> bool {
        self.holds_for(&KeyValue {
            create_revision: meta.created,
            mod_revision: meta.modified.main,
            version: meta.version,
            ..KeyValue::default()
        })
    }

    fn holds_for_record<E>(&self, record: &Bytes) -> Result<bool, Error<E>> {
        let stored = KeyValue::decode(record).map_err(Error::Corrupt)?;

        Ok(self.holds_for(&stored))
    }

    fn holds_for(&self, stored: &KeyValue) -> bool {
        let order = match &self.target {
            CompareTarget::Version(operand) => stored.version.cmp(operand),
            CompareTarget::Create(operand) => stored.create_revision.cmp(operand),
            CompareTarget::Mod(operand) => stored.mod_revision.cmp(operand),
            CompareTarget::Value(operand) => stored.value.cmp(operand),
            CompareTarget::Lease(operand) => stored.lease.cmp(operand),
            CompareTarget::Unknown => Ordering::Equal,
        };

        match self.op {
            CompareOp::Equal => order.is_eq(),
            CompareOp::Greater => order.is_gt(),
            CompareOp::Less => order.is_lt(),
            CompareOp::NotEqual => order.is_ne(),
            CompareOp::Unknown => true,
        }
    }

    /// Whether the comparison holds for every live key in its range.
    fn holds<V: Values>(&self, store: &Store, values: &V) -> Result<bool, Error<V::Error>> {
        // A single key, as in most transactions, needs no scan.
        if let KeyRange::Key(key) = &self.range {
            return match store.index().live(key) {
                None => Ok(self.holds_without_key()),
                Some(meta) if self.needs_records() => {
                    self.holds_for_record(&values.read(meta.modified).map_err(Error::Values)?)
                }
                Some(meta) => Ok(self.holds_for_meta(meta)),
            };
        }

        let mut scan = CompareScan::new(store, std::slice::from_ref(self));
        loop {
            if let Some(holds) = scan.step(store, values, RECORDS_PER_PASS.get())? {
                return Ok(holds);
            }
        }
    }
}

pub(crate) fn all_compares_hold<V: Values>(
    store: &Store,
    values: &V,
    compares: &[Compare],
) -> Result<bool, Error<V::Error>> {
    for compare in compares {
        if !compare.holds(store, values)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Comparisons that are evaluated in steps, in the state in which the scan began. Until it is done,
/// no record visible at [`CompareScan::main`] may be removed. A step that fails to read a value can
/// be repeated.
#[derive(Debug)]
pub struct CompareScan {
    main: i64,
    /// The comparisons that are not known to hold. The first is in progress.
    pending: VecDeque<(Compare, Keys)>,
    /// Whether the first comparison has met a key.
    has_key: bool,
}

/// The keys that a comparison has yet to examine.
#[derive(Debug)]
enum Keys {
    InIndex(KeyRange),
    WithRecords(Box<RangeScan>),
}

impl CompareScan {
    /// Starts a scan at the current revision. Reads no value.
    pub fn new(store: &Store, compares: &[Compare]) -> CompareScan {
        let pending = compares.iter().map(|compare| {
            let range = compare.range.clone();
            let keys = if compare.needs_records() {
                let scan = store.range_scan::<Infallible>(&RangeRequest::for_range(range));
                Keys::WithRecords(Box::new(scan.expect("the current revision can be read")))
            } else {
                Keys::InIndex(range)
            };
            (compare.clone(), keys)
        });

        CompareScan { main: store.current(), pending: pending.collect(), has_key: false }
    }

    /// The revision that is compared.
    pub fn main(&self) -> i64 {
        self.main
    }

    /// Examines about `keys_max` more keys. Returns whether all comparisons hold, once that is
    /// known.
    pub fn step<V: Values>(
        &mut self,
        store: &Store,
        values: &V,
        keys_max: usize,
    ) -> Result<Option<bool>, Error<V::Error>> {
        store.check_not_purged(self.main)?;
        let Some((compare, keys)) = self.pending.front_mut() else { return Ok(Some(true)) };

        let mut holds = true;
        let is_done = match keys {
            Keys::InIndex(range) => {
                let last = Revision::last_of(self.main);
                let next = store.index().visit_bounded(range, last, keys_max, false, |_, meta| {
                    self.has_key = true;
                    holds = compare.holds_for_meta(meta);
                    if holds { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                });
                next.map(|key| *range = range.rest_from(key.into())).is_none()
            }
            Keys::WithRecords(scan) => {
                // The scan moves past the records that it has read, even if it then fails.
                let mut records = Vec::new();
                let is_done = scan.read(store, values, keys_max, &mut records);

                self.has_key |= !records.is_empty();
                for record in &records {
                    holds = holds && compare.holds_for_record(record)?;
                }
                !holds || is_done?
            }
        };

        if !holds || (is_done && !self.has_key && !compare.holds_without_key()) {
            return Ok(Some(false));
        }
        if is_done {
            self.pending.pop_front();
            self.has_key = false;
        }
        Ok(self.pending.is_empty().then_some(true))
    }

    /// Starts reading the values that the next steps need. Call it after a step that would have
    /// blocked.
    pub fn prefetch<V: Values>(&mut self, store: &Store, values: &V) {
        if let Some((_, Keys::WithRecords(scan))) = self.pending.front_mut() {
            scan.prefetch(store, values);
        }
    }
}
