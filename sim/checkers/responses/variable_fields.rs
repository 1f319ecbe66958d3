//! The fields of responses that depend on more than the log, each with the values that it may have.

use norn_node::Error;
use norn_proto::etcdserverpb as pb;

use super::{Exchange, Outcome, ResponseCheck, snapshots};
use crate::checkers::model::Model;
use crate::checkers::model::state::ModelState;
use crate::workload::rpc::{Request, Response};

impl ResponseCheck {
    /// The outcome, in which each variable field that has an allowed value has the expected one.
    pub(super) fn comparable(
        &self,
        state: &ModelState<'_>,
        exchange: &Exchange,
        actual: &Outcome,
        expected: &Outcome,
    ) -> Outcome {
        let mut actual = actual.clone()?;
        let model = state.model;
        let Ok(expected) = expected else {
            // The hash that a compaction has computed stays available.
            let is_kept = match (&exchange.request, &actual, expected) {
                (Request::HashKv(sent), Response::HashKv(r), Err(Error::Compacted)) => {
                    r.hash_revision == sent.revision && r.compact_revision < r.hash_revision
                }
                _ => false,
            };
            return if is_kept { expected.clone() } else { Ok(actual) };
        };
        let wanted = expected.clone().header_mut().map_or(0, |header| header.revision);
        if let Some(header) = actual.header_mut() {
            let is_own = matches!(exchange.request, Request::LeaseRevoke(_));
            let lowest =
                if is_own { wanted } else { model.state(exchange.first_local_index()).revision };
            let is_variable = wanted > 0 && !exchange.has_exact_revision();
            let is_allowed = is_variable && (lowest..=model.revision).contains(&header.revision);
            let revision = if is_allowed { wanted } else { header.revision };
            *header = pb::ResponseHeader { revision, ..Default::default() };
        }
        self.accept_fields(state, exchange, &mut actual, expected);
        Ok(actual)
    }

    /// Whether a member's minimum turns the `requested` TTL into this one.
    pub(super) fn is_raised_ttl(&self, ttl: i64, requested: i64) -> bool {
        self.deployment.ttl_minimums.iter().any(|minimum| ttl == requested.max(*minimum))
    }

    fn accept_ttl(&self, ttl: &mut i64, expected: i64) {
        if self.is_raised_ttl(*ttl, expected) {
            *ttl = expected;
        }
    }

    fn accept_fields(
        &self,
        state: &ModelState<'_>,
        exchange: &Exchange,
        actual: &mut Response,
        expected: &Response,
    ) {
        match (actual, expected) {
            (Response::LeaseGrant(r), Response::LeaseGrant(wanted)) => {
                self.accept_ttl(&mut r.ttl, wanted.ttl);
            }
            (Response::LeaseKeepAlive(r), Response::LeaseKeepAlive(wanted)) if wanted.ttl > 0 => {
                self.accept_ttl(&mut r.ttl, wanted.ttl);
            }
            (Response::LeaseTimeToLive(r), Response::LeaseTimeToLive(wanted))
                if wanted.granted_ttl > 0 =>
            {
                // A new leader adds an election timeout, and spreads out expiries: a few a second.
                let spread_s = (state.model.lives.len() as i64 - 1) / 3;
                if (r.ttl - r.granted_ttl - spread_s) * 1_000
                    <= self.deployment.election_ms_max as i64
                {
                    r.ttl = 0;
                }
                self.accept_ttl(&mut r.granted_ttl, wanted.granted_ttl);
                r.keys.sort();
            }
            (Response::LeaseLeases(r), _) => r.leases.sort_by_key(|lease| lease.id),
            (Response::Alarm(r), _) => r.alarms.sort_by_key(|alarm| (alarm.alarm, alarm.member_id)),
            (Response::Authenticate(r), _) => r.token.clear(),
            (Response::Status(r), Response::Status(wanted)) => {
                self.accept_status(state.model, r, wanted, exchange);
            }
            // Hashes are compared between members.
            (Response::Hash(r), _) => r.hash = 0,
            (Response::HashKv(r), Response::HashKv(wanted)) => {
                r.hash = 0;
                if r.hash_revision == wanted.compact_revision
                    && r.compact_revision < r.hash_revision
                {
                    r.compact_revision = wanted.compact_revision;
                }
            }
            (Response::Snapshot(r), _)
                if snapshots::check_database(&r.blob, state.model, Some(state.index)).is_ok() =>
            {
                r.blob.clear();
            }
            // A follower lists the members after the leader has promoted the learner.
            (Response::MemberPromote(r), Response::MemberPromote(wanted)) => {
                let mut later = state.model.table_changes(state.index);
                if later.any(|later| later.tables.member_list().members == r.members) {
                    r.members = wanted.members.clone();
                }
            }
            (Response::MoveLeader(r), _) => {
                let model = state.model;
                let has_led =
                    |r: &pb::MoveLeaderRequest| self.has_led(model, exchange, r.target_id);
                if !matches!(&exchange.request, Request::MoveLeader(request) if has_led(request)) {
                    // No state has this response.
                    r.header = Some(Default::default());
                }
            }
            _ => {}
        }
    }

    /// Whether a member has led in the term of the call, or later.
    fn has_led(&self, model: &Model, exchange: &Exchange, id: u64) -> bool {
        let since = model.state(exchange.applied).tables.term;
        self.deployment.leaders.get(&id).is_some_and(|term| *term >= since)
    }

    fn accept_status(
        &self,
        model: &Model,
        r: &mut pb::StatusResponse,
        wanted: &pb::StatusResponse,
        exchange: &Exchange,
    ) {
        let no_leader = Error::NoLeader.to_string();
        let has_no_leader = r.errors.extract_if(.., |error| *error == no_leader).count() > 0;
        if has_no_leader == (r.leader == 0)
            && (has_no_leader || self.has_led(model, exchange, r.leader))
        {
            r.leader = 0;
        } else if r.leader == 0 {
            r.errors.push("no leader, and no error that says so".to_owned());
        }
        // The amount of white space is not specified.
        r.errors
            .iter_mut()
            .for_each(|it| *it = it.split_whitespace().collect::<Vec<_>>().join(" "));
        r.errors.sort();
        if r.raft_index >= r.raft_applied_index {
            r.raft_index = 0;
        }
        if (0..=r.db_size).contains(&r.db_size_in_use) && r.db_size_quota != 0 {
            r.db_size = 0;
            r.db_size_in_use = 0;
            r.db_size_quota = 0;
        }
        if exchange.member.is_none() {
            r.is_learner = wanted.is_learner;
        }
    }
}
