//! Generates calls of the whole API, beside those of the workloads' clients.
//!
//! Request, caller, member and the client's behaviour are drawn independently. The cluster tier
//! adds the entry point.

#[cfg(all(test, not(madsim)))]
mod against_etcd;
mod related;
mod requests;
mod users;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use norn_harness::failure::CheckResult;
use norn_harness::rng::Rng;
use norn_node::Error;
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

#[cfg(madsim)]
pub(crate) use self::requests::UNKNOWN_MEMBER;
pub(crate) use self::users::ROOT_PASSWORD;
use super::MemberView;
use crate::checkers::invariants::watch;
use crate::checkers::model::Model;
use crate::checkers::model::validation::{Consistency, consistency};
use crate::event_log::watch_history::WatchHistory;
use crate::run_plan::options::Options;
use crate::workload::rpc::Request;

/// Typical time between two calls.
const CALL_INTERVAL_US: u64 = 15_000;
const REPEAT_PERMILLE: u64 = 600;
/// Tokens of each user that callers remember. All but the last may have become invalid.
const TOKENS_MAX: usize = 3;

/// What a tier and its deployment allow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Abilities {
    /// Number of users besides root. 0: authentication stays off.
    pub non_root_users: usize,
    /// Whether a non-root user can present a certificate.
    pub has_guest_certificates: bool,
    /// Whether a caller can present no credentials.
    pub allows_anonymous: bool,
    /// Whether the members and their peer URLs stay the same.
    pub has_fixed_members: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    Root,
    Certificate(String),
    Token(Arc<str>),
    Anonymous,
}

#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub number: u64,
    /// The member, when the call was drawn.
    pub target: MemberView,
    pub request: Request,
    pub caller: Caller,
    /// When the client gives up.
    pub cancel_after_us: Option<u64>,
}

pub(crate) struct CallGenerator {
    rng: Rng,
    abilities: Abilities,
    drawn: u64,
    /// The attempts to draw a call of the fault phase, by which `--less calls=` numbers them.
    attempts: usize,
    /// Whether the next call is sent while the one before is still in flight.
    is_burst: bool,
    /// The last call, if it needs no log entry. A burst may repeat it, because members batch those.
    repeatable: Option<Call>,
    /// By user, oldest first.
    tokens: BTreeMap<String, Vec<Arc<str>>>,
    /// The leases that were granted to these callers.
    leases: Vec<i64>,
    /// Calls that must be served and have not been, by number.
    unserved: BTreeMap<u64, String>,
    /// The number of the call that a role waits for, and its result once it has one.
    awaited: Option<(u64, Option<Result<Bytes, Error>>)>,
}

impl CallGenerator {
    pub(crate) fn new(options: &Options, abilities: Abilities) -> CallGenerator {
        CallGenerator {
            rng: options.rng_for("calls"),
            abilities,
            drawn: 0,
            attempts: 0,
            is_burst: false,
            repeatable: None,
            tokens: BTreeMap::new(),
            leases: Vec::new(),
            unserved: BTreeMap::new(),
            awaited: None,
        }
    }

    /// Whether the run's other clients can work while authentication is enabled.
    pub(crate) fn may_enable_authentication(&self) -> bool {
        self.abilities.non_root_users > 0
    }

    /// Makes a call whose result [`CallGenerator::awaited_result`] will return.
    pub(crate) fn call_to_await(
        &mut self,
        target: MemberView,
        request: Request,
        caller: Caller,
    ) -> Call {
        let call = Call { caller, ..self.call_of_root(target, request) };
        self.awaited = Some((call.number, None));
        call
    }

    /// `None` unless the call with this number is awaited, and has ended.
    pub(crate) fn awaited_result(&self, number: u64) -> Option<Result<Bytes, Error>> {
        self.awaited.clone().filter(|(awaited, _)| *awaited == number)?.1
    }

    /// Whether this run has such calls in its fault phase.
    pub(crate) fn is_active(&self, options: &Options) -> bool {
        options.has_inspector || self.abilities.non_root_users > 0
    }

    /// Time until the next call is drawn.
    pub(crate) fn pause_us(&mut self, options: &Options) -> u64 {
        self.is_burst = self.rng.chance_permille(options.burst_permille());
        let typical_us =
            if self.is_burst { options.latency_us + options.disk_us } else { CALL_INTERVAL_US };
        self.rng.heavy_tailed(typical_us.min(CALL_INTERVAL_US))
    }

    /// Draws a call of the fault phase, to one of the members that run. A reduced run also draws
    /// the calls that it leaves out, so that the later ones stay as they are.
    pub(crate) fn draw(
        &mut self,
        options: &Options,
        model: &Model,
        members: &[MemberView],
    ) -> Option<Call> {
        let is_kept = options.less.keeps_call(self.attempts);
        self.attempts += 1;

        let running: Vec<_> = members.iter().filter(|member| member.status.is_some()).collect();
        let mut target = **running.get(self.rng.below(running.len().max(1) as u64) as usize)?;

        let (request, caller) = match self.draw_repetition() {
            Some(last) => {
                target = **running.iter().find(|member| member.node == last.target.node)?;
                (last.request, last.caller)
            }
            None => self.draw_request(options, model),
        };
        let delays_us = 4 * (options.latency_us + options.disk_us);
        let cancel_after_us = self.rng.chance_permille(80).then(|| self.rng.below(delays_us));
        let call = Call { caller, cancel_after_us, ..self.call_of_root(target, request) };
        let is_unlogged = consistency(&call.request) != Consistency::Logged;
        self.repeatable = is_unlogged.then(|| call.clone());
        is_kept.then_some(call)
    }

    /// Decides whether the last read is sent again: with a variation, or unchanged in a burst.
    fn draw_repetition(&mut self) -> Option<Call> {
        let last = self.repeatable.take()?;
        if !self.rng.chance_permille(REPEAT_PERMILLE) {
            return None;
        }

        match related::vary(&last.request, &mut self.rng) {
            Some(request) => Some(Call { request, ..last }),
            None => self.is_burst.then_some(last),
        }
    }

    /// Draws an inspection that a member of a healthy majority must serve.
    pub(crate) fn draw_required(&mut self, model: &Model, target: MemberView) -> Call {
        let request = self.draw_inspection(model);
        let call = self.call_of_root(target, request);
        self.unserved.insert(call.number, format!("{call:?}\nno response"));
        call
    }

    pub(crate) fn call_of_root(&mut self, target: MemberView, request: Request) -> Call {
        self.drawn += 1;
        Call {
            number: self.drawn - 1,
            target,
            request,
            caller: Caller::Root,
            cancel_after_us: None,
        }
    }

    /// Number of the next call.
    pub(crate) fn next_number(&self) -> u64 {
        self.drawn
    }

    /// Describes the first of these calls that must be served and has not been.
    pub(crate) fn first_unserved(&self, numbers: Range<u64>) -> Option<String> {
        self.unserved.range(numbers).next().map(|(_, description)| description.clone())
    }

    /// Takes arguments for later calls from a response.
    pub(crate) fn on_response(&mut self, call: &Call, result: &Result<Bytes, Error>) {
        if let Some((number, awaited)) = &mut self.awaited
            && *number == call.number
        {
            *awaited = Some(result.clone());
        }

        match (&call.request, result.clone()) {
            (Request::Authenticate(r), Ok(body)) => {
                let tokens = self.tokens.entry(r.name.clone()).or_default();
                tokens.extend(
                    pb::AuthenticateResponse::decode(body).map(|response| response.token.into()),
                );
                tokens.drain(..tokens.len().saturating_sub(TOKENS_MAX));
            }
            (Request::LeaseGrant(_), Ok(body)) => {
                self.leases
                    .extend(pb::LeaseGrantResponse::decode(body).map(|response| response.id));
            }
            _ => {}
        }
        match result {
            // The core tier has no server that would forward a call to the leader.
            Ok(_) | Err(Error::UserNotFound | Error::RoleNotFound | Error::NotPrimaryLessor) => {
                self.unserved.remove(&call.number);
            }
            Err(error) => {
                let description = self.unserved.get_mut(&call.number);
                description.into_iter().for_each(|text| *text = format!("{call:?}\n{error}"));
            }
        }
    }
}

/// A generated watch. It reads the history that existed when it was created.
#[derive(Debug)]
pub(crate) struct HistoryWatch {
    history: WatchHistory,
    has_previous: bool,
    /// The revision of the last event that it waits for. 0: none.
    until: i64,
}

impl HistoryWatch {
    pub(crate) fn new(node: usize, r: &pb::WatchCreateRequest, model: &Model) -> HistoryWatch {
        let key = Some(if r.key.is_empty() { "\0".into() } else { r.key.clone() });
        let end = r.range_end.clone();
        let start = r.start_revision;
        let no_put = r.filters.contains(&0);
        let no_delete = r.filters.contains(&1);
        let history =
            WatchHistory { node, key, end, start, no_put, no_delete, ..Default::default() };
        // Of the first revision, a compaction may have left nothing to deliver.
        let mut events = model.events.range(start.max(0) + 1..).flat_map(|(_, events)| events);
        let last = events.rfind(|kv| start > 0 && history.matches(kv));
        HistoryWatch {
            has_previous: r.prev_kv,
            until: last.map_or(0, |kv| kv.mod_revision),
            history,
        }
    }

    pub(crate) fn is_new(&self) -> bool {
        self.history.responses.is_empty()
    }

    /// Adds a response, and returns whether it was the last.
    pub(crate) fn receive(&mut self, mut response: pb::WatchResponse) -> bool {
        if let Some(part) = self.history.responses.pop_if(|last| last.fragment) {
            response.events.splice(..0, part.events);
        }
        let reached = response.events.last().and_then(|event| event.kv.as_ref());
        let is_complete = reached.map_or(0, |kv| kv.mod_revision) >= self.until;
        let is_last = response.canceled || (is_complete && !response.fragment);
        self.history.responses.push(response);
        is_last
    }

    pub(crate) fn check(mut self, model: &Model) -> CheckResult {
        self.history.responses.pop_if(|last| last.fragment);
        self.history.responses.retain(|response| !(response.created && response.canceled));

        let expectation = watch::Expectation { until: None, has_previous: self.has_previous };
        watch::check_now(&self.history, model, expectation)
    }
}

/// The request that creates a watch on a stream.
pub(crate) fn create_watch(request: &pb::WatchCreateRequest) -> Bytes {
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(request.clone()));
    pb::WatchRequest { request_union }.encode_to_vec().into()
}
