//! Every response that a client receives is one of those that the model allows.
//!
//! A member admits a request by its own state. It then serves it from that state, from one that was
//! the newest during the call, or from the request's own log entry. Each gives a set of responses.
//! Any other error needs a [cause](causes), and any other difference an [allowance](allowances).

pub(crate) mod allowances;
mod causes;
mod comparison;
mod deployment;
mod entries;
mod key_limit;
mod refused_writes;
pub(crate) mod snapshots;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::fault_log::FaultLog;
use norn_node::{Credentials, Error};
use norn_proto::etcdserverpb as pb;

use self::allowances::Allowances;
use self::comparison::Difference;
pub(crate) use self::deployment::Deployment;
use super::apply_times::ApplyTimes;
use super::model::Model;
use super::model::state::{ModelState, User};
use super::model::users::ROOT;
use super::model::validation::{Consistency, consistency, validate};
use crate::event_log::api_coverage;
use crate::workload::rpc::{Request, Response};
#[cfg(not(target_family = "wasm"))]
pub(crate) use snapshots::{check_forked_database, keys_of_database};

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
    /// The ID of the member and its machine, if they are known.
    pub member: Option<u64>,
    pub machine: Option<usize>,
    /// The applied index of that member, and the lowest and highest of any.
    pub applied: u64,
    pub slowest: u64,
    pub newest: u64,
    pub sent_us: u64,
    /// When the request's connection was opened, if the simulator manages that connection.
    pub connected_us: Option<u64>,
    /// The earliest time at which a server may take the client's deadline for expired.
    pub deadline_us: Option<u64>,
}

/// How a call has ended without a response.
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(not(madsim), allow(dead_code))]
pub(crate) enum CallFailure {
    Status(Error),
    /// A status with a message that no node returns.
    Unknown(String),
    /// The connection has broken, or the stream was reset.
    Broken,
    /// The server guarantees that it has not processed the request.
    Unprocessed,
}

impl CallFailure {
    /// The failure for a status with this message.
    #[cfg(madsim)]
    pub(crate) fn from_message(message: String) -> CallFailure {
        if let Some(error) = Error::FIXED.iter().find(|error| error.to_string() == message) {
            return CallFailure::Status(error.clone());
        }

        // etcd's clients retry even a write after this message of the proxy.
        if message == "there is no connection available" {
            return CallFailure::Unprocessed;
        }

        // Storage errors name their file, unless they have ended a download.
        let error = Error::Storage(message.clone());
        let is_storage_error =
            error.is_key_limit() || message.contains("member/") || message.contains("snapshot");
        if is_storage_error { CallFailure::Status(error) } else { CallFailure::Unknown(message) }
    }
}

/// What has happened in a run besides its log, until now.
#[derive(Clone, Copy)]
pub(crate) struct Circumstances<'a> {
    pub now_us: u64,
    pub faults: &'a FaultLog,
    pub times: &'a ApplyTimes,
}

/// A call that has just ended, with all that its result may depend on.
#[derive(Clone, Copy)]
struct Call<'a> {
    exchange: &'a Exchange,
    model: &'a Model,
    now_us: u64,
    faults: &'a FaultLog,
    times: &'a ApplyTimes,
}

impl<'a> Call<'a> {
    /// The oldest state in which a member may have admitted the call.
    fn first_state(&self) -> ModelState<'a> {
        self.model.state(self.exchange.first_local_index())
    }
}

#[derive(Default)]
pub(crate) struct ResponseCheck {
    pub deployment: Deployment,
    cluster_id: Option<u64>,
    /// By the index of each entry that is assigned to an earlier response: all entries that would
    /// fit that response. No entry is assigned to two responses.
    claimed: BTreeMap<u64, Vec<u64>>,
    tokens: BTreeMap<String, Token>,
    passwords: entries::Passwords,
    refused: refused_writes::RefusedWrites,
    /// The times at which the last two membership changes were sent.
    changes_sent_us: Vec<u64>,
    /// The times at which all requests were sent, in order.
    requests_sent_us: Vec<u64>,
}

/// A token that a login has returned.
struct Token {
    user: String,
    /// The index of the entry that has issued it.
    issued: u64,
    /// When its login was sent. No member has started its TTL earlier.
    requested_us: u64,
    /// By member: when the last call was sent that has restarted its TTL there.
    used_us: BTreeMap<u64, u64>,
}

type Outcome = Result<Response, Error>;

/// The closest of the outcomes that the model allows.
struct Closest {
    /// The index of its state.
    index: u64,
    expected: Outcome,
    difference: Difference,
}

/// The allowances under which the model explains an outcome. The error is `None` if the request
/// needs an entry, and the log has none.
type Explanation = Result<Allowances, Option<Box<Closest>>>;

impl ResponseCheck {
    /// Records a request that is being sent. Call this whether or not its client will wait for the
    /// response.
    pub(crate) fn on_sent(&mut self, exchange: &Exchange) {
        self.refused.on_sent(exchange);
        self.requests_sent_us.push(exchange.sent_us);

        if exchange.request.is_membership_change() {
            let previous = self.changes_sent_us.pop();
            self.changes_sent_us = previous.into_iter().chain([exchange.sent_us]).collect();
        }
    }

    /// Checks the result of a call as soon as its client has it.
    pub(crate) fn check(
        &mut self,
        model: &Model,
        circumstances: Circumstances<'_>,
        exchange: &Exchange,
        result: &Result<Bytes, CallFailure>,
    ) -> CheckResult {
        let Circumstances { now_us, faults, times } = circumstances;
        let call = Call { exchange, model, now_us, faults, times };
        let request = &exchange.request;

        // A rejected watch arrives as a successful response, which is turned into a failure here.
        let result = match result {
            Ok(body) => match outcome_of(request, body) {
                Some(outcome) => outcome.map_err(CallFailure::Status),
                None => return Err(call.failure(MODEL_ALLOWS, &format!("malformed: {body:?}"))),
            },
            Err(failure) => Err(failure.clone()),
        };

        let error = match &result {
            Err(CallFailure::Status(error)) => Some(error),
            _ => None,
        };
        api_coverage::record(request.message_name(), || request.encode(), error);
        self.refused.check(model, exchange, result.as_ref().err())?;

        let allowances = match result {
            Ok(response) => self.check_response(&call, response)?,
            Err(failure) => self.check_failure(&call, failure)?,
        };
        api_coverage::record_allowances(allowances.iter().map(allowances::Allowance::name));
        Ok(())
    }

    /// The index of the newest entry that explains a response.
    #[cfg(all(test, not(madsim)))]
    pub(crate) fn last_claimed(&self) -> u64 {
        self.claimed.keys().last().copied().unwrap_or(0)
    }

    /// Checks a successful response and its header, and records the use of its token. Returns the
    /// allowances that the response needs.
    fn check_response(
        &mut self,
        call: &Call<'_>,
        response: Response,
    ) -> Result<Allowances, Failure> {
        let header = response.header().copied();
        let actual = Ok(response);
        let allowances = self
            .explain(call, &actual)
            .map_err(|closest| call.failure(MODEL_ALLOWS, &describe(&actual, closest)))?;

        let revision = header.map_or(0, |header| header.revision);
        if key_limit::must_be_exceeded(&self.deployment, call, revision) {
            return Err(call.failure("A prefix gets no more keys than its limit.", "it succeeded"));
        }
        if let Some(header) = header.filter(|header| !self.is_valid_header(call, header)) {
            let invariant = "A response names its cluster, member and term.";
            return Err(call.failure(invariant, &format!("{header:?}")));
        }

        self.record_token_use(call);
        Ok(allowances)
    }

    /// Checks that the log or a cause outside it explains a failed call. Returns the allowances
    /// used.
    fn check_failure(
        &mut self,
        call: &Call<'_>,
        failure: CallFailure,
    ) -> Result<Allowances, Failure> {
        // An error that the log explains needs no allowance, so that is tried first.
        let mut mismatch = None;
        if let CallFailure::Status(error) = &failure {
            let actual = Err(error.clone());
            match self.explain(call, &actual) {
                Ok(allowances) => return Ok(allowances),
                Err(closest) => mismatch = Some((actual, closest)),
            }
        }

        if let Some(cause) = self.cause_of(call, &failure) {
            return Ok(cause.into());
        }

        let mut detail = format!("{failure:?}: no fault, limit or concurrent call explains it");
        if let Some((actual, closest @ Some(_))) = mismatch {
            detail += &format!("\n{}", describe(&actual, closest));
        }
        Err(call.failure("Every error has a cause.", &detail))
    }

    /// Looks for a state or an entry of the log that gives this outcome. An entry that is found is
    /// claimed, so that it explains no other response.
    fn explain(&mut self, call: &Call<'_>, actual: &Outcome) -> Explanation {
        let Call { exchange, model, .. } = *call;

        // Collect the states in which the call may have been admitted. Usually only changes of the
        // tables matter, but the permissions of a lease call depend on the lease's keys, which any
        // entry may change.
        let first = exchange.first_local_index();
        let states: Vec<_> = if exchange.is_lease_call() && model.users.revision > 1 {
            (first..=model.applied).map(|index| model.state(index)).collect()
        } else {
            model.table_changes(first).collect()
        };

        // Each of these states either refuses the request, or admits it as that of some user.
        let mut users = BTreeSet::new();
        let mut refusal = None;
        for state in states {
            let admitted = self.identify(&state, exchange);
            let errors = self.refusals(&state, exchange, &admitted);
            if actual.as_ref().is_err_and(|error| errors.contains(error)) {
                return Ok(Allowances::default());
            }

            if let Some(error) = errors.into_iter().next() {
                let difference = Difference::Anywhere;
                refusal = Some(Closest { index: state.index, expected: Err(error), difference });
            } else if let Ok(user) = admitted {
                users.insert(user.name);
            }
        }
        if users.is_empty() {
            return Err(refusal.map(Box::new));
        }

        match consistency(&exchange.request) {
            Consistency::Logged => self.find_entry(call, &users, actual),
            Consistency::Linearizable => self.find_state(call, exchange.newest, actual),
            Consistency::Local => self.find_state(call, exchange.applied, actual),
        }
    }

    /// Looks for a state from the entry `oldest` on in which a read has this outcome.
    fn find_state(&self, call: &Call<'_>, oldest: u64, actual: &Outcome) -> Explanation {
        let Call { exchange, model, .. } = *call;
        let header = actual.as_ref().ok().and_then(Response::header);
        let revision =
            header.map(|header| header.revision).filter(|_| exchange.has_exact_revision());

        let mut closest = None;
        for state in (oldest..=model.applied).rev().map(|index| model.state(index)) {
            // A state with another revision cannot match, and is skipped. The oldest is still
            // compared if the failure's report would otherwise have no state to show.
            let may_match = revision.is_none_or(|revision| revision == state.revision);
            if !may_match && (state.index > oldest || closest.is_some()) {
                continue;
            }

            let expected = self.read(&state, exchange, actual.is_ok());
            match self.compare(call, &state, actual, &expected) {
                Ok(allowances) => return Ok(allowances),
                Err(difference) => {
                    closest.get_or_insert(Closest { index: state.index, expected, difference });
                }
            }
        }

        Err(closest.map(Box::new))
    }

    /// Records that a member has restarted the TTL of a simple token. That is certain if the member
    /// has served a read or a write of keys while authentication was enabled.
    fn record_token_use(&mut self, call: &Call<'_>) {
        let exchange = call.exchange;
        let Credentials::Token(text) = &exchange.credentials else { return };
        let Some(member) = exchange.member else { return };

        let mut states = call.model.table_changes(exchange.applied);
        let is_checked = matches!(exchange.request, Request::Range(_) | Request::Put(_))
            && states.all(|state| state.tables.auth.is_enabled);
        if is_checked
            && !is_jwt(text)
            && let Some(token) = self.tokens.get_mut(&**text)
        {
            token.used_us.insert(member, exchange.sent_us);
        }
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

        // Members may have different limits. Only a request above the largest must be refused.
        let bytes = request.encode().len();
        let is_too_large = self.deployment.request_limits.last().is_some_and(|max| bytes > *max);

        let mut errors = Vec::new();
        if is_refused {
            errors.push(Error::NotSupportedForLearner);
        }
        if let Err(error) = validate(request) {
            errors.push(error);

            // As in etcd, a watch's permission is checked before its range.
            if let (Request::Watch(_), Ok(user)) = (request, user)
                && let Err(error) = state.check_permissions(request, user)
            {
                errors.push(error);
            }
        }
        if let Err(error) = user.clone().and_then(|user| state.admit(request, &user)) {
            errors.push(error);
        }
        if is_too_large {
            errors.push(Error::RequestTooLarge);
        }
        errors
    }

    /// The outcome of a request that needs no entry, if it is served from this state. `is_served`
    /// says whether the actual call has succeeded.
    fn read(&self, state: &ModelState<'_>, exchange: &Exchange, is_served: bool) -> Outcome {
        use Request::{Downgrade, Hash, HashKv, MemberList, RangeStream, Snapshot};
        // Some requests are authorized on arrival, and may be served much later. They are evaluated
        // as root, so that later changes of permissions do not affect them.
        let is_authorized = match exchange.request {
            MemberList(_) | Downgrade(_) | Hash(_) | HashKv(_) | Snapshot(_) => true,
            RangeStream(_) if is_served && exchange.path == Path::Node => {
                self.was_permitted(state.model, exchange)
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

    /// Whether the caller had the permissions for its request at some time during the call.
    fn was_permitted(&self, model: &Model, exchange: &Exchange) -> bool {
        model.table_changes(exchange.applied).any(|state| {
            let user = self.identify(&state, exchange);
            user.is_ok_and(|user| state.check_permissions(&exchange.request, &user).is_ok())
        })
    }

    /// The user that the credentials stand for in a state. Fails for a token that is unknown, not
    /// issued yet or invalidated.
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

        let Token { user: name, issued, .. } =
            self.tokens.get(&**token).ok_or(Error::InvalidAuthToken)?;
        if is_jwt(token) {
            let is_old = state.model.state(*issued).tables.auth.revision < auth.revision;
            return if is_old { Err(Error::AuthOldRevision) } else { user(name) };
        }
        // Disabling authentication ends all tokens, but only on a member that has applied that
        // entry itself: a snapshot does not show that authentication was disabled for a while.
        let base = exchange.member.and_then(|id| self.deployment.bases.get(&id));
        let has_ended = state.model.token_ends.iter().any(|(at, of)| {
            let is_known = of.as_ref().map_or(base.is_some_and(|base| at > base), |of| of == name);
            is_known && issued < at && *at <= state.index
        });
        if has_ended || *issued > state.index { Err(Error::InvalidAuthToken) } else { user(name) }
    }

    /// Whether a header names the cluster, the call's member and a term during the call. The first
    /// header sets the expected cluster ID. `norn-client` drops these fields, so its calls pass.
    fn is_valid_header(&mut self, call: &Call<'_>, header: &pb::ResponseHeader) -> bool {
        let Call { exchange, model, .. } = *call;
        if exchange.path == Path::Library {
            return true;
        }

        let cluster_id = *self.cluster_id.get_or_insert(header.cluster_id);
        let first_term = model.state(exchange.applied).tables.term;
        let last_term = model.state(model.applied).tables.term;

        header.cluster_id == cluster_id
            && header.cluster_id != 0
            && exchange.member.map_or(header.member_id != 0, |id| id == header.member_id)
            && (first_term..=last_term).contains(&header.raft_term)
    }
}

const MODEL_ALLOWS: &str = "A response is one that the model allows.";

impl Call<'_> {
    /// A failure that names the request, its caller, and the entries during which it ran.
    fn failure(&self, invariant: &'static str, problem: &str) -> Failure {
        let Exchange { request, credentials, path, member, applied, newest, sent_us, .. } =
            self.exchange;
        let member = member.map_or("a member".to_owned(), |id| format!("member {id:x}"));

        let detail = format!(
            "{request:?}\nby {credentials:?} to {member} at entry {applied} ({path:?}), during the \
             entries {newest} to {}, from {sent_us} to {} us\n{problem}",
            self.model.applied, self.now_us
        );
        Failure::new(invariant, detail)
    }
}

fn describe(actual: &Outcome, closest: Option<Box<Closest>>) -> String {
    let Some(closest) = closest else {
        return format!("no entry of the log has this request, but it got {actual:?}");
    };

    let difference = closest.difference.describe(actual, &closest.expected);
    format!("compared with entry {}, {difference}", closest.index)
}

impl Exchange {
    /// Whether a follower passes the request on to the leader, which checks it again.
    fn is_forwarded(&self) -> bool {
        self.is_lease_call() || matches!(self.request, Request::MemberPromote(_))
    }

    fn is_lease_call(&self) -> bool {
        matches!(self.request, Request::LeaseKeepAlive(_) | Request::LeaseTimeToLive(_))
    }

    /// The oldest applied index at which the call may have been examined. A forwarded call reaches
    /// another member, which may be the slowest.
    fn first_local_index(&self) -> u64 {
        let reaches_leader = self.is_forwarded() && self.path != Path::Node;

        if reaches_leader { self.slowest.min(self.applied) } else { self.applied }
    }

    /// Whether the header must have the revision of the state that the request was served from.
    /// Other headers may have any revision that the member had during the call.
    fn has_exact_revision(&self) -> bool {
        use Request::{DeleteRange, Put, Range, RangeStream, Txn, Watch};
        matches!(
            self.request,
            Range(_) | RangeStream(_) | Put(_) | DeleteRange(_) | Txn(_) | Watch(_)
        )
    }

    fn is_at_learner(&self, state: &ModelState<'_>) -> bool {
        self.member
            .and_then(|id| state.tables.members.get(&id))
            .is_some_and(|member| member.is_learner)
    }
}

fn is_jwt(token: &str) -> bool {
    token.matches('.').count() == 2
}

/// Decodes a response. `None` if it is malformed. A rejected watch becomes an error: its first
/// response is both created and canceled, with the watch ID -1.
fn outcome_of(request: &Request, body: &Bytes) -> Option<Outcome> {
    Some(match request.decode_response(body.clone())? {
        Response::Watch(r) if r.created && r.canceled && r.watch_id == -1 => {
            let reason =
                Error::FIXED.iter().find(|error| r.cancel_reason.ends_with(&error.to_string()));
            Err(reason.cloned().unwrap_or(Error::WatchCanceled))
        }
        response => Ok(response),
    })
}
