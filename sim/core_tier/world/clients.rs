//! Carries the calls of the [clients](crate::driver::client) and their responses.

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::record::EventKind;
use norn_node::{CallId, Error, Method, NodeInput};
use norn_storage::FileName;

use super::exports::Recipient;
use super::{CallPurpose, PendingCall, ScheduledEvent, World};
use crate::driver::client::AttemptEnd;
use crate::event_log::history::{Op, OpRequest, OpResponse, Outcome};
use crate::event_log::of_node;
use crate::run_plan::options::HarnessMutant;
use crate::workload;
use crate::workload::retries::AttemptError;
use crate::workload::rpc::Request;

impl World {
    /// Sends a call to a member as root, and returns its ID. A member that is down never receives
    /// it.
    pub(crate) fn call(
        &mut self,
        node: usize,
        waiting: CallPurpose,
        method: Method,
        body: Bytes,
    ) -> u64 {
        self.next_call_id += 1;
        let call_id = self.next_call_id;

        let waiting = match waiting {
            CallPurpose::Op(op) => PendingCall::Op { op },
            CallPurpose::Aside(op) => PendingCall::BackgroundOp { op },
            CallPurpose::Hash => PendingCall::Hash,
            CallPurpose::Content | CallPurpose::Change => PendingCall::Change,
        };
        if self.members[node].host.is_none() {
            return call_id;
        }

        self.waiting.insert(call_id, (node, waiting));
        let credentials = self.root_credentials();
        if let Some(request) = Request::decode(method, &body) {
            self.begin_exchange(call_id, node, request, &credentials);
        }
        self.turn(node, NodeInput::Call { id: CallId(call_id), method, body, credentials });
        call_id
    }

    /// The machines that clients know. A removed member may still run.
    fn endpoints(&self) -> Vec<usize> {
        let members = self.members.iter().enumerate();
        members
            .filter(|(_, member)| member.is_member || member.is_leaving)
            .map(|(node, _)| node)
            .collect()
    }

    pub(super) fn start_client_op(&mut self, client: usize) {
        let endpoints = self.endpoints();
        let role = &mut self.clients[client];
        let node = role.choose_endpoint(&self.options, &endpoints);
        let Some(node) = node.filter(|_| !self.is_healed) else { return };

        let host = self.members[node].host.as_ref();
        let Some((ask, timeout_us)) = host.and_then(|_| role.draw(&self.options, &mut self.drawn))
        else {
            return self.schedule_client(client);
        };

        let op = self.ops.len();
        self.trace.record_with_detail(self.now, EventKind::Ask { op, client, node }, || {
            format!("{ask:?}")
        });
        self.record_op(client, node, ask);

        self.schedule(timeout_us, ScheduledEvent::Deadline { op });
        self.in_flight.insert(op, 0);
        self.attempt(op);
    }

    fn schedule_client(&mut self, client: usize) {
        let pause_us = self.clients[client].pause_us(&self.options, self.ops.len());
        self.schedule(pause_us, ScheduledEvent::Client { client });
    }

    /// Sends an operation to its member, for the first time or again.
    pub(super) fn attempt(&mut self, op: usize) {
        let node = self.ops[op].node;
        let Some(call_id) = self.in_flight.get_mut(&op) else { return };
        if self.members[node].host.is_none() {
            self.try_retry(op, &AttemptEnd::Unreachable);
            return;
        }

        // The member may have restarted since the operation was made.
        self.ops[op].incarnation = self.members[node].incarnation;
        *call_id = self.next_call_id + 1;

        let (method, mut body) = workload::encode(&self.ops[op].ask);
        if self.options.bug == Some(HarnessMutant::StaleRead)
            && let OpRequest::Get { key, .. } = &self.ops[op].ask
        {
            (_, body) = workload::encode(&OpRequest::Get { key: key.clone(), serializable: true });
        }
        self.call(node, CallPurpose::Op(op), method, body);
    }

    /// Returns whether the client makes another attempt.
    pub(super) fn try_retry(&mut self, op: usize, end: &AttemptEnd) -> bool {
        let endpoints = self.endpoints();
        let role = &mut self.clients[self.ops[op].client];
        let retry = role.retry(&self.options, &self.ops[op], end, &endpoints);
        let Some((node, backoff_us)) = retry else { return false };

        self.ops[op].node = node;
        self.schedule(backoff_us, ScheduledEvent::Retry { op });
        true
    }

    /// Ends an operation whose deadline has passed. Its outcome is unknown.
    pub(super) fn on_deadline(&mut self, op: usize) {
        let Some(&call_id) = self.in_flight.get(&op) else { return };
        let pending = self.waiting.remove(&call_id);

        let mut outcome = Outcome::Unknown;
        if self.options.bug == Some(HarnessMutant::LostWriteAcked) && self.ops[op].ask.is_write() {
            let revision = self.clients[self.ops[op].client].revision_seen() + 1;
            outcome = Outcome::Ok { revision, answer: OpResponse::Done };
        }
        self.complete_op(op, outcome);

        if let Some((node, _)) = pending {
            self.expire_exchange(call_id);
            let call_id = CallId(call_id);

            // A server that knows the call's deadline sees it expire. Otherwise it sees the client
            // cancel.
            let reports_deadline = call_id.0.is_multiple_of(2);
            let end = if reports_deadline {
                NodeInput::DeadlineExceeded { id: call_id }
            } else {
                NodeInput::Cancel { id: call_id }
            };
            self.turn(node, end);
        }
    }

    pub(super) fn on_reply(&mut self, node: usize, call_id: CallId, result: Result<Bytes, Error>) {
        of_node::fold_response(&mut self.trace, &result);
        let waiting = self.waiting.remove(&call_id.0);
        if let Some((_, PendingCall::Generated(call))) = waiting {
            return self.on_generated_reply(call_id.0, call, result);
        }

        self.end_exchange(call_id.0, &result);
        let Some((_, waiting)) = waiting else { return };

        match waiting {
            PendingCall::Op { op } => self.on_op_reply(op, result),
            PendingCall::BackgroundOp { op } => self.on_background_op_reply(op, result),
            PendingCall::Hash => self.on_hash_response(node, result),
            // The result shows in the state of the cluster.
            PendingCall::Change | PendingCall::Generated(_) => {}
            PendingCall::Donor { to } => {
                if let Ok(name) = result {
                    let file = FileName::new(String::from_utf8_lossy(&name));
                    self.open_export(node, file, Recipient::Repair { node: to });
                }
            }
        }
    }

    fn on_op_reply(&mut self, op: usize, result: Result<Bytes, Error>) {
        if let Err(error) = &result {
            let end = AttemptEnd::Failed(AttemptError::Said(error.clone()));
            if self.try_retry(op, &end) {
                return;
            }
        }

        let outcome = workload::decode_outcome(&self.ops[op].ask, result);
        self.complete_op(op, outcome);
    }

    fn on_background_op_reply(&mut self, op: usize, result: Result<Bytes, Error>) {
        if let Err(error) = &result {
            self.errors.insert(op, error.clone());
        }

        self.number += 1;
        self.ops[op].outcome = workload::decode_outcome(&self.ops[op].ask, result);
        self.ops[op].returned = Some((self.now, self.number));
    }

    pub(super) fn complete_op(&mut self, op: usize, outcome: Outcome) {
        self.in_flight.remove(&op);
        self.number += 1;

        let client = self.ops[op].client;
        let role = &mut self.clients[client];
        role.complete(op, &mut self.ops[op], outcome, self.now, self.number, &mut self.trace);
        self.schedule_client(client);
    }

    pub(crate) fn last_token(&self) -> u64 {
        self.next_call_id
    }

    /// Checks that all calls up to an ID have a response, if their member is running. Call it
    /// after all faults have ended.
    pub(crate) fn check_all_responded(&self, until: u64) -> CheckResult {
        for (call_id, (node, waiting)) in self.waiting.range(..=until) {
            let member = &self.members[*node];
            let may_be_lost = match waiting {
                PendingCall::Change => true,
                PendingCall::Generated(call) => call.request.is_membership_change(),
                _ => false,
            };
            if member.host.is_some() && member.is_member && !may_be_lost {
                let detail = format!("n{}, call {call_id}: {waiting:?}", node + 1);
                let invariant = "Every request to a running member gets a response.";
                return Err(Failure::new(invariant, detail));
            }
        }
        Ok(())
    }

    /// Renews a lease at a member that has just ended its pause, and may not know that it is not
    /// the leader any more. The call belongs to none of the clients.
    pub(super) fn renew_lease_after_pause(&mut self, node: usize) {
        let leases: Vec<i64> = self.raft.model.leases.keys().copied().collect();
        if leases.is_empty() || self.members[node].host.is_none() {
            return;
        }

        let id = *self.rng.pick(&leases);
        self.submit_op(node, &OpRequest::KeepAlive { id });
    }

    /// Sends an operation that belongs to none of the clients.
    pub(super) fn submit_op(&mut self, node: usize, request: &OpRequest) -> usize {
        let (method, body) = workload::encode(request);
        let op = self.ops.len();
        self.record_op(self.clients.len(), node, request.clone());
        self.call(node, CallPurpose::Aside(op), method, body);
        op
    }

    /// Adds an operation that begins now. It takes an event number, because the order of events
    /// decides which operation came first.
    pub(super) fn record_op(&mut self, client: usize, node: usize, ask: OpRequest) {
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
