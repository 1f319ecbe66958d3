//! Generates the calls that the workloads' clients do not make: inspections, bulk requests, changes
//! to users, and requests by callers with few permissions or none.
//!
//! Request, caller, member and the client's behaviour are drawn independently. The cluster tier
//! adds the entry point.

mod requests;
mod responses;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use norn_node::{AuthCall, Method};
use norn_proto::etcdserverpb as pb;

pub(crate) use self::responses::Responder;
use super::MemberView;
use crate::checkers::invariants::permissions::AuthAttempt;
use crate::checkers::invariants::raft::RaftCheck;
use crate::event_log::history::OpRequest;
use crate::rng::{Rng, mix};
use crate::run_plan::options::Options;
use crate::workload::inspection::{self, InspectorRequest};
use crate::workload::{self, Client, guests};

/// Typical time between two calls, and between two steps that set up the users.
const CALL_INTERVAL_US: u64 = 20_000;
/// Number of the client whose transactions are sent. Its values must be unique in the run.
const CLIENT: usize = 200;

/// The cluster, as far as calls depend on it.
pub(crate) struct Scene<'a> {
    pub options: &'a Options,
    pub raft: &'a RaftCheck,
    /// The machines that can take a call.
    pub targets: Vec<MemberView>,
    /// The membership at the highest index that any member has applied.
    pub members: &'a [norn_node::Member],
}

/// What a tier and its deployment allow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Abilities {
    /// Number of users besides root. 0: authentication stays off.
    pub guests: usize,
    /// Whether a guest without a password can present a certificate.
    pub has_guest_certificates: bool,
    /// Whether a caller can present no credentials.
    pub allows_anonymous: bool,
    /// Whether the members' peer URLs stay the same.
    pub has_fixed_urls: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// An operation of the history.
    Op(OpRequest),
    /// A range with a streamed response, which the tier joins.
    StreamedRange(pb::RangeRequest),
    /// A watch of this range. The result is its first response.
    Watch(pb::RangeRequest),
    /// The result of an export is the database.
    Inspect(InspectorRequest),
    /// A change to users or roles. `step`: its position in the setup.
    Administer { call: AuthCall, body: Bytes, step: Option<usize> },
    /// The core tier's members check no passwords, so it never gets a wrong one.
    Authenticate { name: String, has_right_password: bool },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    Root,
    Certificate {
        name: String,
    },
    /// `issued`: the log index at which a simple token was issued.
    Token {
        name: String,
        token: Arc<str>,
        issued: Option<u64>,
    },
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
    /// The highest index that any member had applied when the call was drawn.
    cluster_applied: u64,
}

impl Call {
    /// The request as an operation of the history, if it is one.
    pub(crate) fn op(&self) -> Option<OpRequest> {
        match &self.request {
            Request::Op(op) => Some(op.clone()),
            Request::StreamedRange(range) => Some(OpRequest::Query(range.clone())),
            _ => None,
        }
    }

    /// Method and message, unless the tiers send this request in different ways.
    pub(crate) fn encode(&self) -> Option<(Method, Bytes)> {
        match &self.request {
            Request::Op(op) => Some(workload::encode(op)),
            Request::Inspect(request) => Some(inspection::encode(request)),
            Request::Administer { call, body, .. } => Some((Method::Auth(*call), body.clone())),
            Request::StreamedRange(_) | Request::Watch(_) | Request::Authenticate { .. } => None,
        }
    }
}

impl Caller {
    /// Empty for an anonymous caller.
    fn name(&self) -> &str {
        match self {
            Caller::Root => guests::ROOT,
            Caller::Certificate { name } | Caller::Token { name, .. } => name,
            Caller::Anonymous => "",
        }
    }
}

pub(crate) struct CallGenerator {
    rng: Rng,
    abilities: Abilities,
    client: Client,
    drawn: u64,
    /// Number of setup requests that have succeeded.
    setup_done: usize,
    /// By guest: its token, and the log index at which that was issued.
    tokens: BTreeMap<String, (Arc<str>, Option<u64>)>,
    attempts: Vec<AuthAttempt>,
    /// Calls that must be served and have not been, by number.
    unserved: BTreeMap<u64, String>,
}

impl CallGenerator {
    pub(crate) fn new(options: &Options, abilities: Abilities) -> CallGenerator {
        let mut rng = Rng::new(options.seed ^ 0x0043_616c_6c73);
        CallGenerator {
            client: Client::new(CLIENT, options, rng.fork(1)),
            rng,
            abilities,
            drawn: 0,
            setup_done: 0,
            tokens: BTreeMap::new(),
            attempts: Vec::new(),
            unserved: BTreeMap::new(),
        }
    }

    /// Time until the next call. `None`: this run has no such calls.
    pub(crate) fn pause_us(&mut self, options: &Options) -> Option<u64> {
        let is_active = options.has_inspector || self.abilities.guests > 0;
        is_active.then(|| self.rng.heavy_tailed(CALL_INTERVAL_US))
    }

    /// Draws a call of the fault phase.
    pub(crate) fn draw(&mut self, scene: &Scene<'_>) -> Option<Call> {
        let target =
            *scene.targets.get(self.rng.below(scene.targets.len().max(1) as u64) as usize)?;
        let (request, caller) = match self.draw_setup_step() {
            Some(step) => (step, Caller::Root),
            None => match self.draw_caller() {
                Ok(caller) => (self.draw_request(scene, &caller)?, caller),
                Err(login) => (*login, Caller::Root),
            },
        };
        let delays_us = 4 * (scene.options.latency_us + scene.options.disk_us);
        let cancel_after_us = self.rng.chance_permille(80).then(|| self.rng.below(delays_us));
        Some(Call { cancel_after_us, ..self.call(scene, target, request, caller) })
    }

    /// Draws an inspection that a member of a healthy majority must serve.
    pub(crate) fn draw_required(&mut self, scene: &Scene<'_>, node: usize) -> Option<Call> {
        let target = *scene.targets.iter().find(|target| target.node == node)?;
        let request = Request::Inspect(self.draw_quick_inspection(scene));
        let call = self.call(scene, target, request, Caller::Root);
        self.unserved.insert(call.number, format!("{call:?}\nno response"));
        Some(call)
    }

    /// Number of the next call.
    pub(crate) fn next_number(&self) -> u64 {
        self.drawn
    }

    /// Describes the first of these calls that must be served and has not been.
    pub(crate) fn first_unserved(&self, numbers: Range<u64>) -> Option<String> {
        self.unserved.range(numbers).next().map(|(_, description)| description.clone())
    }

    /// The requests of callers other than root, for the check of permissions.
    pub(crate) fn auth_attempts(&self) -> &[AuthAttempt] {
        &self.attempts
    }

    fn call(
        &mut self,
        scene: &Scene<'_>,
        target: MemberView,
        request: Request,
        caller: Caller,
    ) -> Call {
        self.drawn += 1;
        let (number, cluster_applied) = (self.drawn - 1, scene.raft.model.applied);
        Call { number, target, request, caller, cancel_after_us: None, cluster_applied }
    }

    fn draw_setup_step(&mut self) -> Option<Request> {
        let guests = self.abilities.guests;
        if guests == 0 || self.setup_done == usize::MAX || self.rng.chance_permille(300) {
            return None;
        }
        let Some((call, body)) = guests::setup_requests(guests).into_iter().nth(self.setup_done)
        else {
            self.setup_done = usize::MAX;
            return None;
        };
        Some(Request::Administer { call, body, step: Some(self.setup_done) })
    }

    /// The error is the request with which a guest must fetch a token first.
    fn draw_caller(&mut self) -> Result<Caller, Box<Request>> {
        let Abilities { guests, has_guest_certificates, allows_anonymous, .. } = self.abilities;
        match self.rng.below(10) {
            _ if guests == 0 => return Ok(Caller::Root),
            0 if allows_anonymous => return Ok(Caller::Anonymous),
            0..4 => return Ok(Caller::Root),
            _ => {}
        }
        let guest = self.rng.below(guests as u64) as usize;
        let name = guests::guest_name(guest);
        match self.tokens.get(&name).cloned() {
            Some((token, issued)) => Ok(Caller::Token { name, token, issued }),
            None if has_guest_certificates && !guests::has_token(guest) => {
                Ok(Caller::Certificate { name })
            }
            None => {
                let has_right_password =
                    has_guest_certificates || !mix(self.drawn).is_multiple_of(5);
                Err(Request::Authenticate { name, has_right_password }.into())
            }
        }
    }
}
