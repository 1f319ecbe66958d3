//! Requests on a few keys, with every option. Their arguments come from the run's past, so that
//! they fall on the boundaries where results change.

use bytes::Bytes;
use norn_harness::rng::Rng;
use norn_proto::etcdserverpb as pb;
use norn_proto::mvccpb::KeyValue;
use pb::compare::{CompareTarget, TargetUnion};
use pb::request_op::Request;

/// These keys sort after those of all other workloads, which a range without an end thus spares.
pub(crate) const PREFIX: &str = "~";
/// Only these are put with `ignore_value`. For the others, a value that occurs twice means that a
/// write was applied twice.
pub(crate) const IGNORE_VALUE_PREFIX: &[u8] = b"~i";
/// Begins the values of generated calls.
pub(crate) const CALL_TAG: &str = "call-";
const KEYS: [&str; 8] = ["~a", "~a\0", "~ab", "~b", "~c", "~d", "~i0", "~i1"];
const OPS_MAX: u64 = 4;
const DEPTH_MAX: u32 = 2;
/// One more than a transaction may have.
const TOO_MANY_OPS: usize = 129;

/// What a client knows of the past.
#[derive(Default)]
pub(crate) struct Past {
    pub revision: i64,
    pub compacted: i64,
    /// Present and former states of keys.
    pub pairs: Vec<KeyValue>,
    /// Present, former and unknown leases.
    pub leases: Vec<i64>,
    /// The ranges that roles have permissions for.
    pub permitted: Vec<(Bytes, Bytes)>,
}

pub(crate) struct KeyRequests<'a> {
    pub rng: &'a mut Rng,
    pub past: &'a Past,
    /// Text that no other request writes, and the most bytes that a value adds to it.
    pub tag: String,
    pub padding_max: u64,
    /// Chance that an argument is invalid.
    pub invalid_permille: u64,
    /// Whether a range may end before it starts. No permission is specified for such a range.
    pub has_empty_ranges: bool,
}

impl KeyRequests<'_> {
    pub(crate) fn draw(&mut self) -> Request {
        match self.rng.below(10) {
            0..2 => Request::RequestRange(self.range()),
            2 => Request::RequestDeleteRange(self.delete()),
            3..5 => Request::RequestPut(self.put()),
            _ => Request::RequestTxn(self.txn(0)),
        }
    }

    fn is_invalid(&mut self) -> bool {
        self.rng.chance_permille(self.invalid_permille)
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }

    /// A value of an enum with this many values.
    fn variant(&mut self, count: u64) -> i32 {
        if self.is_invalid() { 9 } else { self.rng.below(count) as i32 }
    }

    fn key(&mut self) -> Bytes {
        match self.permitted_range().filter(|(key, _)| key != PREFIX) {
            _ if self.is_invalid() => Bytes::new(),
            Some((key, _)) => key,
            None => (*self.rng.pick(&KEYS)).into(),
        }
    }

    /// Without these, nearly every request of a non-root user would fail its first permission
    /// check.
    fn permitted_range(&mut self) -> Option<(Bytes, Bytes)> {
        let permitted = &self.past.permitted;
        (!permitted.is_empty() && self.one_in(2)).then(|| self.rng.pick(permitted).clone())
    }

    pub(crate) fn key_range(&mut self) -> (Bytes, Bytes) {
        if let Some(range) = self.permitted_range() {
            return range;
        }
        let key = self.key();
        let other = Bytes::from(*self.rng.pick(&KEYS));
        match self.rng.below(8) {
            0 | 1 => (PREFIX.into(), "~z".into()),
            2 => (key, "\0".into()),
            3 | 4 if key < other || self.has_empty_ranges => (key, other),
            _ => (key, Bytes::new()),
        }
    }

    fn pair(&mut self) -> KeyValue {
        let pairs = &self.past.pairs;
        pairs.get(self.rng.below(pairs.len() as u64 + 1) as usize).cloned().unwrap_or_default()
    }

    /// The number, or one next to it.
    fn near(&mut self, number: i64) -> i64 {
        number + *self.rng.pick(&[-1, 0, 0, 1])
    }

    /// A revision at which something has happened, or one next to it.
    pub(crate) fn revision(&mut self) -> i64 {
        let kv = self.pair();
        let Past { revision, compacted, .. } = self.past;
        let recent = revision - self.rng.below(20).cast_signed();
        let known = [*revision, *compacted, recent, kv.mod_revision, kv.create_revision];
        let chosen = *self.rng.pick(&known);
        if self.is_invalid() { -chosen } else { self.near(chosen).max(0) }
    }

    fn revision_or_zero(&mut self, one_in: u64) -> i64 {
        if self.one_in(one_in) { self.revision() } else { 0 }
    }

    pub(crate) fn lease(&mut self) -> i64 {
        let leases = &self.past.leases;
        leases.get(self.rng.below(leases.len() as u64 + 1) as usize).copied().unwrap_or(0)
    }

    pub(crate) fn range(&mut self) -> pb::RangeRequest {
        let (key, range_end) = self.key_range();
        let is_sorted = self.one_in(2);
        pb::RangeRequest {
            key,
            range_end,
            limit: if self.is_invalid() { -1 } else { *self.rng.pick(&[0, 0, 0, 1, 2, 3, 8]) },
            revision: self.revision_or_zero(4),
            sort_order: if is_sorted { self.variant(3) } else { 0 },
            sort_target: if is_sorted { self.variant(5) } else { 0 },
            serializable: self.one_in(3),
            keys_only: self.one_in(6),
            count_only: self.one_in(10),
            min_mod_revision: self.revision_or_zero(10),
            max_mod_revision: self.revision_or_zero(10),
            min_create_revision: self.revision_or_zero(10),
            max_create_revision: self.revision_or_zero(10),
        }
    }

    fn put(&mut self) -> pb::PutRequest {
        let key = self.key();
        let ignore_value = key.starts_with(IGNORE_VALUE_PREFIX) && self.one_in(2);
        let ignore_lease = self.one_in(8);
        let has_lease = self.one_in(3);
        self.tag.push('+');
        let padding = ".".repeat(self.rng.below(self.padding_max) as usize);
        let has_value = (!ignore_value && !self.one_in(20)) || self.is_invalid();
        let has_lease = (has_lease && !ignore_lease) || self.is_invalid();
        pb::PutRequest {
            key,
            value: if has_value { (self.tag.clone() + &padding).into() } else { Bytes::new() },
            lease: if has_lease { self.lease() } else { 0 },
            prev_kv: self.one_in(3),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete(&mut self) -> pb::DeleteRangeRequest {
        let (key, range_end) = self.key_range();
        pb::DeleteRangeRequest { key, range_end, prev_kv: self.one_in(2) }
    }

    fn compare(&mut self) -> pb::Compare {
        let kv = self.pair();
        let is_other = kv.key.is_empty() || self.one_in(3);
        let (key, range_end) = if is_other { self.key_range() } else { (kv.key, Bytes::new()) };
        let (target, operand) = match self.rng.below(5) {
            0 => (CompareTarget::Value, TargetUnion::Value(kv.value)),
            1 => (CompareTarget::Version, TargetUnion::Version(self.near(kv.version))),
            2 => {
                (CompareTarget::Create, TargetUnion::CreateRevision(self.near(kv.create_revision)))
            }
            3 => (CompareTarget::Mod, TargetUnion::ModRevision(self.near(kv.mod_revision))),
            _ => (CompareTarget::Lease, TargetUnion::Lease(self.near(kv.lease))),
        };
        pb::Compare {
            result: self.variant(4),
            target: if self.is_invalid() { self.variant(5) } else { target.into() },
            key,
            range_end,
            target_union: (!self.is_invalid()).then_some(operand),
        }
    }

    /// Some write a key twice, and are rejected as a whole.
    fn txn(&mut self, depth: u32) -> pb::TxnRequest {
        let mut compare: Vec<_> = (0..self.rng.below(3)).map(|_| self.compare()).collect();
        if self.is_invalid() {
            compare = vec![self.compare(); TOO_MANY_OPS - self.rng.below(3) as usize];
        }
        let only_reads = self.one_in(6);
        let [success, failure] = [(); 2].map(|()| {
            (0..self.rng.below(OPS_MAX + 1)).map(|_| self.op(depth, only_reads)).collect()
        });
        pb::TxnRequest { compare, success, failure }
    }

    fn op(&mut self, depth: u32, only_reads: bool) -> pb::RequestOp {
        let request = match self.rng.below(8) {
            _ if only_reads => Request::RequestRange(self.range()),
            0..3 => Request::RequestPut(self.put()),
            3 => Request::RequestDeleteRange(self.delete()),
            4 if depth < DEPTH_MAX => Request::RequestTxn(self.txn(depth + 1)),
            _ => Request::RequestRange(self.range()),
        };
        pb::RequestOp { request: (!self.is_invalid()).then_some(request) }
    }
}
