//! Every response that a client receives is one of those that the model allows.
//!
//! A member admits a request by its own state. It then serves it from that state, from one that was
//! the newest during the call, or from the request's own log entry. Each gives a set of responses.

mod circumstances;
mod entries;
mod refused_writes;
mod snapshots;
mod variable_fields;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_node::{Credentials, Error};
use norn_proto::etcdserverpb as pb;

use super::model::Model;
use super::model::state::{ModelState, User};
use super::model::users::ROOT;
use super::model::validation::{Consistency, consistency, validate};
use crate::event_log::api_coverage;
use crate::event_log::difference::first_difference;
use crate::event_log::history::{CheckResult, Failure};
use crate::workload::rpc::{Request, Response};
pub(crate) use snapshots::check_database;
#[cfg(not(target_family = "wasm"))]
pub(crate) use snapshots::check_forked_database;

/// What lies between a client and the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(madsim), allow(dead_code))]
pub(crate) enum Path {
    /// Nothing: passwords are not checked, and calls are not forwarded.
    Node,
    Server,
    /// A proxy, which may respond from its cache.
    Proxy,
    /// `norn-client`, which logs in by itself, and keeps only the revision of a header.
    Library,
}

/// A request, and what was known when it was sent.
#[derive(Clone, Debug)]
pub(crate) struct Exchange {
    pub request: Request,
    pub credentials: Credentials,
    pub path: Path,
    /// The ID of the member, if it is known.
    pub member: Option<u64>,
    /// The applied index of that member, and the lowest and highest of any.
    pub applied: u64,
    pub slowest: u64,
    pub newest: u64,
}

/// What responses depend on besides the log.
#[derive(Default)]
pub(crate) struct Deployment {
    /// The values of the shortest lease TTL, and of the request size limit, that members have had.
    pub ttl_minimums: BTreeSet<i64>,
    pub request_limits: BTreeSet<usize>,
    pub election_ms_max: u64,
    /// Whether it is known that no quota is small and no disk has been full.
    pub has_ample_space: bool,
    /// By member: the index from which on it has applied every entry since its start.
    pub bases: BTreeMap<u64, u64>,
    /// By member: the last term that it has led.
    pub leaders: BTreeMap<u64, u64>,
}

#[derive(Default)]
pub(crate) struct ResponseCheck {
    pub deployment: Deployment,
    cluster_id: Option<u64>,
    /// The entries that explain earlier responses, each with all that would. None explains two.
    claimed: BTreeMap<u64, Vec<u64>>,
    /// The user of each token, and the index of the entry that issued it.
    tokens: BTreeMap<String, (String, u64)>,
    passwords: entries::Passwords,
    refused: refused_writes::RefusedWrites,
}

type Outcome = Result<Response, Error>;

/// The closest of the outcomes that the model allows, with the index of its state.
type Mismatch = Option<Box<(u64, Outcome)>>;

impl ResponseCheck {
    /// Checks a response as soon as its client has it.
    pub(crate) fn check(
        &mut self,
        model: &Model,
        exchange: &Exchange,
        result: &Result<Bytes, Error>,
    ) -> CheckResult {
        const INVARIANT: &str = "A response is one that the model allows.";
        let Exchange { request, credentials, path, member, applied, newest, .. } = exchange;
        let context = || {
            let member = member.map_or("a member".to_owned(), |id| format!("member {id:x}"));
            let until = model.applied;
            format!(
                "{request:?}\nby {credentials:?} to {member} at entry {applied} ({path:?}), during the entries {newest} to {until}"
            )
        };
        let malformed =
            |body| Failure::new(INVARIANT, format!("{}\nmalformed: {body:?}", context()));
        let actual = match result {
            Ok(body) => outcome_of(request, body).ok_or_else(|| malformed(body))?,
            Err(error) => Err(error.clone()),
        };
        api_coverage::record(request.message_name(), || request.encode(), actual.as_ref().err());
        self.refused.check(model, exchange, &actual)?;
        let problem = match self.find(model, exchange, &actual) {
            Ok(()) => {
                return self.check_header(model, exchange, actual).map_err(|header| {
                    Failure::new(
                        "A response names its cluster, member and term.",
                        format!("{}\n{header:?}", context()),
                    )
                });
            }
            Err(None) => format!("no entry of the log has this request, but it got {actual:?}"),
            Err(Some(closest)) => {
                let (index, expected) = *closest;
                let actual = self.comparable(&model.state(index), exchange, &actual, &expected);
                format!("compared with entry {index}, {}", first_difference(&actual, &expected))
            }
        };
        Err(Failure::new(INVARIANT, format!("{}\n{problem}", context())))
    }

    /// The index of the newest entry that explains a response.
    #[cfg(all(test, not(madsim)))]
    pub(crate) fn last_claimed(&self) -> u64 {
        self.claimed.keys().last().copied().unwrap_or(0)
    }

    /// Looks for an explanation of the outcome.
    fn find(
        &mut self,
        model: &Model,
        exchange: &Exchange,
        actual: &Outcome,
    ) -> Result<(), Mismatch> {
        if actual.as_ref().is_err_and(|error| self.is_circumstantial(model, exchange, error)) {
            return Ok(());
        }
        let mut users = BTreeSet::new();
        let mut refusal = None;
        let first = exchange.first_local_index();
        // The permissions of a lease call depend on the lease's keys, which any entry may change.
        let states = match exchange.is_lease_call() && model.users.revision > 1 {
            true => (first..=model.applied).map(|index| model.state(index)).collect::<Vec<_>>(),
            false => model.table_changes(first).collect(),
        };
        for state in states {
            let admitted = self.identify(&state, exchange);
            let errors = self.refusals(&state, exchange, &admitted);
            if actual.as_ref().is_err_and(|error| errors.contains(error)) {
                return Ok(());
            }
            match errors.into_iter().next() {
                Some(error) => refusal = Some((state.index, Err(error))),
                None => users.extend(admitted.map(|user| user.name)),
            }
        }
        let from = match consistency(&exchange.request) {
            _ if users.is_empty() => return Err(refusal.map(Box::new)),
            Consistency::Logged => return self.find_entry(model, exchange, &users, actual),
            Consistency::Linearizable => exchange.newest,
            Consistency::Local => exchange.applied,
        };
        let mut closest = None;
        let revision =
            actual.clone().ok().and_then(|mut it| *it.header_mut()).map(|it| it.revision);
        for state in (from..=model.applied).rev().map(|index| model.state(index)) {
            let may_match =
                !exchange.has_exact_revision() || revision.is_none_or(|it| it == state.revision);
            if may_match || (state.index == from && closest.is_none()) {
                let expected = self.read(&state, exchange, actual.is_ok());
                if self.comparable(&state, exchange, actual, &expected) == expected {
                    return Ok(());
                }
                closest.get_or_insert((state.index, expected));
            }
        }
        Err(closest.map(Box::new))
    }

    /// The errors that are due if the request arrives in this state. Their order is unspecified.
    fn refusals(
        &self,
        state: &ModelState<'_>,
        exchange: &Exchange,
        user: &Result<User, Error>,
    ) -> Vec<Error> {
        let request = &exchange.request;
        let is_served_by_learners = match request {
            Request::Range(range) => range.serializable,
            Request::Status(_) | Request::Snapshot(_) => true,
            Request::HashKv(_) | Request::Watch(_) => exchange.path == Path::Node,
            _ => false,
        };
        let is_refused = exchange.is_at_learner(state) && !is_served_by_learners;
        let bytes = request.encode().len();
        let is_too_large = self.deployment.request_limits.last().is_some_and(|max| bytes > *max);
        let errors = [
            is_refused.then_some(Error::NotSupportedForLearner),
            validate(request).err(),
            user.clone().and_then(|user| state.admit(request, &user)).err(),
            is_too_large.then_some(Error::RequestTooLarge),
            // As in etcd, a watch's permission is checked before its range.
            (user
                .as_ref()
                .ok()
                .filter(|_| matches!(request, Request::Watch(_)) && validate(request).is_err()))
            .and_then(|user| state.check_permissions(request, user).err()),
        ];
        errors.into_iter().flatten().collect()
    }

    fn read(&self, state: &ModelState<'_>, exchange: &Exchange, is_served: bool) -> Outcome {
        let was_permitted = |earlier: ModelState<'_>| {
            let user = self.identify(&earlier, exchange);
            user.is_ok_and(|user| earlier.check_permissions(&exchange.request, &user).is_ok())
        };
        use Request::{Downgrade, Hash, HashKv, MemberList, RangeStream, Snapshot};
        // Some are authorized on arrival, and may be served much later.
        let is_authorized = match exchange.request {
            MemberList(_) | Downgrade(_) | Hash(_) | HashKv(_) | Snapshot(_) => true,
            RangeStream(_) if is_served && exchange.path == Path::Node => {
                state.model.table_changes(exchange.applied).any(was_permitted)
            }
            _ => exchange.is_forwarded(),
        };
        let root = User { name: ROOT.to_owned(), revision: state.tables.auth.revision };
        let user = if is_authorized { root } else { self.identify(state, exchange)? };
        let mut response = state.read(&exchange.request, &user)?;
        if let Response::Status(status) = &mut response {
            status.is_learner = exchange.is_at_learner(state);
        }
        Ok(response)
    }

    /// The user that the credentials stand for in a state.
    fn identify(&self, state: &ModelState<'_>, exchange: &Exchange) -> Result<User, Error> {
        let auth = &state.tables.auth;
        let user = |name: &str| Ok(User { name: name.to_owned(), revision: auth.revision });
        let token = match &exchange.credentials {
            _ if !auth.is_enabled || matches!(exchange.request, Request::Authenticate(_)) => {
                return Ok(User::default());
            }
            Credentials::Name(name) => return user(name),
            Credentials::Token(token) => token,
            _ => return Ok(User::default()),
        };
        let (name, issued) = self.tokens.get(&**token).ok_or(Error::InvalidAuthToken)?;
        if is_jwt(token) {
            let is_old = state.model.state(*issued).tables.auth.revision < auth.revision;
            return if is_old { Err(Error::AuthOldRevision) } else { user(name) };
        }
        // A snapshot does not show that authentication was disabled for a while.
        let base = exchange.member.and_then(|id| self.deployment.bases.get(&id));
        let has_ended = state.model.token_ends.iter().any(|(at, of)| {
            let is_known = of.as_ref().map_or(base.is_some_and(|base| at > base), |of| of == name);
            is_known && issued < at && *at <= state.index
        });
        if has_ended || *issued > state.index { Err(Error::InvalidAuthToken) } else { user(name) }
    }

    fn check_header(
        &mut self,
        model: &Model,
        exchange: &Exchange,
        actual: Outcome,
    ) -> Result<(), pb::ResponseHeader> {
        let header = actual.ok().and_then(|mut response| response.header_mut().take());
        let Some(header) = header.filter(|_| exchange.path != Path::Library) else { return Ok(()) };
        let terms =
            model.state(exchange.applied).tables.term..=model.state(model.applied).tables.term;
        let is_right = header.cluster_id == *self.cluster_id.get_or_insert(header.cluster_id)
            && header.cluster_id != 0
            && exchange.member.map_or(header.member_id != 0, |id| id == header.member_id)
            && terms.contains(&header.raft_term);
        if is_right { Ok(()) } else { Err(header) }
    }
}

impl Exchange {
    /// Whether a follower passes the request on to the leader, which checks it again.
    fn is_forwarded(&self) -> bool {
        self.is_lease_call() || matches!(self.request, Request::MemberPromote(_))
    }

    fn is_lease_call(&self) -> bool {
        matches!(self.request, Request::LeaseKeepAlive(_) | Request::LeaseTimeToLive(_))
    }

    fn first_local_index(&self) -> u64 {
        if self.is_forwarded() { self.slowest.min(self.applied) } else { self.applied }
    }

    /// Other headers may have any revision that the member had during the call.
    fn has_exact_revision(&self) -> bool {
        use Request::{DeleteRange, Put, Range, RangeStream, Txn, Watch};
        matches!(
            self.request,
            Range(_) | RangeStream(_) | Put(_) | DeleteRange(_) | Txn(_) | Watch(_)
        )
    }

    fn is_at_learner(&self, state: &ModelState<'_>) -> bool {
        self.member.and_then(|id| state.tables.members.get(&id)).is_some_and(|it| it.is_learner)
    }
}

fn is_jwt(token: &str) -> bool {
    token.matches('.').count() == 2
}

/// `None` if the response is malformed. A watch is rejected in its first response.
fn outcome_of(request: &Request, body: &Bytes) -> Option<Outcome> {
    Some(match request.decode_response(body.clone())? {
        Response::Watch(r) if r.created && r.canceled && r.watch_id == -1 => {
            let reason = Error::FIXED.iter().find(|it| r.cancel_reason.ends_with(&it.to_string()));
            Err(reason.cloned().unwrap_or(Error::WatchCanceled))
        }
        response => Ok(response),
    })
}
