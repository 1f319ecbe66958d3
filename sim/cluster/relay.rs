//! Sends the requests of rules and outages. They run outside of the simulated machines, so they
//! cannot open connections themselves.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_node::Method;
use tokio::sync::Notify;

use super::grpc::{CallError, Channel};
use super::operator;
use super::state::{State, state};
use crate::workload;

/// Longer than a member's own request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) enum Request {
    /// An operation, by its index in the history.
    Op(usize),
    Call(Method, Bytes),
    ChangeMembership,
}

#[derive(Default)]
pub(super) struct Relay {
    queue: RefCell<Vec<(usize, Request)>>,
    queued: Notify,
    /// Connections without a call, by machine and incarnation. Calls do not share one, because each
    /// replaces the connection's token when that has expired.
    idle: RefCell<BTreeMap<(usize, u64), Vec<Channel>>>,
    errors: RefCell<BTreeMap<usize, CallError>>,
}

impl Relay {
    pub(super) fn push(&self, node: usize, request: Request) {
        self.queue.borrow_mut().push((node, request));
        self.queued.notify_one();
    }

    pub(super) fn error_of(&self, op: usize) -> Option<CallError> {
        self.errors.borrow().get(&op).cloned()
    }
}

/// Sends the queued requests. Run it on a client's machine.
pub(super) async fn run() {
    let state = state();
    loop {
        state.relay.queued.notified().await;
        for (node, request) in state.relay.queue.take() {
            spawn_local(send(Rc::clone(&state), node, request));
        }
    }
}

async fn send(state: Rc<State>, node: usize, request: Request) {
    match request {
        Request::Op(at) => {
            let (method, body) = workload::encode(&state.ops.borrow()[at].ask);
            let before = state.members.borrow()[node].incarnation;
            let result = call(&state, node, method, body).await;
            state
                .relay
                .errors
                .borrow_mut()
                .extend(result.as_ref().err().map(|error| (at, error.clone())));
            let op = &mut state.ops.borrow_mut()[at];
            // After a restart it is unknown which incarnation has responded.
            let is_known = state.members.borrow()[node].incarnation == before;
            op.incarnation = if is_known { before } else { u64::MAX - at as u64 };
            op.outcome = workload::decode_outcome(&op.ask, result.map_err(|error| error.error()));
            op.returned = Some(state.timestamp());
        }
        Request::Call(method, body) => drop(call(&state, node, method, body).await),
        Request::ChangeMembership => operator::change_at(node, 0).await,
    }
}

async fn call(state: &State, node: usize, method: Method, body: Bytes) -> Result<Bytes, CallError> {
    let member = (node, state.members.borrow()[node].incarnation);
    let idle = state.relay.idle.borrow_mut().get_mut(&member).and_then(Vec::pop);
    let channel = match idle {
        Some(channel) => channel,
        None => Channel::open(node, REQUEST_TIMEOUT).await?,
    };
    let result = channel.call(method, body, REQUEST_TIMEOUT, false).await;
    if !matches!(result, Err(CallError::Silence | CallError::Untouched)) {
        state.relay.idle.borrow_mut().entry(member).or_default().push(channel);
    }
    result
}
