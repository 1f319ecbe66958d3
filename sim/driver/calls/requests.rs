//! Draws the request of a call.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request as TxnOp;

use super::{CallGenerator, Caller, Request, Scene};
use crate::checkers::model::users::needed_for_txn;
use crate::event_log::history::OpRequest;
use crate::rng::Rng;
use crate::workload::inspection::InspectorRequest;
use crate::workload::{self, guests, invalid_requests};

/// Number of keys for bulk requests. High enough that the key index has to split its blocks.
const BULK_KEYS: u64 = 600;
const BULK_PUTS_MAX: u64 = 100;
/// Length of large values. High enough that watchers that allow fragmentation get fragmented
/// responses.
const LONG_BYTES: usize = 4_000;
/// A lease that no client grants.
const UNKNOWN_LEASE: i64 = 7;
/// Lease IDs from here on belong to sessions, which no other client may revoke.
const CHOSEN_BY_SERVER: i64 = 1 << 40;

impl CallGenerator {
    /// `None`: the cluster has nothing for the drawn kind of request to act on.
    pub(super) fn draw_request(&mut self, scene: &Scene<'_>, caller: &Caller) -> Option<Request> {
        let (has_users, inspects) = (self.abilities.guests > 0, scene.options.has_inspector);
        let weights = [
            if has_users { 12 } else { 0 },
            if has_users { 2 } else { 0 },
            2,
            if inspects { 1 } else { 0 },
            if inspects { 8 } else { 4 },
        ];
        let op = match workload::weighted_index(&mut self.rng, &weights) {
            0 => {
                let (mark, lease) = (format!("guarded-{}", self.drawn), self.pick_lease(scene));
                guests::next_request(&mut self.rng, &mark, lease)
            }
            1 => return Some(self.draw_change_to_users(scene)),
            2 => self.client.next_transaction(scene.options, scene.raft.model.revision),
            3 => self.draw_bulk_op(scene),
            _ => return self.draw_inspection(scene, caller).map(Request::Inspect),
        };
        // The permission for a range that ends before it starts is not modelled.
        if *caller != Caller::Root && has_empty_range(&op) {
            return None;
        }
        Some(match op {
            OpRequest::Query(range) => self.vary_read(range),
            op => Request::Op(op),
        })
    }

    /// Turns some ranges into watches and streams.
    fn vary_read(&mut self, range: pb::RangeRequest) -> Request {
        let pb::RangeRequest { key, range_end, limit, revision, keys_only, serializable, .. } =
            range.clone();
        let is_empty = is_empty_range(&key, &range_end);
        let plain = pb::RangeRequest {
            key,
            range_end,
            limit,
            revision,
            keys_only,
            serializable,
            ..Default::default()
        };
        match self.rng.below(4) {
            0 if !is_empty => Request::Watch(plain),
            1 => Request::StreamedRange(plain),
            _ => Request::Op(OpRequest::Query(range)),
        }
    }

    fn pick_lease(&mut self, scene: &Scene<'_>) -> i64 {
        let leases: Vec<i64> =
            scene.raft.model.leases.range(..CHOSEN_BY_SERVER).map(|(id, _)| *id).collect();
        leases
            .get(self.rng.below(leases.len() as u64 + 1) as usize)
            .copied()
            .unwrap_or(UNKNOWN_LEASE)
    }

    fn draw_change_to_users(&mut self, scene: &Scene<'_>) -> Request {
        let roles = &scene.raft.model.users.roles;
        let change = guests::random_permission_change(&mut self.rng, roles, self.abilities.guests);
        let (call, body) = guests::random_role_change(self.rng.next()).unwrap_or(change);
        Request::Administer { call, body, step: None }
    }

    /// An inspection that changes nothing and needs no background work.
    pub(super) fn draw_quick_inspection(&mut self, scene: &Scene<'_>) -> InspectorRequest {
        let users = &scene.raft.model.users;
        match self.rng.below(12) {
            0 | 1 => InspectorRequest::Status,
            2 => InspectorRequest::Leases,
            3 | 4 => InspectorRequest::TimeToLive(self.pick_lease(scene)),
            5 => InspectorRequest::Members { linearizable: self.rng.chance_permille(500) },
            6 => InspectorRequest::Alarms,
            7 => InspectorRequest::AuthStatus,
            8 => InspectorRequest::Users,
            9 => InspectorRequest::User(pick_name(&mut self.rng, users.users.keys())),
            10 => InspectorRequest::Roles,
            _ => InspectorRequest::Role(pick_name(&mut self.rng, users.roles.keys())),
        }
    }

    fn draw_inspection(&mut self, scene: &Scene<'_>, caller: &Caller) -> Option<InspectorRequest> {
        let model = &scene.raft.model;
        let member = scene.members.get(self.rng.below(scene.members.len().max(1) as u64) as usize);
        Some(match self.rng.below(50) {
            0..24 => self.draw_quick_inspection(scene),
            24 => InspectorRequest::Defragment,
            25 => InspectorRequest::Hash,
            26 => InspectorRequest::Validate,
            27 => InspectorRequest::Export,
            28..30 => InspectorRequest::Grant { ttl: self.rng.between(1, 5).cast_signed() },
            30..32 => {
                let back = *self.rng.pick(&[0, 20]);
                InspectorRequest::Compact { revision: (model.revision - back).max(1) }
            }
            32 if self.abilities.has_fixed_urls => {
                InspectorRequest::Update { id: member?.id, urls: member?.peer_urls.clone() }
            }
            33 => InspectorRequest::Promote { id: member.filter(|member| !member.is_learner)?.id },
            34 if !scene.options.profile.is_fault_free() => {
                InspectorRequest::Move { to: member?.id }
            }
            // The oldest lease is probably the first to expire.
            35..41 => InspectorRequest::Renew(
                model.leases.keys().next().copied().unwrap_or(UNKNOWN_LEASE),
            ),
            // For others, the order of validation and authorization would decide the error.
            41.. if *caller == Caller::Root => {
                let count = invalid_requests::all().len() - usize::from(self.abilities.guests > 0);
                InspectorRequest::Blunder(self.rng.below(count as u64) as usize)
            }
            _ => return None,
        })
    }

    /// Writes, deletes or reads many keys with one request.
    fn draw_bulk_op(&mut self, scene: &Scene<'_>) -> OpRequest {
        let (rng, number) = (&mut self.rng, self.drawn);
        let key = |number: u64| Bytes::from(format!("c/{number:03}"));
        let from = rng.below(BULK_KEYS);
        let range_end = key(from + rng.below(BULK_KEYS / 4));
        match rng.below(6) {
            0..2 => {
                let step = rng.between(1, 5);
                let long = if scene.options.has_long_values { LONG_BYTES } else { 0 };
                // A transaction may put each key only once.
                let puts = (0..rng.between(1, BULK_PUTS_MAX).min(BULK_KEYS / step)).map(|at| {
                    let value = Bytes::from(format!("many-{number}-{at}{:>long$}", ""));
                    TxnOp::RequestPut(workload::put(
                        &key((from + at * step) % BULK_KEYS),
                        &value,
                        0,
                    ))
                });
                OpRequest::Txn(workload::txn(vec![], puts.collect(), vec![]))
            }
            2 => OpRequest::DeleteRange(pb::DeleteRangeRequest {
                key: key(from),
                range_end,
                prev_kv: true,
            }),
            _ => {
                let (limit, serializable) = (*rng.pick(&[0, 5, 40]), rng.chance_permille(500));
                let range = pb::RangeRequest {
                    key: key(from),
                    range_end,
                    limit,
                    serializable,
                    ..Default::default()
                };
                let bound = rng.below(scene.raft.model.revision.cast_unsigned() + 1).cast_signed();
                OpRequest::Query(match rng.below(5) {
                    0 => pb::RangeRequest { min_create_revision: bound, ..range },
                    1 => pb::RangeRequest { max_create_revision: bound, ..range },
                    2 => pb::RangeRequest { min_mod_revision: bound, ..range },
                    3 => pb::RangeRequest { revision: bound, ..range },
                    _ => range,
                })
            }
        }
    }
}

fn is_empty_range(key: &Bytes, end: &Bytes) -> bool {
    !matches!(end[..], [] | [0]) && end <= key
}

fn has_empty_range(op: &OpRequest) -> bool {
    match op {
        OpRequest::Query(r) => is_empty_range(&r.key, &r.range_end),
        OpRequest::DeleteRange(r) => is_empty_range(&r.key, &r.range_end),
        OpRequest::Txn(r) => needed_for_txn(r, &Default::default())
            .iter()
            .any(|(_, key, end)| is_empty_range(key, end)),
        _ => false,
    }
}

fn pick_name<'a>(rng: &mut Rng, mut names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let nth = rng.below(names.len() as u64 + 1) as usize;
    names.nth(nth).map_or("nobody".to_owned(), Clone::clone)
}
