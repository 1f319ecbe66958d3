//! Registers: single keys with unique values. Also leases with keys, compactions, and ranges of all
//! keys.

use bytes::Bytes;
use norn_harness::rng::mix;

use super::{GeneratorContext, weighted_index};
use crate::event_log::history::{OpRequest, OpResponse, Outcome};
use crate::run_plan::options::Options;

pub(super) struct RegisterWorkload {
    /// Last value read or written for each key, for compare-and-swap.
    seen: Vec<Option<Bytes>>,
    lease: Option<i64>,
    /// Revision of the client's last deletion. 0: none.
    deleted_at: i64,
}

impl RegisterWorkload {
    pub(super) fn new(options: &Options) -> RegisterWorkload {
        RegisterWorkload { seen: vec![None; options.keys as usize], lease: None, deleted_at: 0 }
    }

    /// The client's lease. 0: it has none.
    pub(super) fn lease(&self) -> i64 {
        self.lease.unwrap_or_default()
    }

    pub(super) fn next_request(&mut self, ctx: &mut GeneratorContext<'_>) -> OpRequest {
        let kind = weighted_index(ctx.rng, &ctx.options.weights);
        let number = ctx.rng.below(ctx.options.keys) as usize;
        let key = Bytes::from(format!("k{number}"));
        let value = ctx.value();

        match kind {
            0 => OpRequest::Put { key, value, lease: 0 },
            1 => OpRequest::Get { key, serializable: false },
            2 => OpRequest::Delete { key },
            3 => OpRequest::Swap { key, expect: self.seen[number].clone(), value },
            4 => {
                let is_historical = ctx.rng.chance_permille(400);
                let back = ctx.rng.below(20).cast_signed();
                let revision = if is_historical { (ctx.revision_seen - back).max(1) } else { 0 };
                OpRequest::Range { revision, serializable: false }
            }
            // Leased keys have different names, because they may expire, and registers must not
            // vanish.
            5 => self.next_lease_request(Bytes::from(format!("l{number}")), value, ctx),
            6 => {
                let back = ctx.rng.below(30).cast_signed();

                // At the revision of a deletion, a compaction must decide whether to keep the
                // tombstone.
                if self.deleted_at > 0 && mix(ctx.request_number).is_multiple_of(2) {
                    return OpRequest::Compact { revision: self.deleted_at };
                }
                OpRequest::Compact { revision: (ctx.revision_seen - back).max(1) }
            }
            _ if ctx.rng.chance_permille(500) => OpRequest::Get { key, serializable: true },
            _ => OpRequest::Range { revision: 0, serializable: true },
        }
    }

    fn next_lease_request(
        &mut self,
        key: Bytes,
        value: Bytes,
        ctx: &mut GeneratorContext<'_>,
    ) -> OpRequest {
        match (self.lease, ctx.rng.below(10)) {
            (_, 9) => OpRequest::Put { key, value, lease: 0 },
            (Some(lease), 0..5) => OpRequest::Put { key, value, lease },
            (Some(id), 5..8) => OpRequest::KeepAlive { id },
            (Some(id), 8) => {
                self.lease = None;
                OpRequest::Revoke { id }
            }
            _ => {
                let id = ctx.lease_id();
                self.lease = Some(id);
                OpRequest::Grant { id, ttl: ctx.rng.between(1, 8).cast_signed() }
            }
        }
    }

    pub(super) fn observe(&mut self, request: &OpRequest, outcome: &Outcome) {
        let Outcome::Ok { answer: response, revision } = outcome else {
            if matches!(outcome, Outcome::Refused(_)) {
                self.lease = None;
            }
            return;
        };

        if matches!((request, response), (OpRequest::Delete { .. }, OpResponse::Deleted(1))) {
            self.deleted_at = *revision;
        }

        let number = |key: &Bytes| -> usize {
            std::str::from_utf8(&key[1..]).expect("ours").parse().expect("ours")
        };
        match (request, response) {
            (OpRequest::Put { key, .. }, _) if key[0] == b'l' => {}
            (OpRequest::Put { key, value, .. }, _) => self.seen[number(key)] = Some(value.clone()),
            (OpRequest::Swap { key, value, .. }, OpResponse::Swapped(true)) => {
                self.seen[number(key)] = Some(value.clone());
            }
            (OpRequest::Get { key, .. } | OpRequest::Swap { key, .. }, OpResponse::Found(kvs)) => {
                self.seen[number(key)] = kvs.first().map(|kv| kv.value.clone());
            }
            (OpRequest::Delete { key } | OpRequest::Swap { key, .. }, _) => {
                self.seen[number(key)] = None;
            }
            _ => {}
        }
    }
}
