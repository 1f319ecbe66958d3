//! Authentication workload: the steward (the auth administrator) changes users and permissions, and
//! guests (restricted users) send requests that may be denied.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use norn_node::{AuthCall, CallId, Credentials, Error, Input, Method, StreamId};
use norn_proto::etcdserverpb as pb;
use pb::watch_request::RequestUnion;
use prost::Message as _;

use super::{PendingCall, ScheduledEvent, World};
use crate::checking::invariants::permissions::{AuthAttempt, AuthTarget};
use crate::rng::{Rng, mix};
use crate::tracing::history::{OpRequest, Outcome};
use crate::tracing::record::EventKind;
use crate::workload::{self, guests};

const SETUP_PAUSE_US: u64 = 20_000;
const AUTH_CHANGE_INTERVAL_US: u64 = 300_000;
const GUEST_REQUEST_INTERVAL_US: u64 = 30_000;
/// Share of the guests' requests that are watches: one in this many.
const WATCH_ONE_IN: u64 = 8;

pub(super) struct GuestClients {
    rng: Rng,
    /// Number of setup requests that have succeeded.
    setup_done: usize,
    requests_sent: u64,
    pub(super) attempts: Vec<AuthAttempt>,
    watches: BTreeMap<StreamId, usize>,
    /// Each guest's token, and the log index at which it was issued.
    tokens: BTreeMap<String, (Arc<str>, u64)>,
}

impl GuestClients {
    pub(super) fn new(rng: Rng) -> GuestClients {
        let (watches, tokens) = (BTreeMap::new(), BTreeMap::new());
        GuestClients { rng, setup_done: 0, requests_sent: 0, attempts: Vec::new(), watches, tokens }
    }
}

impl World {
    /// Credentials of all callers that are not guests.
    pub(super) fn root_credentials(&self) -> Credentials {
        match self.options.guests {
            0 => Credentials::None,
            _ => Credentials::Name(guests::ROOT.into()),
        }
    }

    pub fn auth_attempts(&self) -> &[AuthAttempt] {
        &self.guests.attempts
    }

    /// Picks a random member. Returns `None` if it is not running.
    fn random_running_member(&mut self) -> Option<usize> {
        let node = self.guests.rng.below(self.members.len() as u64) as usize;
        self.members[node].host.is_some().then_some(node)
    }

    /// Sends the steward's next request.
    pub(super) fn send_admin_request(&mut self) {
        if self.is_healed {
            return;
        }
        let setup = guests::setup_requests(self.options.guests);
        let is_set_up = self.guests.setup_done >= setup.len();
        let pause = if is_set_up { AUTH_CHANGE_INTERVAL_US } else { SETUP_PAUSE_US };
        let pause = self.guests.rng.heavy_tailed(pause);
        self.schedule(pause, ScheduledEvent::AdminRequest);
        let Some(node) = self.random_running_member() else { return };
        let (call, body) = match setup.get(self.guests.setup_done) {
            Some(order) => order.clone(),
            None => {
                let (rng, roles) = (&mut self.guests.rng, &self.raft.model.users.roles);
                let change = guests::random_permission_change(rng, roles, self.options.guests);
                guests::random_role_change(mix(self.now)).unwrap_or(change)
            }
        };
        self.trace.record_with_detail(self.now, EventKind::Log { node }, || {
            format!("the auth admin requests {call:?}")
        });
        let waiting = PendingCall::Steward { order: self.guests.setup_done };
        self.call_as(node, waiting, Method::Auth(call), body, self.root_credentials());
    }

    pub(super) fn on_admin_response(&mut self, order: usize, result: &Result<Bytes, Error>) {
        let already_exists =
            |error: &Error| matches!(error, Error::UserAlreadyExist | Error::RoleAlreadyExist);
        if order == self.guests.setup_done && result.as_ref().err().is_none_or(already_exists) {
            self.guests.setup_done += 1;
        }
    }

    pub(super) fn send_guest_request(&mut self, guest: usize) {
        if self.is_healed {
            return;
        }
        let pause = self.guests.rng.heavy_tailed(GUEST_REQUEST_INTERVAL_US);
        self.schedule(pause, ScheduledEvent::GuestRequest { guest });
        let Some(node) = self.random_running_member() else { return };
        let name = guests::guest_name(guest);
        let (by, issued) = match self.guests.tokens.get(&name) {
            // Guests without tokens use certificates.
            None if guests::has_token(guest) => return self.authenticate_guest(node, guest),
            None => (Credentials::Name(name.as_str().into()), None),
            Some((token, issued)) => (Credentials::Token(Arc::clone(token)), Some(*issued)),
        };
        self.guests.requests_sent += 1;
        let mark = format!("{name}-{}", self.guests.requests_sent);
        let leases: Vec<i64> = self.raft.model.leases.keys().copied().collect();
        let rng = &mut self.guests.rng;
        let lease = if leases.is_empty() { 7 } else { *rng.pick(&leases) };
        let (ask, is_watch) =
            (guests::next_request(rng, &mark, lease), rng.below(WATCH_ONE_IN) == 0);
        let here = self.members[node].host.as_ref().map_or(0, |host| host.node().applied());
        // For watches and serializable reads, a member checks permissions against its local state.
        let is_local = is_watch || ask.is_serializable();
        let from = if is_local { here } else { here.max(self.raft.model.applied) };
        let visit = self.guests.attempts.len();
        let add = |wish| {
            self.guests.attempts.push(AuthAttempt {
                name,
                wish,
                token: issued,
                here,
                from,
                end: None,
            });
        };
        if let (true, OpRequest::Query(r)) = (is_watch, &ask) {
            add(AuthTarget::Watch(r.clone()));
            return self.watch_as(node, visit, r, by);
        }
        let op = self.ops.len();
        add(AuthTarget::Op(op));
        let (method, body) = workload::encode(&ask);
        self.record_op(self.clients.len(), node, ask);
        self.call_as(node, PendingCall::GuestOp { visit, op }, method, body, by);
    }

    fn authenticate_guest(&mut self, node: usize, guest: usize) {
        self.guests.requests_sent += 1;
        let (name, simple_token) =
            (guests::guest_name(guest), format!("{:016}", self.guests.requests_sent));
        let r = pb::InternalAuthenticateRequest { name, simple_token, ..Default::default() };
        let call = Method::Auth(AuthCall::Authenticate);
        let body = r.encode_to_vec().into();
        self.call_as(node, PendingCall::Password { guest }, call, body, Credentials::None);
    }

    pub(super) fn on_authenticate_response(&mut self, guest: usize, result: Result<Bytes, Error>) {
        let response = result.ok().and_then(|body| pb::AuthenticateResponse::decode(body).ok());
        let Some(token) = response.map(|response| response.token) else { return };
        // The token ends with the index of the entry before the one that issued it.
        let before = token.rsplit_once('.').and_then(|(_, index)| index.parse::<u64>().ok());
        if let Some(before) = before {
            self.guests.tokens.insert(guests::guest_name(guest), (token.into(), before + 1));
        }
    }

    fn call_as(
        &mut self,
        node: usize,
        who: PendingCall,
        method: Method,
        body: Bytes,
        by: Credentials,
    ) {
        self.next_token += 1;
        let token = self.next_token;
        self.waiting.insert(token, (node, who));
        self.turn(node, Input::Call { token: CallId(token), method, body, by });
    }

    fn watch_as(&mut self, node: usize, visit: usize, r: &pb::RangeRequest, by: Credentials) {
        self.next_token += 1;
        let stream = StreamId(self.next_token);
        self.guests.watches.insert(stream, visit);
        let (key, range_end) = (r.key.clone(), r.range_end.clone());
        let create = pb::WatchCreateRequest { key, range_end, ..Default::default() };
        let request_union = Some(RequestUnion::CreateRequest(create));
        let body = pb::WatchRequest { request_union }.encode_to_vec().into();
        let inputs = vec![Input::WatchOpen { stream, by }, Input::WatchRequest { stream, body }];
        self.turns(node, inputs);
    }

    /// Handles the first response to a guest's watch, which shows whether it is permitted, and
    /// closes the watch. Returns false if the stream is not a guest's.
    pub(super) fn on_guest_watch_response(
        &mut self,
        node: usize,
        stream: StreamId,
        response: &pb::WatchResponse,
    ) -> bool {
        let Some(visit) = self.guests.watches.remove(&stream) else { return false };
        if response.canceled && response.cancel_reason != Error::PermissionDenied.to_string() {
            // The member does not know the token: it has restarted since, or the token has expired.
            self.guests.tokens.remove(&self.guests.attempts[visit].name);
        } else {
            self.record_auth_result(node, visit, !response.canceled);
        }
        let incarnation = self.members[node].incarnation;
        self.schedule(
            0,
            ScheduledEvent::Input { node, incarnation, input: Input::WatchClose { stream } },
        );
        true
    }

    pub(super) fn on_guest_response(
        &mut self,
        node: usize,
        visit: usize,
        op: usize,
        result: Result<Bytes, Error>,
    ) {
        match &result {
            Ok(_) => self.record_auth_result(node, visit, true),
            Err(Error::PermissionDenied) => self.record_auth_result(node, visit, false),
            Err(Error::InvalidAuthToken) => {
                self.guests.tokens.remove(&self.guests.attempts[visit].name);
            }
            Err(_) => {}
        }
        self.number += 1;
        self.ops[op].outcome = match result {
            // The permission was checked before the write, so it will not happen.
            Err(Error::PermissionDenied) => Outcome::Refused(guests::PERMISSION_DENIED.into()),
            result => workload::decode_outcome(&self.ops[op].ask, result),
        };
        self.ops[op].returned = Some((self.now, self.number));
    }

    fn record_auth_result(&mut self, node: usize, visit: usize, is_permitted: bool) {
        let until = self.members[node].host.as_ref().map(|host| host.node().applied());
        self.guests.attempts[visit].end = until.map(|until| (until, is_permitted));
    }
}
