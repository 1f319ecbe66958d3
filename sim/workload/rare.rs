//! Rarely used request options: revision filters, sorting by value, leases inside transactions, and
//! puts that keep the value or the lease.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::compare::{CompareTarget, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;

use super::Pen;
use crate::rng::{Rng, mix};
use crate::tracing::history::Ask;

/// Prefix of keys that may be written with `ignore_value`. For all other keys, a value that occurs
/// twice means that a write was applied twice.
pub const RETOUCHED: &[u8] = b"i";
const RETOUCHED_KEYS: u64 = 3;

struct Rare {
    /// A separate RNG, so that these options do not change later draws.
    rng: Rng,
    revision_seen: i64,
    lease: i64,
}

/// Adds rare options to some requests.
pub(super) fn season(pen: &Pen<'_>, ask: &mut Ask) {
    let who = mix(pen.options.seed ^ pen.client as u64);
    let rng = Rng::new(mix(who ^ pen.asked));
    let mut rare = Rare { rng, revision_seen: pen.revision_seen, lease: pen.lease };
    match ask {
        Ask::Query(r) => rare.range(r),
        Ask::Txn(r) => {
            rare.txn(r);
            if rare.rng.permille(150)
                && let Some(put) = r.success.iter().find_map(|op| match &op.request {
                    Some(Request::RequestPut(put)) => Some(put.clone()),
                    _ => None,
                })
            {
                *ask = Ask::Write(put);
            }
        }
        _ => {}
    }
}

impl Rare {
    /// Occasionally a revision near the last one that the client has seen. Otherwise 0, for no
    /// bound.
    fn bound(&mut self) -> i64 {
        let back = self.rng.below(40).cast_signed();
        if self.rng.permille(150) { (self.revision_seen - back).max(1) } else { 0 }
    }

    fn range(&mut self, r: &mut pb::RangeRequest) {
        (r.min_mod_revision, r.max_mod_revision) = (self.bound(), self.bound());
        (r.min_create_revision, r.max_create_revision) = (self.bound(), self.bound());
        // All values are different, so the order by value is unique.
        let share = if r.sort_order == i32::from(SortOrder::None) { 150 } else { 300 };
        if self.rng.permille(share) {
            r.sort_target = SortTarget::Value.into();
        }
    }

    fn put(&mut self, r: &mut pb::PutRequest) {
        match self.rng.below(8) {
            0 | 4 => {
                let number = self.rng.below(RETOUCHED_KEYS);
                r.key = [RETOUCHED, number.to_string().as_bytes()].concat().into();
                r.lease = if self.rng.permille(500) { self.lease } else { 0 };
                if self.rng.permille(500) {
                    (r.value, r.ignore_value) = (Bytes::new(), true);
                }
                if self.rng.permille(300) {
                    (r.lease, r.ignore_lease) = (0, true);
                }
            }
            1 => r.ignore_lease = true,
            2 | 3 => r.lease = self.lease,
            _ => {}
        }
    }

    fn txn(&mut self, r: &mut pb::TxnRequest) {
        for compare in &mut r.compare {
            if self.rng.permille(200) {
                compare.target = CompareTarget::Lease.into();
                compare.target_union = Some(TargetUnion::Lease(self.lease));
            }
        }
        for op in r.success.iter_mut().chain(&mut r.failure) {
            match &mut op.request {
                Some(Request::RequestRange(r)) => self.range(r),
                Some(Request::RequestPut(r)) => self.put(r),
                Some(Request::RequestTxn(r)) => self.txn(r),
                Some(Request::RequestDeleteRange(_)) | None => {}
            }
        }
    }
}
