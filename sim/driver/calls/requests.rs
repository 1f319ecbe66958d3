//! Draws the request of a call. Its arguments are present, former or unknown things of this run.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request as TxnOp;

use super::{CallGenerator, Caller};
use crate::checkers::model::Model;
use crate::run_plan::options::Options;
use crate::workload::key_requests::{self, KeyRequests, Past};
use crate::workload::rpc::Request;
use crate::workload::{self, weighted_index};

/// Number of keys for bulk requests. High enough that the key index has to split its blocks.
const BULK_KEYS: u64 = 600;
const BULK_PUTS_MAX: u64 = 100;
/// Length of large values. High enough that watchers that allow fragmentation get fragmented
/// responses.
const LONG_BYTES: usize = 4_000;
const OVERSIZED_BYTES: usize = 1_600_000;
/// IDs that callers choose for their leases. No other client uses them.
const LEASES: [i64; 4] = [501, 502, 503, -504];
pub(crate) const UNKNOWN_MEMBER: u64 = 0xbad;

impl CallGenerator {
    pub(super) fn draw_request(&mut self, options: &Options, model: &Model) -> (Request, Caller) {
        if let Some(step) = self.next_step_to_authentication(model) {
            return (step, Caller::Root);
        }

        let caller = self.draw_caller();

        let auth_weight = if self.abilities.non_root_users > 0 { 8 } else { 0 };
        let bulk_weight = if options.has_inspector { 3 } else { 0 };
        let weights = [16, bulk_weight, 4, 4, 4, auth_weight];
        let request = match weighted_index(&mut self.rng, &weights) {
            0 => self.draw_key_request(options, model, &caller),
            1 => self.draw_bulk_request(options, model),
            2 => self.draw_inspection(model),
            3 => self.draw_lease_request(model),
            4 => self.draw_maintenance(options, model),
            _ => self.draw_auth_request(model),
        };

        (request, caller)
    }

    pub(super) fn past(&self, model: &Model) -> Past {
        let recent = model
            .histories(key_requests::PREFIX)
            .flat_map(|history| history.values().rev().take(2));
        let leases = self.leases.iter().rev().take(4).chain(&LEASES[..2]).copied().collect();
        let permissions = model.users.roles.values().flatten();

        Past {
            revision: model.revision,
            compacted: model.compacted,
            pairs: recent.cloned().collect(),
            leases,
            permitted: permissions
                .map(|permission| (permission.key.clone(), permission.range_end.clone()))
                .collect(),
        }
    }

    pub(super) fn keys<'a>(
        &'a mut self,
        past: &'a Past,
        has_empty_ranges: bool,
    ) -> KeyRequests<'a> {
        let tag = format!("{}{}", key_requests::CALL_TAG, self.drawn);
        let invalid_permille = *self.rng.pick(&[0, 0, 0, 60]);

        KeyRequests {
            rng: &mut self.rng,
            past,
            tag,
            padding_max: 8,
            invalid_permille,
            has_empty_ranges,
        }
    }

    fn draw_key_request(&mut self, options: &Options, model: &Model, caller: &Caller) -> Request {
        let past = self.past(model);
        let kind = self.rng.below(500);

        let mut keys = self.keys(&past, *caller == Caller::Root);
        keys.padding_max = options.value_bytes;

        match kind {
            0 if options.has_long_values => {
                // In JSON, zeros may be escaped, and exceed the limit of the text instead.
                let value = Bytes::from(vec![b'x'; OVERSIZED_BYTES]);
                Request::Put(workload::put(&"oversized".into(), &value, 0))
            }
            // The order of several chunks is unspecified if only a sort target is given.
            0..50 => Request::RangeStream(match keys.range() {
                range if range.sort_order == 0 => pb::RangeRequest { sort_target: 0, ..range },
                range => range,
            }),
            50..100 => Request::Watch(draw_watch(keys)),
            // Most calls of real clients are reads, and they have the most paths through a server.
            100..250 => Request::Range(keys.range()),
            _ => match keys.draw() {
                TxnOp::RequestRange(range) => Request::Range(range),
                TxnOp::RequestPut(put) => Request::Put(put),
                TxnOp::RequestDeleteRange(delete) => Request::DeleteRange(delete),
                TxnOp::RequestTxn(txn) => Request::Txn(txn),
            },
        }
    }

    /// One of these callers' leases, or with `may_be_foreign` any that exists.
    fn pick_lease(&mut self, model: &Model, may_be_foreign: bool) -> i64 {
        let mut leases = self.past(model).leases;
        if may_be_foreign {
            leases.extend(model.leases.keys().take(4));
        }

        *self.rng.pick(&leases)
    }

    fn draw_lease_request(&mut self, model: &Model) -> Request {
        match self.rng.below(5) {
            0 | 1 => {
                // Every lease must have expired soon after the faults end.
                let ttl = *self.rng.pick(&[-1, 0, 1, 2, 3, 4, 5, 5, 9_000_000_001]);
                let id = if self.rng.chance_permille(300) { 0 } else { *self.rng.pick(&LEASES) };
                Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl })
            }
            2 => Request::LeaseRevoke(pb::LeaseRevokeRequest { id: self.pick_lease(model, false) }),
            _ => Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest {
                id: self.pick_lease(model, true),
            }),
        }
    }

    /// A request that changes nothing and needs no background work.
    pub(super) fn draw_inspection(&mut self, model: &Model) -> Request {
        let flag = self.rng.chance_permille(600);

        match self.rng.below(12) {
            0 => Request::Status(Default::default()),
            1 => Request::Watch(pb::WatchCreateRequest {
                key: key_requests::PREFIX.into(),
                ..Default::default()
            }),
            2 => Request::LeaseLeases(Default::default()),
            3 | 4 => Request::LeaseTimeToLive(pb::LeaseTimeToLiveRequest {
                id: self.pick_lease(model, true),
                keys: flag,
            }),
            5 => Request::MemberList(pb::MemberListRequest { linearizable: flag }),
            6 => Request::Alarm(pb::AlarmRequest {
                alarm: self.rng.below(3) as i32,
                ..Default::default()
            }),
            7 => Request::AuthStatus(Default::default()),
            8 => Request::UserList(Default::default()),
            9 => Request::UserGet(pb::AuthUserGetRequest { name: self.pick_user() }),
            10 => Request::RoleList(Default::default()),
            _ => Request::RoleGet(pb::AuthRoleGetRequest { role: self.pick_role() }),
        }
    }

    fn draw_maintenance(&mut self, options: &Options, model: &Model) -> Request {
        let past = self.past(model);
        let revision = self.keys(&past, false).revision();
        let physical = self.rng.chance_permille(500);
        let may_disturb = !options.profile.is_fault_free() && self.rng.chance_permille(500);

        match self.rng.below(20) {
            0 => Request::Defragment(Default::default()),
            1 => Request::Hash(Default::default()),
            // After a compaction at 0, etcd takes that for a revision.
            2 | 3 => Request::HashKv(pb::HashKvRequest { revision: revision.max(0) }),
            4 => Request::Snapshot(Default::default()),
            5..8 => Request::Compact(pb::CompactionRequest { revision: revision.max(1), physical }),
            8..11 => {
                let version = *self.rng.pick(&["3.6", "3.6.0", "3.6.0", "3.5", "3.7.0", "three"]);
                // Most runs keep their version, because no member can join during a downgrade.
                let may_begin = options.goes_back || !version.starts_with("3.6");
                let action = *self.rng.pick(&[0, 0, i32::from(may_begin), 2, 9]);
                Request::Downgrade(pb::DowngradeRequest { action, version: version.to_owned() })
            }
            11 => {
                let action = if may_disturb { *self.rng.pick(&[1, 1, 9]) } else { 2 };
                let alarm = self.rng.below(3) as i32;
                Request::Alarm(pb::AlarmRequest { action, member_id: UNKNOWN_MEMBER, alarm })
            }
            _ => self.draw_member_request(model, may_disturb),
        }
    }

    /// The operator makes the changes that need a machine. These are rejected, or change nothing.
    fn draw_member_request(&mut self, model: &Model, may_move_leader: bool) -> Request {
        let tables = model.state(model.applied).tables;
        let rng = &mut self.rng;

        let non_members: Vec<u64> =
            tables.removed.iter().copied().chain([UNKNOWN_MEMBER]).collect();
        let gone = *rng.pick(&non_members);
        let unknown = pb::Member {
            id: gone,
            peer_ur_ls: vec!["nowhere:2380".to_owned()],
            ..Default::default()
        };

        let voters = tables.members.values().filter(|member| !member.is_learner);
        let candidates: Vec<_> = voters.chain([&unknown]).collect();
        let one = (*rng.pick(&candidates)).clone();
        let other = (*rng.pick(&candidates)).clone();

        let is_fixed = self.abilities.has_fixed_members;
        match rng.below(6) {
            0 => {
                let peer_ur_ls = if is_fixed { one.peer_ur_ls } else { Vec::new() };
                Request::MemberAdd(pb::MemberAddRequest {
                    peer_ur_ls,
                    is_learner: rng.chance_permille(500),
                })
            }
            1 | 2 if is_fixed && other.id != gone => {
                Request::MemberUpdate(pb::MemberUpdateRequest {
                    id: one.id,
                    peer_ur_ls: other.peer_ur_ls,
                })
            }
            3 => Request::MemberPromote(pb::MemberPromoteRequest { id: one.id }),
            4 | 5 => {
                let target_id = if may_move_leader { one.id } else { gone };
                Request::MoveLeader(pb::MoveLeaderRequest { target_id })
            }
            _ => Request::MemberRemove(pb::MemberRemoveRequest { id: gone }),
        }
    }

    /// Any revision that has not been compacted, so that much may have changed since.
    fn draw_readable_revision(&mut self, model: &Model) -> i64 {
        let oldest = model.compacted.max(1);
        let count = (model.revision - oldest).max(0).cast_unsigned() + 1;

        oldest + self.rng.below(count).cast_signed()
    }

    /// Writes, deletes, watches or reads many keys with one request.
    fn draw_bulk_request(&mut self, options: &Options, model: &Model) -> Request {
        // Half of the requests begin at the same key, so that they meet each other's keys.
        let from = if self.rng.chance_permille(500) { 0 } else { self.rng.below(BULK_KEYS) };
        let key = bulk_key(from);
        let range_end = bulk_key(from + 1 + self.rng.below(BULK_KEYS / 4));

        match self.rng.below(10) {
            0..3 => Request::Txn(self.draw_bulk_puts(options, from)),
            3 => Request::DeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: true }),
            4 | 5 => Request::Watch(pb::WatchCreateRequest {
                key,
                range_end,
                start_revision: self.draw_readable_revision(model),
                prev_kv: self.rng.chance_permille(500),
                ..Default::default()
            }),
            // The first page of a list.
            6 | 7 => Request::Range(pb::RangeRequest {
                key,
                range_end,
                limit: 2,
                revision: self.draw_readable_revision(model),
                ..Default::default()
            }),
            kind => {
                let past = self.past(model);
                let limit = *self.rng.pick(&[0, 5, 40]);
                let drawn = self.keys(&past, false).range();

                // etcd's sort is not stable for this many keys.
                let range = pb::RangeRequest { key, range_end, limit, sort_target: 0, ..drawn };
                if kind == 8 { Request::RangeStream(range) } else { Request::Range(range) }
            }
        }
    }

    /// A transaction that puts evenly spaced bulk keys, beginning with number `from`.
    fn draw_bulk_puts(&mut self, options: &Options, from: u64) -> pb::TxnRequest {
        let step = *self.rng.pick(&[1, 1, 1, 2, 3, 5]);
        let count_max = *self.rng.pick(&[BULK_PUTS_MAX / 5, BULK_PUTS_MAX / 5, BULK_PUTS_MAX]);
        // A transaction may put each key only once.
        let count = self.rng.between(1, count_max).min(BULK_KEYS / step);

        let number = self.drawn;
        let padding = if options.has_long_values { LONG_BYTES } else { 0 };
        let puts = (0..count).map(|at| {
            let key = bulk_key((from + at * step) % BULK_KEYS);
            let value = Bytes::from(format!("many-{number}-{at}{:>padding$}", ""));
            TxnOp::RequestPut(workload::put(&key, &value, 0))
        });

        workload::txn(vec![], puts.collect(), vec![])
    }
}

fn bulk_key(number: u64) -> Bytes {
    Bytes::from(format!("c/{number:03}"))
}

fn draw_watch(mut keys: KeyRequests<'_>) -> pb::WatchCreateRequest {
    let (key, range_end) = keys.key_range();
    let start_revision = keys.revision();
    let rng = keys.rng;

    pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: *rng.pick(&[0, start_revision, start_revision]),
        progress_notify: rng.chance_permille(200),
        filters: rng.pick(&[&[][..], &[], &[0], &[1], &[1, 0]]).to_vec(),
        prev_kv: rng.chance_permille(500),
        watch_id: *rng.pick(&[0, 0, 7, -7]),
        fragment: rng.chance_permille(500),
    }
}
