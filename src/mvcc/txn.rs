//! Transactions: comparisons, then one of two lists of operations, in one revision.
//!
//! [`check_txn`] does the validation that needs only the request. [`TxnRequest::apply`] and
//! [`TxnRequest::read`] evaluate it against the store. All comparisons, including nested ones, see
//! the state before the transaction; each operation sees the effects of earlier ones.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use norn_knobs::sometimes;
use serde::{Deserialize, Serialize};

use crate::compare::{Compare, all_compares_hold};
use crate::range_set::RangeSet;
use crate::{
    Change, Error, KeyRange, KeyValue, RangeRequest, RangeResult, RangeScan, Store, Values,
    WriteTxn,
};

/// A put, as etcd's `PutRequest`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PutRequest {
    /// The key, which must not be empty.
    pub key: Bytes,
    /// The new value.
    pub value: Bytes,
    /// The lease to attach. 0: none.
    pub lease: i64,
    /// Return the previous key-value pair.
    pub prev_kv: bool,
    /// Keep the stored value; the key must exist.
    pub ignore_value: bool,
    /// Keep the stored lease; the key must exist.
    pub ignore_lease: bool,
}

/// A delete, as etcd's `DeleteRangeRequest`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeleteRequest {
    /// The keys to delete.
    pub range: KeyRange,
    /// Return the deleted key-value pairs.
    pub prev_kv: bool,
}

/// An operation of a transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Op {
    /// A read.
    Range(RangeRequest),
    /// A put.
    Put(PutRequest),
    /// A delete.
    Delete(DeleteRequest),
    /// A nested transaction.
    Txn(TxnRequest),
    /// An invalid operation: empty, or with an unknown sort order. [`check_txn`] reports this error
    /// when it reaches it.
    Bad(CheckError),
}

/// A transaction, as etcd's `TxnRequest`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TxnRequest {
    /// The conditions, all of which must hold.
    pub compare: Vec<Compare>,
    /// The operations to run if they do.
    pub success: Vec<Op>,
    /// The operations to run otherwise.
    pub failure: Vec<Op>,
}

/// The result of a put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutResult {
    /// The revision of the put.
    pub revision: i64,
    /// The previous encoded `KeyValue`, if requested.
    pub prev_kv: Option<Bytes>,
}

/// The result of a delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteResult {
    /// The store's revision after the delete.
    pub revision: i64,
    /// Number of keys deleted.
    pub deleted: i64,
    /// The deleted, encoded `KeyValue`s, if requested.
    pub prev_kvs: Vec<Bytes>,
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResult {
    /// The result of a read.
    Range(RangeResult),
    /// The result of a put.
    Put(PutResult),
    /// The result of a delete.
    Delete(DeleteResult),
    /// The result of a nested transaction.
    Txn(TxnResult),
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResult {
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// The transaction's own revision if it changed something, else the current one.
    pub revision: i64,
    /// The result of each operation of the branch that ran.
    pub responses: Vec<OpResult>,
}

/// Chooses when a write reads the key-value pairs for its response: the results of its ranges, and
/// the previous values of its puts and deletes.
#[derive(Debug)]
#[non_exhaustive]
pub enum ResponseReads {
    /// They are read at once.
    Immediate,
    /// Only previous values are read at once, and ranges are empty.
    PreviousOnly,
    /// They are left out, because no client waits for the response.
    Skipped,
    /// They are left out, and scans read them later: see [`ResponseReads::into_scans`].
    Deferred(DeferredReads),
}

/// The scans of [`ResponseReads::Deferred`].
#[derive(Debug, Default)]
pub struct DeferredReads {
    /// Number of ranges, puts and deletes so far.
    ops: usize,
    scans: Vec<(usize, RangeScan)>,
}

impl ResponseReads {
    /// The deferred scans, in order. Each has the position of its operation among the ranges, puts
    /// and deletes that ran.
    pub fn into_scans(self) -> Vec<(usize, RangeScan)> {
        match self {
            ResponseReads::Deferred(reads) => reads.scans,
            _ => Vec::new(),
        }
    }

    /// Counts an operation if reads are deferred, and starts a scan for `request` if the operation
    /// returns key-value pairs.
    fn defer<E>(
        &mut self,
        txn: &WriteTxn<'_>,
        request: Option<&RangeRequest>,
    ) -> Result<(), Error<E>> {
        let ResponseReads::Deferred(reads) = self else { return Ok(()) };

        if let Some(request) = request {
            let scan = txn.range_scan(request)?;
            reads.scans.push((reads.ops, scan));
        }
        reads.ops += 1;
        Ok(())
    }

    /// Arranges for the previous values of a put or a delete to be read. Call it before the write.
    /// `previous` has the keys whose previous values the client wants, if any.
    ///
    /// Returns true if the caller must read those values now. If reads are deferred, this instead
    /// counts the operation and starts a scan that reads them later.
    fn before_write<E>(
        &mut self,
        txn: &WriteTxn<'_>,
        previous: Option<KeyRange>,
    ) -> Result<bool, Error<E>> {
        let request = previous.map(RangeRequest::for_range);
        self.defer(txn, request.as_ref())?;

        let is_immediate = matches!(self, ResponseReads::Immediate | ResponseReads::PreviousOnly);
        Ok(is_immediate && request.is_some())
    }
}

/// Why [`check_txn`] rejects a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckError {
    /// A key is empty.
    EmptyKey,
    /// An operation without content.
    KeyNotFound,
    /// The transaction exceeds the operation limit.
    TooManyOps,
    /// A key is put twice, or both put and deleted.
    DuplicateKey,
    /// A put has both `ignore_value` and a value.
    ValueProvided,
    /// A put has both `ignore_lease` and a lease.
    LeaseProvided,
    /// A range has an unknown sort order or target.
    InvalidSortOption,
}

/// Why a request cannot be applied to the current state. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyError<V> {
    /// `ignore_value` or `ignore_lease` of a key that does not exist.
    KeyNotFound,
    /// A put names a lease that does not exist.
    LeaseNotFound,
    /// A read failed.
    Read(Error<V>),
}

impl<V: fmt::Display> fmt::Display for ApplyError<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ApplyError::KeyNotFound => f.write_str("key not found"),
            ApplyError::LeaseNotFound => f.write_str("requested lease not found"),
            ApplyError::Read(error) => write!(f, "{error}"),
        }
    }
}

impl<V: fmt::Debug + fmt::Display> std::error::Error for ApplyError<V> {}

impl<V> From<Error<V>> for ApplyError<V> {
    fn from(error: Error<V>) -> ApplyError<V> {
        ApplyError::Read(error)
    }
}

impl PutRequest {
    /// Validates the put without looking at the store.
    pub fn check(&self) -> Result<(), CheckError> {
        if self.key.is_empty() {
            return Err(CheckError::EmptyKey);
        }
        if self.ignore_value && !self.value.is_empty() {
            return Err(CheckError::ValueProvided);
        }
        if self.ignore_lease && self.lease != 0 {
            return Err(CheckError::LeaseProvided);
        }
        Ok(())
    }

    /// Checks that the lease exists, and that the key exists if the put keeps its value or lease.
    pub fn check_state<V>(
        &self,
        store: &Store,
        lease_exists: &dyn Fn(i64) -> bool,
    ) -> Result<(), ApplyError<V>> {
        if self.lease != 0 && !lease_exists(self.lease) {
            sometimes!("a put names a lease that does not exist");
            return Err(ApplyError::LeaseNotFound);
        }
        if (self.ignore_value || self.ignore_lease) && store.index().live(&self.key).is_none() {
            sometimes!("a put keeps the value or lease of a missing key");
            return Err(ApplyError::KeyNotFound);
        }
        Ok(())
    }

    /// Runs the put, which must have passed [`PutRequest::check_state`].
    pub fn apply<V: Values>(
        &self,
        txn: &mut WriteTxn<'_>,
        values: &V,
    ) -> Result<PutResult, Error<V::Error>> {
        self.apply_with(txn, values, &mut ResponseReads::Immediate)
    }

    /// Like [`PutRequest::apply`], but `reads` decides when the previous value is read.
    pub fn apply_with<V: Values>(
        &self,
        txn: &mut WriteTxn<'_>,
        values: &V,
        reads: &mut ResponseReads,
    ) -> Result<PutResult, Error<V::Error>> {
        let previous = self.prev_kv.then(|| KeyRange::Key(self.key.clone()));
        let returns_previous = reads.before_write(txn, previous)?;
        let keeps_previous = self.ignore_value || self.ignore_lease;

        let prev_kv = if returns_previous || keeps_previous {
            txn.live(values, &self.key).map_err(Error::Values)?
        } else {
            None
        };

        let mut value = self.value.clone();
        let mut lease = self.lease;
        if keeps_previous && let Some(prev) = &prev_kv {
            let prev = KeyValue::decode(prev).map_err(Error::Corrupt)?;
            if self.ignore_value {
                value = prev.value;
            }
            if self.ignore_lease {
                lease = prev.lease;
            }
        }
        txn.put(self.key.clone(), value, lease);

        let prev_kv = if returns_previous { prev_kv } else { None };
        Ok(PutResult { revision: txn.revision(), prev_kv })
    }
}

impl DeleteRequest {
    /// Deletes the keys within `txn`.
    pub fn apply<V: Values>(
        &self,
        txn: &mut WriteTxn<'_>,
        values: &V,
    ) -> Result<DeleteResult, Error<V::Error>> {
        self.apply_with(txn, values, &mut ResponseReads::Immediate)
    }

    /// Like [`DeleteRequest::apply`], but `reads` decides when the previous values are read.
    pub fn apply_with<V: Values>(
        &self,
        txn: &mut WriteTxn<'_>,
        values: &V,
        reads: &mut ResponseReads,
    ) -> Result<DeleteResult, Error<V::Error>> {
        let previous = self.prev_kv.then(|| self.range.clone());
        let returns_previous = reads.before_write(txn, previous)?;

        let mut prev_kvs = Vec::new();
        if returns_previous {
            prev_kvs = txn.range(values, &RangeRequest::for_range(self.range.clone()))?.kvs;
        }

        let deleted = txn.delete_range(&self.range) as i64;
        Ok(DeleteResult { revision: txn.revision(), deleted, prev_kvs })
    }
}

impl TxnRequest {
    /// Whether both branches have only range operations, and no nested transaction. Such a request
    /// is served without the log.
    pub fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| matches!(op, Op::Range(_)))
    }

    /// Whether the transaction or a nested one has a put.
    pub fn has_put(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|op| match op {
            Op::Put(_) => true,
            Op::Txn(txn) => txn.has_put(),
            _ => false,
        })
    }

    /// Runs a transaction that changes nothing.
    pub fn read<V: Values>(
        &self,
        store: &Store,
        values: &V,
    ) -> Result<TxnResult, ApplyError<V::Error>> {
        let succeeded = self.comparisons_hold(store, values)?;

        let mut responses = Vec::new();
        for range in self.branch_ranges(store, succeeded)? {
            responses.push(OpResult::Range(store.range(values, range)?));
        }

        Ok(TxnResult { succeeded, revision: store.current(), responses })
    }

    /// Whether all comparisons hold now. [`CompareScan`](crate::CompareScan) evaluates them in
    /// steps.
    pub fn comparisons_hold<V: Values>(
        &self,
        store: &Store,
        values: &V,
    ) -> Result<bool, ApplyError<V::Error>> {
        Ok(all_compares_hold(store, values, &self.compare)?)
    }

    /// The ranges that a read-only transaction reads after this outcome of its comparisons. Their
    /// revisions have been checked.
    pub fn branch_ranges<E>(
        &self,
        store: &Store,
        succeeded: bool,
    ) -> Result<Vec<&RangeRequest>, ApplyError<E>> {
        assert!(self.is_read_only(), "a transaction with writes goes through the log");

        let path = BranchPath { succeeded, nested: Vec::new() };
        // A read-only transaction has no puts, so the lease check is never called.
        self.check_state(&path, store, &|_| true)?;

        let ranges = self.ops(&path).iter().filter_map(|op| match op {
            Op::Range(range) => Some(range),
            _ => None,
        });
        Ok(ranges.collect())
    }

    /// The puts that the transaction would run if it were applied now.
    pub fn choose_puts<V: Values>(
        &self,
        store: &Store,
        values: &V,
    ) -> Result<Vec<&PutRequest>, ApplyError<V::Error>> {
        let succeeded = all_compares_hold(store, values, &self.compare)?;
        let mut puts = Vec::new();

        for op in if succeeded { &self.success } else { &self.failure } {
            match op {
                Op::Put(put) => puts.push(put),
                Op::Txn(nested) => puts.extend(nested.choose_puts(store, values)?),
                Op::Range(_) | Op::Delete(_) | Op::Bad(_) => {}
            }
        }

        Ok(puts)
    }

    /// Applies the transaction. Without `with_ranges`, range operations return empty results: a
    /// member with no waiting client need not read.
    pub fn apply<V: Values>(
        &self,
        store: &mut Store,
        values: &V,
        lease_exists: &dyn Fn(i64) -> bool,
        with_ranges: bool,
    ) -> Result<(TxnResult, Vec<Change>), ApplyError<V::Error>> {
        let mut reads =
            if with_ranges { ResponseReads::Immediate } else { ResponseReads::PreviousOnly };
        self.apply_with(store, values, lease_exists, &mut reads)
    }

    /// Applies the transaction. `reads` decides when the key-value pairs of its response are read.
    pub fn apply_with<V: Values>(
        &self,
        store: &mut Store,
        values: &V,
        lease_exists: &dyn Fn(i64) -> bool,
        reads: &mut ResponseReads,
    ) -> Result<(TxnResult, Vec<Change>), ApplyError<V::Error>> {
        // Choose the branches and check all their operations first: changes cannot be rolled back.
        let path = BranchPath::choose(self, store, values)?;
        self.check_state(&path, store, lease_exists)?;

        let mut txn = store.write();
        let responses = self.run(&path, &mut txn, values, reads)?;

        let revision = txn.revision();
        let result = TxnResult { succeeded: path.succeeded, revision, responses };
        Ok((result, txn.finish()))
    }

    fn ops(&self, path: &BranchPath) -> &[Op] {
        if path.succeeded { &self.success } else { &self.failure }
    }

    /// Checks the revisions and the puts of the branches on `path`.
    fn check_state<E>(
        &self,
        path: &BranchPath,
        store: &Store,
        lease_exists: &dyn Fn(i64) -> bool,
    ) -> Result<(), ApplyError<E>> {
        let mut nested = path.nested.iter();
        for op in self.ops(path) {
            match op {
                Op::Range(range) if range.revision > store.current() => {
                    sometimes!("a txn with a put reads a future revision", self.has_put());
                    return Err(Error::Future.into());
                }
                Op::Range(range) if range.revision != 0 && range.revision < store.compacted() => {
                    sometimes!("a txn with a put reads a compacted revision", self.has_put());
                    return Err(Error::Compacted.into());
                }
                Op::Put(put) => put.check_state(store, lease_exists)?,
                Op::Txn(txn) => {
                    let path = nested.next().expect("a path for each nested txn");
                    txn.check_state(path, store, lease_exists)?;
                }
                Op::Range(_) | Op::Delete(_) | Op::Bad(_) => {}
            }
        }
        Ok(())
    }

    /// Runs the operations of the branches on `path` in `txn`, and returns their results. Ranges
    /// have empty results unless `reads` is `Immediate`.
    fn run<V: Values>(
        &self,
        path: &BranchPath,
        txn: &mut WriteTxn<'_>,
        values: &V,
        reads: &mut ResponseReads,
    ) -> Result<Vec<OpResult>, Error<V::Error>> {
        let mut nested = path.nested.iter();
        let mut results = Vec::with_capacity(self.ops(path).len());

        for op in self.ops(path) {
            let result = match op {
                Op::Range(range) if !matches!(reads, ResponseReads::Immediate) => {
                    reads.defer(txn, Some(range))?;
                    let revision = txn.revision();
                    OpResult::Range(RangeResult { revision, ..RangeResult::default() })
                }
                Op::Range(range) => OpResult::Range(txn.range(values, range)?),
                Op::Put(put) => OpResult::Put(put.apply_with(txn, values, reads)?),
                Op::Delete(delete) => OpResult::Delete(delete.apply_with(txn, values, reads)?),
                Op::Txn(inner) => {
                    let path = nested.next().expect("a path for each nested txn");
                    let responses = inner.run(path, txn, values, reads)?;
                    // etcd leaves the revision of a nested response at 0.
                    OpResult::Txn(TxnResult { succeeded: path.succeeded, revision: 0, responses })
                }
                Op::Bad(_) => continue,
            };
            results.push(result);
        }

        assert_eq!(nested.len(), 0, "nested transactions were decided, and did not run");
        Ok(results)
    }
}

/// The branch that a transaction takes, and those of the transactions that are nested in that
/// branch, in order.
struct BranchPath {
    succeeded: bool,
    nested: Vec<BranchPath>,
}

impl BranchPath {
    /// Evaluates the comparisons of `txn`, and recursively those in the chosen branch.
    fn choose<V: Values>(
        txn: &TxnRequest,
        store: &Store,
        values: &V,
    ) -> Result<BranchPath, ApplyError<V::Error>> {
        let succeeded = all_compares_hold(store, values, &txn.compare)?;

        let mut nested = Vec::new();
        for op in if succeeded { &txn.success } else { &txn.failure } {
            if let Op::Txn(inner) = op {
                nested.push(BranchPath::choose(inner, store, values)?);
            }
        }

        Ok(BranchPath { succeeded, nested })
    }
}

/// Checks the request without the state: sizes, empty keys, contradictory puts and overlapping
/// changes. `ops_max` is the budget for the widest list of each level; nested transactions get what
/// is left.
pub fn check_txn(txn: &TxnRequest, ops_max: usize) -> Result<(), CheckError> {
    check_ops(txn, ops_max)?;
    check_overlap(&txn.success)?;
    check_overlap(&txn.failure)?;
    Ok(())
}

/// Checks the number of operations and each operation by itself. Nested transactions may use what
/// the longest list of this level leaves of `ops_max`.
fn check_ops(txn: &TxnRequest, ops_max: usize) -> Result<(), CheckError> {
    let widest = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    if widest > ops_max {
        return Err(CheckError::TooManyOps);
    }
    if txn.compare.iter().any(|compare| compare.range.start().is_empty()) {
        return Err(CheckError::EmptyKey);
    }

    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Range(range) if range.range.start().is_empty() => return Err(CheckError::EmptyKey),
            Op::Delete(delete) if delete.range.start().is_empty() => {
                return Err(CheckError::EmptyKey);
            }
            Op::Range(_) | Op::Delete(_) => {}
            Op::Put(put) => put.check()?,
            Op::Txn(inner) => check_ops(inner, ops_max - widest)?,
            Op::Bad(reason) => return Err(*reason),
        }
    }

    Ok(())
}

/// Keys put and ranges deleted by a list of operations, nested ones included.
#[derive(Default)]
struct WriteSet {
    puts: BTreeSet<Bytes>,
    deletes: RangeSet,
}

/// Checks that no key is put twice, or both put and deleted. Returns what the operations write.
///
/// The order of the three passes decides which overlaps are found. For example, a nested put is
/// not compared with the deletes of a later nested transaction.
fn check_overlap(ops: &[Op]) -> Result<WriteSet, CheckError> {
    let mut all = WriteSet::default();
    for op in ops {
        let Op::Delete(delete) = op else { continue };

        match &delete.range {
            KeyRange::Key(key) => all.deletes.insert_key(key),
            KeyRange::Between(start, end) => all.deletes.insert(start.clone(), end.clone()),
            // etcd's interval for "this key and all after it" is inverted and intersects nothing.
            KeyRange::From(_) => {}
        }
    }

    for op in ops {
        let Op::Txn(inner) = op else { continue };
        let success = check_overlap(&inner.success)?;
        let failure = check_overlap(&inner.failure)?;

        // Both branches may put the same key, because only one of them runs.
        let either: BTreeSet<Bytes> = success.puts.union(&failure.puts).cloned().collect();
        for key in either {
            if all.deletes.contains(&key) || !all.puts.insert(key) {
                return Err(CheckError::DuplicateKey);
            }
        }
        all.deletes.extend(success.deletes);
        all.deletes.extend(failure.deletes);
    }

    for op in ops {
        let Op::Put(put) = op else { continue };
        if all.deletes.contains(&put.key) || !all.puts.insert(put.key.clone()) {
            return Err(CheckError::DuplicateKey);
        }
    }

    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str) -> Op {
        Op::Put(PutRequest { key: Bytes::from_static(key.as_bytes()), ..PutRequest::default() })
    }

    fn delete(key: &'static str, end: &'static str) -> Op {
        let range =
            KeyRange::new(Bytes::from_static(key.as_bytes()), Bytes::from_static(end.as_bytes()));
        Op::Delete(DeleteRequest { range, prev_kv: false })
    }

    fn txn(success: Vec<Op>, failure: Vec<Op>) -> Op {
        Op::Txn(TxnRequest { compare: Vec::new(), success, failure })
    }

    #[test]
    fn overlapping_writes_are_rejected() {
        let cases: [(&str, Vec<Op>, bool); 11] = [
            ("two puts", vec![put("a"), put("b")], true),
            ("same put twice", vec![put("a"), put("a")], false),
            ("put then delete", vec![put("a"), delete("a", "")], false),
            ("delete then put", vec![delete("a", "c"), put("b")], false),
            ("delete beside put", vec![delete("a", "b"), put("b")], true),
            ("deletes overlap", vec![delete("a", "c"), delete("b", "d")], true),
            ("from-key delete escapes", vec![delete("a", "\0"), put("b")], true),
            ("exclusive branches", vec![txn(vec![put("a")], vec![put("a")])], true),
            ("nested and outer put", vec![txn(vec![put("a")], vec![]), put("a")], false),
            (
                "delete in an earlier sibling",
                vec![txn(vec![delete("a", "")], vec![]), txn(vec![put("a")], vec![])],
                false,
            ),
            (
                "delete in a later sibling",
                vec![txn(vec![put("a")], vec![]), txn(vec![delete("a", "")], vec![])],
                true,
            ),
        ];

        for (what, success, is_valid) in cases {
            let request = TxnRequest { success, ..TxnRequest::default() };
            let want = if is_valid { Ok(()) } else { Err(CheckError::DuplicateKey) };
            assert_eq!(check_txn(&request, 128), want, "{what}");
        }
    }

    /// Comparing each put with each delete would take ten billion steps here.
    #[test]
    fn large_transaction_is_checked_without_comparing_all_pairs() {
        let key = |number: u32| Bytes::from(number.to_be_bytes().to_vec());
        let pair = |number: u32| {
            let range = KeyRange::Key(key(2 * number + 1));
            let put = PutRequest { key: key(2 * number), ..PutRequest::default() };
            [Op::Put(put), Op::Delete(DeleteRequest { range, prev_kv: false })]
        };
        let success = (0..100_000).flat_map(pair).collect();

        assert_eq!(check_txn(&TxnRequest { success, ..TxnRequest::default() }, 200_000), Ok(()));
    }

    #[test]
    fn nesting_uses_up_the_budget() {
        let inner = txn(vec![put("a"), put("b")], vec![]);
        let request = TxnRequest { success: vec![inner, put("c")], ..TxnRequest::default() };

        assert_eq!(check_txn(&request, 4), Ok(()));
        assert_eq!(check_txn(&request, 3), Err(CheckError::TooManyOps));
    }

    #[test]
    fn missing_key_and_empty_operation() {
        let request = TxnRequest { success: vec![put("")], ..TxnRequest::default() };
        assert_eq!(check_txn(&request, 128), Err(CheckError::EmptyKey));

        let request =
            TxnRequest { failure: vec![Op::Bad(CheckError::KeyNotFound)], ..TxnRequest::default() };
        assert_eq!(check_txn(&request, 128), Err(CheckError::KeyNotFound));
    }
}
