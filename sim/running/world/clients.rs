//! Clients: their calls, with retries, deadlines and responses.

use bytes::Bytes;
use norn_node::{Error, Input, Method, Token};

use super::{Asking, CallFor, Event, SLOW_THINK_US, Waiting, World, long_ranges};
use crate::planning::options::Bug;
use crate::rng::mix;
use crate::tracing::heard;
use crate::tracing::history::{Ask, Failure, Op, Outcome, Verdict};
use crate::tracing::record::What;
use crate::workload;
use crate::workload::attempts::{self, Failed};

/// One call in this many has a deadline longer than the server's own request timeout, so that the
/// server's error reaches the client.
const PATIENT_OF: u64 = 8;
const PATIENCE_US: u64 = 12_000_000;

impl World {
    pub fn call(&mut self, node: usize, waiting: CallFor, method: Method, body: Bytes) -> u64 {
        self.next_token += 1;
        let token = self.next_token;
        let waiting = match waiting {
            CallFor::Op(op) => Waiting::Op { op },
            CallFor::Aside(op) => Waiting::Aside { op },
            CallFor::Hash => Waiting::Hash,
            CallFor::Content => Waiting::Content,
            CallFor::Probe => Waiting::Probe,
            CallFor::Change => Waiting::Change,
        };
        if self.members[node].host.is_none() {
            return token;
        }
        self.waiting.insert(token, (node, waiting));
        let by = self.regular();
        self.turn(node, Input::Call { token: Token(token), method, body, by });
        token
    }

    pub(super) fn client_asks(&mut self, client: usize) {
        let number = self.clients[client].next_number(&self.options);
        if self.is_healed || self.options.less.is_enough(number) {
            return;
        }
        let node = self.clients[client].choose_node(self.members.len());
        if self.members[node].is_retired {
            self.clients[client].sticks_to = None;
        }
        if self.members[node].host.is_none() {
            let think = self.clients[client].think_us(&self.options);
            self.after(think, Event::Client { client });
            return;
        }
        let ask = self.clients[client].next(&self.options);
        self.drawn = self.drawn.max(number + 1);
        if !self.options.less.keeps_ask(number) {
            let think = self.clients[client].think_us(&self.options);
            self.after(think, Event::Client { client });
            return;
        }
        let op = self.ops.len();
        self.trace.tell(self.now, What::Ask { op, client, node }, || format!("{ask:?}"));
        self.asked(client, node, ask);
        let deadline = self.rng.between(self.options.deadline_us / 2, self.options.deadline_us);
        let is_patient = mix(number as u64).is_multiple_of(PATIENT_OF);
        self.after(if is_patient { PATIENCE_US } else { deadline }, Event::Deadline { op });
        self.asking.insert(op, Asking::default());
        self.attempt(op);
    }

    /// Sends an operation to its member, for the first time or again.
    pub(super) fn attempt(&mut self, op: usize) {
        let node = self.ops[op].node;
        let Some(asking) = self.asking.get_mut(&op) else { return };
        if self.members[node].host.is_none() {
            // The member does not run.
            return self.after(attempts::PAUSE_US, Event::Again { op });
        }
        // The member may have restarted since the operation was made.
        self.ops[op].incarnation = self.members[node].incarnation;
        asking.attempts += 1;
        asking.token = self.next_token + 1;
        let (method, mut body) = workload::encode(&self.ops[op].ask);
        if let (Some(Bug::StaleRead), Ask::Get { key, .. }) = (self.options.bug, &self.ops[op].ask)
        {
            body = workload::encode(&Ask::Get { key: key.clone(), serializable: true }).1;
        }
        self.call(node, CallFor::Op(op), method, body);
    }

    /// Retries an operation on the next member, if etcd's client would after this error. Returns
    /// whether it did.
    pub(super) fn is_sent_again(&mut self, op: usize, failed: &Failed) -> bool {
        let Some(asking) = self.asking.get(&op) else { return false };
        let made = asking.attempts;
        if made >= attempts::ATTEMPTS_MAX || !attempts::repeats(&self.ops[op].ask, failed) {
            return false;
        }
        let (client, count) = (self.ops[op].client, self.members.len());
        if self.clients[client].sticks_to.is_none() {
            let others = (1..=count).map(|step| (self.ops[op].node + step) % count);
            let next = { others }.find(|node| self.members[*node].host.is_some());
            self.ops[op].node = next.unwrap_or(self.ops[op].node);
        }
        self.after(attempts::pause_us(made, self.options.nodes), Event::Again { op });
        true
    }

    pub(super) fn deadline(&mut self, op: usize) {
        let Some(Asking { token, .. }) = self.asking.get(&op).copied() else { return };
        let asked = self.waiting.remove(&token);
        let mut outcome = Outcome::Unknown;
        if self.options.bug == Some(Bug::LostWriteAcked) && self.ops[op].ask.is_write() {
            let revision = self.clients[self.ops[op].client].revision_seen + 1;
            outcome = Outcome::Ok { revision, answer: crate::tracing::history::Answer::Done };
        }
        self.answered(op, outcome);
        if let Some((node, _)) = asked {
            let token = Token(token);
            // A server that knows the call's deadline sees it expire. Otherwise it sees the client
            // cancel.
            let is_told = token.0.is_multiple_of(2);
            let end = if is_told { Input::Overdue { token } } else { Input::Forget { token } };
            self.turn(node, end);
        }
    }

    pub(super) fn reply(&mut self, node: usize, token: Token, result: Result<Bytes, Error>) {
        heard::answer(&result);
        let Some((_, waiting)) = self.waiting.remove(&token.0) else { return };
        match waiting {
            Waiting::Op { op } => {
                if let Err(error) = &result
                    && self.is_sent_again(op, &Failed::Said(error.clone()))
                {
                    return;
                }
                let ask = &self.ops[op].ask;
                let made = self.asking.get(&op).map_or(1, |asking| asking.attempts);
                let outcome = attempts::after(made, ask, workload::outcome(ask, result));
                self.answered(op, outcome);
            }
            Waiting::Aside { op } => {
                self.number += 1;
                self.ops[op].outcome = workload::outcome(&self.ops[op].ask, result);
                self.ops[op].returned = Some((self.now, self.number));
            }
            Waiting::Inspector { question } => self.inspected(node, &question, &result),
            Waiting::Hash => self.hashed(node, result),
            Waiting::Content => self.shown(node, result),
            Waiting::Probe => self.served[node] |= result.is_ok(),
            // The result shows in the state of the cluster.
            Waiting::Change => {}
            Waiting::Donor { to } => self.state_fetched(node, to, result),
            Waiting::Steward { order } => self.ordered(order, &result),
            Waiting::Password { guest } => self.let_in_with_token(guest, result),
            Waiting::Visit { visit, op } => self.visited(node, visit, op, result),
        }
    }

    pub(super) fn answered(&mut self, op: usize, outcome: Outcome) {
        self.asking.remove(&op);
        let client = self.ops[op].client;
        let (end, revision) = outcome.end();
        let what = What::Answer { op, client, end, revision };
        self.trace.tell(self.now, what, || format!("{outcome:?}"));
        self.clients[client].learn(&self.ops[op].ask, &outcome);
        self.number += 1;
        self.ops[op].outcome = outcome;
        self.ops[op].returned = Some((self.now, self.number));
        let mut think = self.clients[client].think_us(&self.options);
        if self.ops.len() > self.options.ops_max {
            think += SLOW_THINK_US;
        }
        self.after(think, Event::Client { client });
    }

    pub fn last_token(&self) -> u64 {
        self.next_token
    }

    /// Checks that all calls up to a token have a response, if their member is running. Call it
    /// after all faults have ended.
    pub fn all_answered(&self, until: u64) -> Verdict {
        for (token, (node, waiting)) in self.waiting.range(..=until) {
            let member = &self.members[*node];
            let may_be_lost = match waiting {
                Waiting::Change => true,
                Waiting::Inspector { question } => question.may_be_lost(),
                _ => false,
            };
            let is_patient = long_ranges::is_slow(Token(*token));
            if member.host.is_some() && member.is_member && !may_be_lost && !is_patient {
                let detail = format!("n{}, token {token}: {waiting:?}", node + 1);
                return Err(Failure::new("Whoever asks a member that runs is answered.", detail));
            }
        }
        Ok(())
    }

    /// Renews a lease at a member that has just ended its pause, and may not know that it is not
    /// the leader any more. The call belongs to none of the clients.
    pub(super) fn renew_aside(&mut self, node: usize) {
        let leases: Vec<i64> = self.raft.model.leases.keys().copied().collect();
        if leases.is_empty() || self.members[node].host.is_none() {
            return;
        }
        let ask = Ask::KeepAlive { id: *self.rng.pick(&leases) };
        let (method, body) = workload::encode(&ask);
        let op = self.ops.len();
        self.asked(self.clients.len(), node, ask);
        self.call(node, CallFor::Aside(op), method, body);
    }

    /// Adds an operation that begins now. It takes an event number, because the order of events
    /// decides which operation came first.
    pub(super) fn asked(&mut self, client: usize, node: usize, ask: Ask) {
        self.ops.push(Op {
            client,
            node,
            incarnation: self.members[node].incarnation,
            ask,
            called: (self.now, self.number),
            returned: None,
            outcome: Outcome::Unknown,
        });
        self.number += 1;
    }
}
