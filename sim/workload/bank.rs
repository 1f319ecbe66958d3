//! Bank workload: transfers between accounts by compare-and-swap. A missing account has a balance
//! of 0 and overdrafts are allowed, so all accounts always sum to zero.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;

use super::{GeneratorContext, returned_kvs, wire};
use crate::event_log::history::{OpRequest, Outcome};

const ACCOUNTS: u64 = 5;
/// Prefix of the accounts' keys.
pub(crate) const PREFIX: &[u8] = b"b";
const END: &[u8] = b"c";

#[derive(Default)]
pub(crate) struct BankWorkload {
    /// Last known balance and revision of each account.
    seen: BTreeMap<Bytes, (i64, i64)>,
}

/// The balance in an account's value, or `None` if it is not a number.
pub(crate) fn balance(value: &[u8]) -> Option<i64> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

fn all_accounts_range() -> pb::RangeRequest {
    let key = Bytes::from_static(PREFIX);
    let range_end = Bytes::from_static(END);
    pb::RangeRequest { key, range_end, ..Default::default() }
}

impl BankWorkload {
    pub(super) fn next_request(&self, ctx: &mut GeneratorContext<'_>) -> OpRequest {
        if ctx.rng.chance_permille(300) {
            let serializable = ctx.rng.chance_permille(200);
            return OpRequest::Query(pb::RangeRequest { serializable, ..all_accounts_range() });
        }

        let from = ctx.rng.below(ACCOUNTS);
        let to = (from + ctx.rng.between(1, ACCOUNTS - 1)) % ACCOUNTS;
        let amount = ctx.rng.between(1, 9).cast_signed();

        let mut compare = Vec::new();
        let mut success = Vec::new();
        for (account, change) in [(from, -amount), (to, amount)] {
            let key = Bytes::from(format!("b{account}"));
            let (balance, revision) = self.seen.get(&key).copied().unwrap_or_default();
            let value = Bytes::from((balance + change).to_string());
            compare.push(wire::compare_mod_revision(&key, revision));
            success.push(Request::RequestPut(wire::put(&key, &value, 0)));
        }

        let failure = vec![Request::RequestRange(all_accounts_range())];
        OpRequest::Txn(wire::txn(compare, success, failure))
    }

    pub(crate) fn observe(&mut self, outcome: &Outcome) {
        let mut kvs = returned_kvs(outcome).peekable();
        if kvs.peek().is_some() {
            self.seen = kvs
                .filter_map(|kv| Some((kv.key.clone(), (balance(&kv.value)?, kv.mod_revision))))
                .collect();
        }
    }
}
