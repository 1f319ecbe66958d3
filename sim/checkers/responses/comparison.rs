//! Compares a response with the model's. A field that depends on more than the log has a range of
//! values, and every other field must be equal.

use std::fmt::Debug;

use norn_harness::difference::first_difference;
use norn_harness::fault_log::MachineFault;
use norn_node::Error;
use norn_proto::etcdserverpb as pb;

use super::allowances::{Allowance, Allowances};
use super::{Call, Outcome, ResponseCheck, snapshots};
use crate::checkers::model::state::ModelState;
use crate::workload::rpc::{Request, Response};

/// The allowances under which two outcomes agree, or where they differ.
pub(super) type Verdict = Result<Allowances, Difference>;

#[derive(Debug)]
pub(super) enum Difference {
    /// The outcomes differ, in a place that `describe` finds on demand. Most mismatches are never
    /// reported, because they are with a state that the call has not seen.
    Anywhere,
    /// This field has a value outside of its range, as the text describes.
    Field(&'static str, String),
}

impl Difference {
    pub(super) fn describe(&self, actual: &Outcome, expected: &Outcome) -> String {
        let without_header = |outcome: &Outcome| outcome.clone().map(Response::without_header);

        match self {
            Difference::Field(name, detail) => format!("difference in .{name}: {detail}"),
            Difference::Anywhere => {
                first_difference(&without_header(actual), &without_header(expected))
            }
        }
    }
}

/// One comparison in progress.
struct Comparison<'a> {
    check: &'a ResponseCheck,
    call: &'a Call<'a>,
    state: &'a ModelState<'a>,
    used: Allowances,
}

type FieldResult = Result<(), Difference>;

impl ResponseCheck {
    /// Compares the outcome of a call with the one that `state` gives.
    pub(super) fn compare(
        &self,
        call: &Call<'_>,
        state: &ModelState<'_>,
        actual: &Outcome,
        expected: &Outcome,
    ) -> Verdict {
        match (&call.exchange.request, actual, expected) {
            (_, Ok(actual), Ok(expected)) => {
                let mut comparison =
                    Comparison { check: self, call, state, used: Allowances::default() };
                comparison.header(actual.header(), expected.header())?;
                comparison.body(actual, expected)?;
                Ok(comparison.used)
            }
            (_, Err(actual), Err(expected)) if actual == expected => Ok(Allowances::default()),
            (Request::HashKv(request), Ok(Response::HashKv(hash)), Err(Error::Compacted))
                if hash.hash_revision == request.revision
                    && hash.compact_revision < hash.hash_revision =>
            {
                Ok(Allowance::CompactionHash.into())
            }
            _ => Err(Difference::Anywhere),
        }
    }

    /// Whether a member's minimum turns the `requested` TTL into this one.
    pub(super) fn is_raised_ttl(&self, ttl: i64, requested: i64) -> bool {
        self.deployment.ttl_minimums.iter().any(|minimum| ttl == requested.max(*minimum))
    }
}

impl Comparison<'_> {
    /// Compares the revisions. `ResponseCheck::is_valid_header` checks the other fields.
    fn header(
        &mut self,
        actual: Option<&pb::ResponseHeader>,
        expected: Option<&pb::ResponseHeader>,
    ) -> FieldResult {
        const FIELD: &str = "header.revision";
        let actual = actual.map(|header| header.revision);
        let expected = expected.map(|header| header.revision);
        let exchange = self.call.exchange;

        // If a header is absent, or the model's has no revision (0), both must be the same.
        let (Some(revision), Some(own @ 1..)) = (actual, expected) else {
            return same(FIELD, &actual, &expected);
        };
        if revision == own || exchange.has_exact_revision() {
            return same(FIELD, &revision, &own);
        }

        // A revocation's header must include the deletion of the lease's keys. Any other header may
        // be as old as the start of the call.
        let is_revocation = matches!(exchange.request, Request::LeaseRevoke(_));
        let lowest = if is_revocation { own } else { self.call.first_state().revision };
        self.used.insert(Allowance::HeaderRevision);
        within(FIELD, revision, lowest, self.call.model.revision)
    }

    /// Compares everything but the headers, and adds the allowances that this needs to `used`.
    fn body(&mut self, actual: &Response, expected: &Response) -> FieldResult {
        let model = self.call.model;

        match (actual, expected) {
            (Response::LeaseGrant(actual), Response::LeaseGrant(expected)) => {
                let pb::LeaseGrantResponse { header: _, id, ttl, error } = actual;
                same("id", id, &expected.id)?;
                same("error", error, &expected.error)?;
                self.granted_ttl("ttl", *ttl, expected.ttl)
            }
            (Response::LeaseKeepAlive(actual), Response::LeaseKeepAlive(expected))
                if expected.ttl > 0 =>
            {
                let pb::LeaseKeepAliveResponse { header: _, id, ttl } = actual;
                same("id", id, &expected.id)?;
                self.granted_ttl("ttl", *ttl, expected.ttl)?;
                self.renewal_is_durable(*id)
            }
            (Response::LeaseTimeToLive(actual), Response::LeaseTimeToLive(expected))
                if expected.granted_ttl > 0 =>
            {
                self.time_to_live(actual, expected)
            }
            (Response::LeaseLeases(actual), Response::LeaseLeases(expected)) => {
                let ids = |leases: &[pb::LeaseStatus]| sorted(leases.iter().map(|lease| lease.id));
                same("leases", &ids(&actual.leases), &ids(&expected.leases))
            }
            (Response::Alarm(actual), Response::Alarm(expected)) => {
                let pairs = |alarms: &[pb::AlarmMember]| {
                    sorted(alarms.iter().map(|alarm| (alarm.alarm, alarm.member_id)))
                };
                same("alarms", &pairs(&actual.alarms), &pairs(&expected.alarms))
            }
            // Nothing is compared here: `learn_token` checks the token, and hashes are compared
            // between members.
            (Response::Authenticate(_), Response::Authenticate(_))
            | (Response::Hash(_), Response::Hash(_)) => Ok(()),
            (Response::HashKv(actual), Response::HashKv(expected)) => self.hash(actual, expected),
            (Response::Status(actual), Response::Status(expected)) => self.status(actual, expected),
            (Response::Snapshot(actual), Response::Snapshot(_)) => {
                let checked =
                    snapshots::check_database(&actual.blob, model, Some(self.state.index));
                checked.map(drop).map_err(|failure| Difference::Field("blob", failure.detail))
            }
            (Response::MemberPromote(actual), Response::MemberPromote(expected))
                if actual.members != expected.members =>
            {
                let mut later = model.table_changes(self.state.index);
                self.used.insert(Allowance::LaterMembers);
                if later.any(|state| state.tables.member_list().members == actual.members) {
                    return Ok(());
                }
                Err(Difference::Anywhere)
            }
            (Response::MoveLeader(_), Response::MoveLeader(_)) => self.moved_leader(),
            _ if actual.has_same_body(expected) => Ok(()),
            _ => Err(Difference::Anywhere),
        }
    }

    /// Compares the response about a lease that exists.
    fn time_to_live(
        &mut self,
        actual: &pb::LeaseTimeToLiveResponse,
        expected: &pb::LeaseTimeToLiveResponse,
    ) -> FieldResult {
        let pb::LeaseTimeToLiveResponse { header: _, id, ttl, granted_ttl, keys } = actual;
        same("id", id, &expected.id)?;
        same("keys", &sorted(keys.iter()), &sorted(expected.keys.iter()))?;

        self.granted_ttl("granted_ttl", *granted_ttl, expected.granted_ttl)?;
        self.remaining_ttl(*id, *ttl, *granted_ttl)
    }

    /// Checks that `ttl` is the `logged` one, or that a member's minimum has raised it, which uses
    /// an allowance.
    fn granted_ttl(&mut self, field: &'static str, ttl: i64, logged: i64) -> FieldResult {
        if ttl != logged && self.check.is_raised_ttl(ttl, logged) {
            self.used.insert(Allowance::MinimumTtl);
            return Ok(());
        }

        same(field, &ttl, &logged)
    }

    /// Checks that `ttl`, the time that a lease has left, is plausible. The upper bound is the
    /// granted TTL plus what a new leader adds. The lower bound is what would remain if the lease
    /// had never been renewed.
    fn remaining_ttl(&mut self, id: i64, ttl: i64, granted_ttl: i64) -> FieldResult {
        let Call { model, times, faults, now_us, .. } = *self.call;
        let deployment = &self.check.deployment;

        // A new leader adds an election timeout, and spreads out expiries: a few a second.
        let spread_s = (model.lives.len() as i64 - 1) / 3;
        let highest = granted_ttl + spread_s + deployment.election_ms_max.cast_signed() / 1_000;

        let granted_us = times.time_of(model.lives[&id].granted).unwrap_or(0);
        let lowest = if faults.any_had(MachineFault::Clock, granted_us) {
            // A clock that has jumped may have used up any amount of time, so there is no lower
            // bound.
            i64::MIN
        } else {
            // Allow one second per term: a member rounds down, and so does each checkpoint that a
            // new leader starts from.
            let elapsed_us = deployment.longest_reading_us(now_us - granted_us);
            let rounding_s = deployment.term_count as i64;
            let logged_ttl = self.state.lease(id).map_or(granted_ttl, |lease| lease.ttl);
            logged_ttl - elapsed_us.div_ceil(1_000_000).cast_signed() - rounding_s
        };

        self.used.insert(Allowance::RemainingTtl);
        within("ttl", ttl, lowest, highest)
    }

    /// Checks that a renewed lease has no checkpoint left in the log. The next leader would expire
    /// the lease by that checkpoint.
    fn renewal_is_durable(&self, id: i64) -> FieldResult {
        match self.state.lease(id) {
            Some(lease) if lease.remaining > 0 => {
                let detail = format!("renewed, but the log still has {} s left", lease.remaining);
                Err(Difference::Field("ttl", detail))
            }
            _ => Ok(()),
        }
    }

    /// Compares the revisions of a HashKV response. At the compacted revision, a member may return
    /// the hash that the compaction computed, which names the compaction before it.
    fn hash(&mut self, actual: &pb::HashKvResponse, expected: &pb::HashKvResponse) -> FieldResult {
        let pb::HashKvResponse { header: _, hash: _, compact_revision, hash_revision } = *actual;
        same("hash_revision", &hash_revision, &expected.hash_revision)?;

        if hash_revision == expected.compact_revision && compact_revision < hash_revision {
            self.used.insert(Allowance::CompactionHash);
            return Ok(());
        }
        same("compact_revision", &compact_revision, &expected.compact_revision)
    }

    /// Compares the fields that follow from the log, and checks that the others are plausible.
    /// Leader 0 means none, and the Raft index has no upper bound.
    fn status(&self, actual: &pb::StatusResponse, expected: &pb::StatusResponse) -> FieldResult {
        let pb::StatusResponse {
            header: _,
            version,
            db_size,
            leader,
            raft_index,
            raft_term,
            raft_applied_index,
            errors,
            db_size_in_use,
            is_learner,
            storage_version,
            db_size_quota,
            downgrade_info,
        } = actual;

        same("version", version, &expected.version)?;
        same("storage_version", storage_version, &expected.storage_version)?;
        same("downgrade_info", downgrade_info, &expected.downgrade_info)?;
        same("raft_term", raft_term, &expected.raft_term)?;
        same("raft_applied_index", raft_applied_index, &expected.raft_applied_index)?;

        within("raft_index", *raft_index, *raft_applied_index, u64::MAX)?;
        within("db_size_in_use", *db_size_in_use, 0, *db_size)?;
        require("db_size_quota", *db_size_quota != 0, "it is 0")?;
        require("leader", *leader == 0 || self.has_led(*leader), "that member has not led")?;
        if self.call.exchange.member.is_some() {
            same("is_learner", is_learner, &expected.is_learner)?;
        }

        let mut expected_errors = expected.errors.clone();
        if *leader == 0 {
            expected_errors.push(Error::NoLeader.to_string());
        }
        same("errors", &normalized_errors(errors), &normalized_errors(&expected_errors))
    }

    /// Checks that the target of a successful leadership transfer has led.
    fn moved_leader(&self) -> FieldResult {
        let Request::MoveLeader(request) = &self.call.exchange.request else {
            unreachable!("a response has the type of its request");
        };

        require("header", self.has_led(request.target_id), "success, but the target has not led")
    }

    /// Whether a member has led in the term of the call, or later.
    fn has_led(&self, id: u64) -> bool {
        let since = self.call.model.state(self.call.exchange.applied).tables.term;

        self.check.deployment.leaders.get(&id).is_some_and(|term| *term >= since)
    }
}

fn same<T: PartialEq + Debug>(field: &'static str, actual: &T, expected: &T) -> FieldResult {
    if actual == expected {
        return Ok(());
    }

    Err(Difference::Field(field, format!("{actual:?}, expected {expected:?}")))
}

fn within<T: Ord + Debug>(field: &'static str, actual: T, lowest: T, highest: T) -> FieldResult {
    if lowest <= actual && actual <= highest {
        return Ok(());
    }

    Err(Difference::Field(field, format!("{actual:?}, expected {lowest:?} to {highest:?}")))
}

fn require(field: &'static str, holds: bool, otherwise: &str) -> FieldResult {
    if holds { Ok(()) } else { Err(Difference::Field(field, otherwise.to_owned())) }
}

/// The order of a status's errors, and the amount of white space in them, are not specified.
fn normalized_errors(errors: &[String]) -> Vec<String> {
    sorted(errors.iter().map(|error| error.split_whitespace().collect::<Vec<_>>().join(" ")))
}

/// Sorts the items of a list whose order is not specified, so that two such lists can be compared.
fn sorted<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut items: Vec<T> = items.collect();
    items.sort();
    items
}
