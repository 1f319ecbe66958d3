//! The calls of the clients and of the operator. Each is sent again, to any member, until it has a
//! result. Requests and responses may be lost or late, so that attempts overlap.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::record::{CallOutcome, EventKind};
use norn_harness::rng::Rng;
use norn_replica::Bytes;
use norn_replica::member::{
    Change, ClientSession, Refusal, Reply, Request, Response, Write, WriteId, encode_value,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::machines::{Input, Token};
use super::{Event, Phase, World};
use crate::model::{ENCODABLE, check_encodable};
use crate::plan::HEARTBEAT_US;
use crate::random::Random;
use crate::workload::Testable;

const NO_REFUSAL: &str = "A request is refused only for a reason that holds.";

/// The share of requests and of responses that are lost while there are faults.
const LOSS_PERMILLE: u64 = 40;
/// The share of retries at which a client gives its write up.
const GIVE_UP_PERMILLE: u64 = 60;

pub(super) struct Clients {
    sessions: Vec<ClientSession>,
    calls: Vec<Call>,
    open_calls: BTreeSet<usize>,
    by_write: BTreeMap<WriteId, usize>,
}

struct Call {
    /// The operator is the client after the last session.
    client: usize,
    request: Request,
    began_us: u64,
    attempts: u64,
    rng: Rng,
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

impl<S: Testable> World<'_, S> {
    pub(super) fn begin_write(&mut self, mut rng: Rng) -> CheckResult {
        let command = (self.workload.commands)(&mut Random(rng.fork(0)), self.model.state());
        let client = rng.below(self.plan.clients as u64) as usize;

        self.send_command(client, encode_request(&command)?, rng, &command);
        Ok(())
    }

    fn send_command(&mut self, client: usize, command: Bytes, rng: Rng, shown: &impl Debug) {
        let session = &mut self.clients.sessions[client];
        session.observe(self.model.position());

        let write = session.begin(command);
        self.clients.by_write.insert(write.id, self.clients.calls.len());

        self.begin_call(client, Request::Write(write), rng, shown);
    }

    /// Sends the command of a refused write as a new one, as the real client does.
    fn begin_again(&mut self, op: usize, write: Write, position: u64) -> CheckResult {
        self.model.rule_out(&write)?;
        self.end_call(op, CallOutcome::Unknown, position, &Refusal::Forgotten);

        let Call { client, rng, .. } = &mut self.clients.calls[op];
        let (client, rng) = (*client, rng.fork(1));
        self.send_command(client, write.command, rng, &format_args!("request {op} again"));
        Ok(())
    }

    pub(super) fn begin_query(&mut self, mut rng: Rng) -> CheckResult {
        let Some(generate) = &self.workload.queries else { return Ok(()) };

        let query = generate(&mut Random(rng.fork(0)), self.model.state());
        let client = rng.below(self.plan.clients as u64) as usize;

        self.begin_call(client, Request::Query(encode_request(&query)?), rng, &query);
        Ok(())
    }

    pub(super) fn begin_change(&mut self, change: &Change) {
        let rng = self.rng.fork(0);

        self.begin_call(self.plan.clients, Request::Change(change.clone()), rng, change);
    }

    fn begin_call(&mut self, client: usize, request: Request, rng: Rng, shown: &impl Debug) {
        let op = self.clients.calls.len();

        self.clients.calls.push(Call { client, request, began_us: self.now_us, attempts: 0, rng });
        self.clients.open_calls.insert(op);

        let node = self.send_attempt(op);
        self.record_with_detail(EventKind::Ask { op, client, node }, || format!("{shown:?}"));
    }

    /// Returns the machine to which the attempt goes.
    fn send_attempt(&mut self, number: usize) -> usize {
        let running: Vec<usize> = self.running_nodes().collect();
        let has_faults = self.phase == Phase::Faults;

        let call = &mut self.clients.calls[number];
        call.attempts += 1;
        let token = Token { call: number, attempt: call.attempts, position: self.model.position() };

        let node = if running.is_empty() { 0 } else { *call.rng.pick(&running) };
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

        let may_give_up = self.phase == Phase::Faults && matches!(call.request, Request::Write(_));
        if may_give_up && call.rng.chance_permille(GIVE_UP_PERMILLE) {
            self.end_call(token.call, CallOutcome::Unknown, 0, &"given up");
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

    pub(super) fn on_response(&mut self, token: Token, response: Response) -> CheckResult {
        if !self.clients.open_calls.contains(&token.call) {
            return Ok(());
        }

        let Call { client, began_us, .. } = self.clients.calls[token.call];
        let calls = vec![(client, self.scaled(began_us))];

        self.check_response(token, response).map_err(|failure| failure.with_calls(calls))
    }

    fn check_response(&mut self, token: Token, response: Response) -> CheckResult {
        let Response { position, result } = response;
        let Call { ref request, attempts, .. } = self.clients.calls[token.call];

        match (request.clone(), result) {
            (Request::Write(write), Ok(Reply::Value(value))) => {
                let output = self.model.check_output(&write, &value)?;
                self.end_call(token.call, CallOutcome::Done, position, &output);
            }
            (Request::Query(query), Ok(Reply::Value(value))) => {
                let answer = self.model.check_answer(&query, &value, position, token.position)?;
                self.end_call(token.call, CallOutcome::Done, position, &answer);
            }
            (Request::Change(change), Ok(Reply::Changed(group))) => {
                self.end_call(token.call, CallOutcome::Done, position, &());
                self.on_changed(change, group)?;
            }
            (Request::Write(write), Err(refusal))
                if ClientSession::may_begin_again(&refusal, attempts)
                    && !self.plan.remembers_all_clients() =>
            {
                self.begin_again(token.call, write, position)?;
            }
            (_, Err(Refusal::Forgotten)) if !self.plan.remembers_all_clients() => {
                self.end_call(token.call, CallOutcome::Unknown, position, &Refusal::Forgotten);
            }
            (_, Err(refusal)) if may_pass(&refusal) => {
                self.schedule(HEARTBEAT_US, Event::Retry(token));
            }
            // The member has caught the panic, so the model must repeat it for the report.
            (Request::Query(query), Err(Refusal::QueryPanicked)) => {
                self.model.answer_at(&query, position);
                return Err(Failure::new(NO_REFUSAL, "a query has panicked in one of two runs"));
            }
            (_, Err(Refusal::Unencodable(error))) => return Err(Failure::new(ENCODABLE, error)),
            (_, other) => return Err(Failure::new(NO_REFUSAL, format!("the result is {other:?}"))),
        }
        Ok(())
    }

    fn end_call(&mut self, op: usize, end: CallOutcome, position: u64, shown: &impl Debug) {
        let Call { client, ref request, .. } = self.clients.calls[op];
        self.clients.open_calls.remove(&op);

        if let Request::Write(write) = request {
            self.clients.sessions[client].finish(write.id);
        }

        let event = EventKind::Answer { op, client, end, revision: position.cast_signed() };
        self.record_with_detail(event, || format!("{shown:?}"));
    }
}

/// Whether the reason of a refusal ends with the faults.
fn may_pass(refusal: &Refusal) -> bool {
    refusal.is_temporary()
        || matches!(refusal, Refusal::WouldLoseQuorum { .. } | Refusal::AddressInUse(_))
}

fn encode_request<T: Serialize + DeserializeOwned + Debug>(value: &T) -> Result<Bytes, Failure> {
    check_encodable(value)?;

    Ok(encode_value(value).expect("it has just been encoded").into())
}
