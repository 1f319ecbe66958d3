//! Rarely used request options: revision filters, sorting by value, leases inside transactions, and
//! puts that keep the value or the lease.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::compare::{CompareTarget, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;

use super::GeneratorContext;
use crate::event_log::history::OpRequest;
use crate::rng::{Rng, mix};

/// Prefix of keys that may be written with `ignore_value`. For all other keys, a value that occurs
/// twice means that a write was applied twice.
pub const IGNORE_VALUE_PREFIX: &[u8] = b"i";
const IGNORE_VALUE_KEYS: u64 = 3;

struct RareOptions {
    /// A separate RNG, so that these options do not change later draws.
    rng: Rng,
    revision_seen: i64,
    lease: i64,
}

/// Adds rare options to some requests.
pub(super) fn add_rare_options(ctx: &GeneratorContext<'_>, request: &mut OpRequest) {
    let client_seed = mix(ctx.options.seed ^ ctx.client as u64);
    let rng = Rng::new(mix(client_seed ^ ctx.request_number));
    let mut rare = RareOptions { rng, revision_seen: ctx.revision_seen, lease: ctx.lease };
    match request {
        OpRequest::Query(r) => rare.vary_range(r),
        OpRequest::Txn(r) => {
            rare.vary_txn(r);
            if rare.rng.chance_permille(150)
                && let Some(put) = r.success.iter().find_map(|op| match &op.request {
                    Some(Request::RequestPut(put)) => Some(put.clone()),
                    _ => None,
                })
            {
                *request = OpRequest::Write(put);
            }
        }
        _ => {}
    }
}

impl RareOptions {
    /// Occasionally a revision near the last one that the client has seen. Otherwise 0, for no
    /// bound.
    fn revision_bound(&mut self) -> i64 {
        let back = self.rng.below(40).cast_signed();
        if self.rng.chance_permille(150) { (self.revision_seen - back).max(1) } else { 0 }
    }

    fn vary_range(&mut self, r: &mut pb::RangeRequest) {
        (r.min_mod_revision, r.max_mod_revision) = (self.revision_bound(), self.revision_bound());
        (r.min_create_revision, r.max_create_revision) =
            (self.revision_bound(), self.revision_bound());
        // All values are different, so the order by value is unique.
        let share = if r.sort_order == i32::from(SortOrder::None) { 150 } else { 300 };
        if self.rng.chance_permille(share) {
            r.sort_target = SortTarget::Value.into();
        }
    }

    fn vary_put(&mut self, r: &mut pb::PutRequest) {
        match self.rng.below(8) {
            0 | 4 => {
                let number = self.rng.below(IGNORE_VALUE_KEYS);
                r.key = [IGNORE_VALUE_PREFIX, number.to_string().as_bytes()].concat().into();
                r.lease = if self.rng.chance_permille(500) { self.lease } else { 0 };
                if self.rng.chance_permille(500) {
                    (r.value, r.ignore_value) = (Bytes::new(), true);
                }
                if self.rng.chance_permille(300) {
                    (r.lease, r.ignore_lease) = (0, true);
                }
            }
            1 => r.ignore_lease = true,
            2 | 3 => r.lease = self.lease,
            _ => {}
        }
    }

    fn vary_txn(&mut self, r: &mut pb::TxnRequest) {
        for compare in &mut r.compare {
            if self.rng.chance_permille(200) {
                compare.target = CompareTarget::Lease.into();
                compare.target_union = Some(TargetUnion::Lease(self.lease));
            }
        }
        for op in r.success.iter_mut().chain(&mut r.failure) {
            match &mut op.request {
                Some(Request::RequestRange(r)) => self.vary_range(r),
                Some(Request::RequestPut(r)) => self.vary_put(r),
                Some(Request::RequestTxn(r)) => self.vary_txn(r),
                Some(Request::RequestDeleteRange(_)) | None => {}
            }
        }
    }
}
