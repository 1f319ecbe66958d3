//! Authentication workload: the steward (the auth administrator) changes users and permissions, and
//! guests (restricted users) send requests that may be denied.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use norn_node::{AuthCall, Credentials, Error, Input, Method, StreamId, Token};
use norn_proto::etcdserverpb as pb;
use pb::watch_request::RequestUnion;
use prost::Message as _;

use super::{Event, Waiting, World};
use crate::checking::promises::permissions::{Visit, Wish};
use crate::rng::{Rng, mix};
use crate::tracing::history::{Ask, Outcome};
use crate::tracing::record::What;
use crate::workload::{self, guests};

const SETUP_PAUSE_US: u64 = 20_000;
const CHANGE_EVERY_US: u64 = 300_000;
const VISIT_EVERY_US: u64 = 30_000;
/// Share of the guests' requests that are watches: one in this many.
const WATCH_ONE_IN: u64 = 8;

pub(super) struct Guests {
    rng: Rng,
    /// Number of setup requests that have succeeded.
    is_done: usize,
    asked: u64,
    pub(super) visits: Vec<Visit>,
    watches: BTreeMap<StreamId, usize>,
    /// Each guest's token, and the log index at which it was issued.
    tokens: BTreeMap<String, (Arc<str>, u64)>,
}

impl Guests {
    pub(super) fn new(rng: Rng) -> Guests {
        let (watches, tokens) = (BTreeMap::new(), BTreeMap::new());
        Guests { rng, is_done: 0, asked: 0, visits: Vec::new(), watches, tokens }
    }
}

impl World {
    /// Credentials of all callers that are not guests.
    pub(super) fn regular(&self) -> Credentials {
        match self.options.guests {
            0 => Credentials::None,
            _ => Credentials::Name(guests::ROOT.into()),
        }
    }

    pub fn visits(&self) -> &[Visit] {
        &self.guests.visits
    }

    /// Picks a random member. Returns `None` if it is not running.
    fn drawn_member(&mut self) -> Option<usize> {
        let node = self.guests.rng.below(self.members.len() as u64) as usize;
        self.members[node].host.is_some().then_some(node)
    }

    /// Sends the steward's next request.
    pub(super) fn steward(&mut self) {
        if self.is_healed {
            return;
        }
        let setup = guests::setup(self.options.guests);
        let is_set_up = self.guests.is_done >= setup.len();
        let pause = if is_set_up { CHANGE_EVERY_US } else { SETUP_PAUSE_US };
        let pause = self.guests.rng.heavy(pause);
        self.after(pause, Event::Steward);
        let Some(node) = self.drawn_member() else { return };
        let (call, body) = match setup.get(self.guests.is_done) {
            Some(order) => order.clone(),
            None => {
                let (rng, roles) = (&mut self.guests.rng, &self.raft.model.users.roles);
                let change = guests::change(rng, roles, self.options.guests);
                guests::change_roles(mix(self.now)).unwrap_or(change)
            }
        };
        self.trace
            .tell(self.now, What::Log { node }, || format!("the auth admin requests {call:?}"));
        let waiting = Waiting::Steward { order: self.guests.is_done };
        self.ask_as(node, waiting, Method::Auth(call), body, self.regular());
    }

    pub(super) fn ordered(&mut self, order: usize, result: &Result<Bytes, Error>) {
        let is_there =
            |error: &Error| matches!(error, Error::UserAlreadyExist | Error::RoleAlreadyExist);
        if order == self.guests.is_done && result.as_ref().err().is_none_or(is_there) {
            self.guests.is_done += 1;
        }
    }

    pub(super) fn visit(&mut self, guest: usize) {
        if self.is_healed {
            return;
        }
        let pause = self.guests.rng.heavy(VISIT_EVERY_US);
        self.after(pause, Event::Visit { guest });
        let Some(node) = self.drawn_member() else { return };
        let name = guests::name(guest);
        let (by, issued) = match self.guests.tokens.get(&name) {
            // Guests without tokens use certificates.
            None if guests::has_token(guest) => return self.show_password(node, guest),
            None => (Credentials::Name(name.as_str().into()), None),
            Some((token, issued)) => (Credentials::Token(Arc::clone(token)), Some(*issued)),
        };
        self.guests.asked += 1;
        let mark = format!("{name}-{}", self.guests.asked);
        let leases: Vec<i64> = self.raft.model.leases.keys().copied().collect();
        let rng = &mut self.guests.rng;
        let lease = if leases.is_empty() { 7 } else { *rng.pick(&leases) };
        let (ask, is_watch) = (guests::next(rng, &mark, lease), rng.below(WATCH_ONE_IN) == 0);
        let here = self.members[node].host.as_ref().map_or(0, |host| host.node().applied());
        // For watches and serializable reads, a member checks permissions against its local state.
        let is_local = is_watch || ask.is_serializable();
        let from = if is_local { here } else { here.max(self.raft.model.applied) };
        let visit = self.guests.visits.len();
        let add = |wish| {
            self.guests.visits.push(Visit { name, wish, token: issued, here, from, end: None });
        };
        if let (true, Ask::Query(r)) = (is_watch, &ask) {
            add(Wish::Watch(r.clone()));
            return self.watch_as(node, visit, r, by);
        }
        let op = self.ops.len();
        add(Wish::Op(op));
        let (method, body) = workload::encode(&ask);
        self.asked(self.clients.len(), node, ask);
        self.ask_as(node, Waiting::Visit { visit, op }, method, body, by);
    }

    fn show_password(&mut self, node: usize, guest: usize) {
        self.guests.asked += 1;
        let (name, simple_token) = (guests::name(guest), format!("{:016}", self.guests.asked));
        let r = pb::InternalAuthenticateRequest { name, simple_token, ..Default::default() };
        let call = Method::Auth(AuthCall::Authenticate);
        let body = r.encode_to_vec().into();
        self.ask_as(node, Waiting::Password { guest }, call, body, Credentials::None);
    }

    pub(super) fn let_in_with_token(&mut self, guest: usize, result: Result<Bytes, Error>) {
        let answer = result.ok().and_then(|body| pb::AuthenticateResponse::decode(body).ok());
        let Some(token) = answer.map(|answer| answer.token) else { return };
        // The token ends with the index of the entry before the one that issued it.
        let before = token.rsplit_once('.').and_then(|(_, index)| index.parse::<u64>().ok());
        if let Some(before) = before {
            self.guests.tokens.insert(guests::name(guest), (token.into(), before + 1));
        }
    }

    fn ask_as(&mut self, node: usize, who: Waiting, method: Method, body: Bytes, by: Credentials) {
        self.next_token += 1;
        let token = self.next_token;
        self.waiting.insert(token, (node, who));
        self.turn(node, Input::Call { token: Token(token), method, body, by });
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
    pub(super) fn guest_watched(
        &mut self,
        node: usize,
        stream: StreamId,
        response: &pb::WatchResponse,
    ) -> bool {
        let Some(visit) = self.guests.watches.remove(&stream) else { return false };
        if response.canceled && response.cancel_reason != Error::PermissionDenied.to_string() {
            // The member does not know the token: it has restarted since, or the token has expired.
            self.guests.tokens.remove(&self.guests.visits[visit].name);
        } else {
            self.let_in(node, visit, !response.canceled);
        }
        let incarnation = self.members[node].incarnation;
        self.after(0, Event::Input { node, incarnation, input: Input::WatchClose { stream } });
        true
    }

    pub(super) fn visited(
        &mut self,
        node: usize,
        visit: usize,
        op: usize,
        result: Result<Bytes, Error>,
    ) {
        match &result {
            Ok(_) => self.let_in(node, visit, true),
            Err(Error::PermissionDenied) => self.let_in(node, visit, false),
            Err(Error::InvalidAuthToken) => {
                self.guests.tokens.remove(&self.guests.visits[visit].name);
            }
            Err(_) => {}
        }
        self.number += 1;
        self.ops[op].outcome = match result {
            // The permission was checked before the write, so it will not happen.
            Err(Error::PermissionDenied) => Outcome::Refused("permission denied".into()),
            result => workload::outcome(&self.ops[op].ask, result),
        };
        self.ops[op].returned = Some((self.now, self.number));
    }

    fn let_in(&mut self, node: usize, visit: usize, is_let_in: bool) {
        let until = self.members[node].host.as_ref().map(|host| host.node().applied());
        self.guests.visits[visit].end = until.map(|until| (until, is_let_in));
    }
}
