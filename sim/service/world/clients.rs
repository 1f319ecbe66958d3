//! The calls of the clients and of the operator. Each is sent again, to any member, until it has a
//! result. Requests and responses may be lost or late, so that attempts overlap.

use std::collections::{BTreeMap, BTreeSet};

use norn_harness::failure::CheckResult;
use norn_harness::record::{CallOutcome, EventKind};
use norn_harness::rng::Rng;
use norn_replica::Bytes;
use norn_replica::member::{Change, ClientSession, Request, Response, WriteId};

use super::machines::{Input, Token};
use super::{Event, Phase, World};
use crate::model::Release;
use crate::plan::HEARTBEAT_US;
use crate::random::Random;

/// The share of requests and of responses that are lost while there are faults.
const LOSS_PERMILLE: u64 = 40;
/// The share of retries at which a client gives its write up.
const GIVE_UP_PERMILLE: u64 = 60;

pub(super) struct Clients {
    sessions: Vec<ClientSession>,
    pub(super) calls: Vec<Call>,
    pub(super) open_calls: BTreeSet<usize>,
    by_write: BTreeMap<WriteId, usize>,
}

pub(super) struct Call {
    /// The operator is the client after the last session.
    pub(super) client: usize,
    /// The release of the client's program.
    pub(super) release: Release,
    /// A wait and a backup are several requests, of which this is the current one.
    pub(super) request: Request,
    pub(super) purpose: Purpose,
    pub(super) shown: String,
    pub(super) began_us: u64,
    pub(super) attempts: u64,
    /// The attempts of its earlier requests, and the machine that has responded to the last.
    pub(super) earlier: Option<(u64, usize)>,
    pub(super) rng: Rng,
}

pub(super) enum Purpose {
    Plain,
    /// With the answer that the client has.
    Wait(Bytes),
    Backup {
        oldest_position: u64,
        content: Vec<u8>,
    },
}

impl Clients {
    pub(super) fn new(count: usize) -> Clients {
        Clients {
            sessions: (0..count as u64).map(ClientSession::new).collect(),
            calls: Vec::new(),
            open_calls: BTreeSet::new(),
            by_write: BTreeMap::new(),
        }
    }

    pub(super) fn first_open_call(&self) -> Option<usize> {
        self.open_calls.first().copied()
    }

    pub(super) fn has_open_change(&self) -> bool {
        self.open_calls.iter().any(|call| matches!(self.calls[*call].request, Request::Change(_)))
    }

    pub(super) fn first_sent_us(&self, write: WriteId) -> u64 {
        self.calls[self.by_write[&write]].began_us
    }
}

impl World<'_> {
    /// A call of a random client, without its request. During an upgrade, a third of the calls come
    /// from clients with the version that the group does not run.
    fn draw_call(&self, mut rng: Rng) -> Call {
        let release = match self.plan.has_upgrade && rng.chance_permille(330) {
            true => self.releases.newest() - self.model.release(),
            false => self.model.release(),
        };

        Call {
            client: rng.below(self.plan.clients as u64) as usize,
            release,
            request: Request::Status,
            purpose: Purpose::Plain,
            shown: String::new(),
            began_us: self.now_us,
            attempts: 0,
            earlier: None,
            rng,
        }
    }

    pub(super) fn begin_write(&mut self, rng: Rng) -> CheckResult {
        let mut call = self.draw_call(rng);
        let state = self.model.state_for(call.release).unwrap_or_else(|| {
            call.release = self.model.release();
            self.model.state_for(call.release).expect("the group has its own state")
        });

        let subject = &self.releases.subjects[call.release];
        let (command, shown) = subject.draw_command(&mut Random(call.rng.fork(0)), &*state)?;

        self.send_command(command, Call { shown, ..call });
        Ok(())
    }

    fn send_command(&mut self, command: Bytes, call: Call) {
        let session = &mut self.clients.sessions[call.client];
        session.observe(self.model.position());

        let write = session.begin(command);
        self.clients.by_write.insert(write.id, self.clients.calls.len());

        self.begin_call(Call { request: Request::Write(write), ..call });
    }

    /// Sends the command of a refused write as a new one, as the real client does.
    pub(super) fn begin_again(&mut self, op: usize, command: Bytes) {
        let Call { client, release, ref mut rng, ref shown, .. } = self.clients.calls[op];
        let (rng, shown) = (rng.fork(1), shown.clone());

        self.send_command(command, Call { client, release, shown, ..self.draw_call(rng) });
    }

    pub(super) fn begin_query(&mut self, rng: Rng, purpose: Purpose) -> CheckResult {
        let mut call = self.draw_call(rng);
        let Some(state) = self.model.state_for(call.release) else { return Ok(()) };

        let subject = &self.releases.subjects[call.release];
        if let Some(drawn) = subject.draw_query(&mut Random(call.rng.fork(0)), &*state) {
            let (query, shown) = drawn?;
            self.begin_call(Call { request: Request::Query(query), purpose, shown, ..call });
        }
        Ok(())
    }

    pub(super) fn begin_change(&mut self, change: &Change) {
        let rng = self.rng.fork(0);
        let (request, shown) = (Request::Change(change.clone()), format!("{change:?}"));

        self.begin_call(Call { client: self.plan.clients, request, shown, ..self.draw_call(rng) });
    }

    pub(super) fn begin_backup(&mut self, rng: Rng) {
        self.begin_call(Call {
            client: self.plan.clients,
            request: Request::Snapshot,
            purpose: Purpose::Backup {
                oldest_position: self.model.written_at,
                content: Vec::new(),
            },
            shown: "a backup".to_owned(),
            ..self.draw_call(rng)
        });
    }

    fn begin_call(&mut self, call: Call) {
        let (op, client) = (self.clients.calls.len(), call.client);

        let mut shown = call.shown.clone();
        if self.plan.has_upgrade && client < self.plan.clients {
            shown += &format!(" (version {})", self.releases.version(call.release));
        }

        self.clients.calls.push(call);
        self.clients.open_calls.insert(op);

        let node = self.send_attempt(op);
        self.record_with_detail(EventKind::Ask { op, client, node }, || shown);
    }

    /// Sends the next request of a call, to the machine that has responded to the last.
    pub(super) fn continue_call(&mut self, token: Token, request: Request) {
        let call = &mut self.clients.calls[token.call];

        call.request = request;
        call.earlier = Some((call.attempts, token.node));
        self.send_attempt(token.call);
    }

    /// Returns the machine to which the attempt goes.
    fn send_attempt(&mut self, number: usize) -> usize {
        let running: Vec<usize> = self.running_nodes().collect();
        let has_faults = self.phase == Phase::Faults;
        let call = &mut self.clients.calls[number];

        let node = match call.earlier {
            Some((attempts, node)) if attempts == call.attempts => node,
            _ if running.is_empty() => 0,
            _ => *call.rng.pick(&running),
        };

        call.attempts += 1;
        let position = self.model.position();
        let token = Token { call: number, attempt: call.attempts, node, position };

        let is_lost = has_faults && call.rng.chance_permille(LOSS_PERMILLE);
        let timeout_us = call.rng.between(2, 30) * HEARTBEAT_US;
        let input = Input::Request(token, call.request.clone());

        if !is_lost {
            let delay_us = self.network.delay();
            self.schedule(delay_us, Event::Arrive { node, input });
        }

        self.schedule(timeout_us, Event::Retry(token));
        node
    }

    pub(super) fn retry(&mut self, token: Token) {
        let call = &mut self.clients.calls[token.call];
        if call.attempts != token.attempt || !self.clients.open_calls.contains(&token.call) {
            return;
        }

        let gives_up = match call.request {
            // A trial checks that the first attempt of a wait is enough.
            Request::Wait(..) if self.phase == Phase::Trial => return,
            Request::Wait(..) => self.phase != Phase::Faults,
            Request::Write(_) => {
                self.phase == Phase::Faults && call.rng.chance_permille(GIVE_UP_PERMILLE)
            }
            _ => false,
        };

        if gives_up {
            self.end_call(token.call, CallOutcome::Unknown, 0, "given up");
        } else {
            self.send_attempt(token.call);
        }
    }

    pub(super) fn send_response(&mut self, node: usize, token: Token, response: Response) {
        // A result that ends a call is shown when it arrives.
        if let Err(refusal) = &response.result {
            self.log(node, || format!("refuses request {}: {refusal}", token.call));
        }

        if self.phase != Phase::Faults || !self.rng.chance_permille(LOSS_PERMILLE) {
            let delay_us = self.network.delay();
            self.schedule(delay_us, Event::Respond(token, response));
        }
    }

    pub(super) fn end_call(&mut self, op: usize, end: CallOutcome, position: u64, shown: &str) {
        let Call { client, ref request, .. } = self.clients.calls[op];
        self.clients.open_calls.remove(&op);

        if let Request::Write(write) = request {
            self.clients.sessions[client].finish(write.id);
        }

        let event = EventKind::Answer { op, client, end, revision: position.cast_signed() };
        self.record_with_detail(event, || shown.to_owned());
    }
}
