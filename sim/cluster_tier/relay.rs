//! Sends the requests of rules, outages and the operator. They run outside of the simulated
//! machines, so they cannot open connections themselves.

use std::rc::Rc;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_node::Method;

use super::channel::CallError;
use super::channel_pool::{ChannelPool, ChannelUse, REQUEST_TIMEOUT};
use super::relay_queue::Request;
use super::state::{State, state};
use super::{address_changes, calls, library};
use crate::workload;

/// Sends the queued requests. Run it on a client's machine.
pub(super) async fn run(pool: Rc<ChannelPool>) {
    let state = state();
    loop {
        for (node, request) in state.relay.take().await {
            spawn_local(send(Rc::clone(&state), Rc::clone(&pool), node, request));
        }
    }
}

async fn send(state: Rc<State>, pool: Rc<ChannelPool>, node: usize, request: Request) {
    match request {
        Request::Op(at) => {
            let ask = state.ops.borrow()[at].ask.clone();
            let (method, body) = workload::encode(&ask);
            let before = state.members.borrow()[node].incarnation;
            let result = call(&state, &pool, node, method, body).await;
            if let Err(error) = &result {
                state.relay.set_error(at, format!("{error:?}"));
            }
            // After a restart it is unknown which incarnation has responded.
            let incarnation =
                (state.members.borrow()[node].incarnation == before).then_some(before);
            state.end_op(
                at,
                incarnation,
                workload::decode_outcome(&ask, result.map_err(|error| error.error())),
            );
        }
        Request::Generated(call) => calls::send(state, pool, *call).await,
        Request::Session(ttl, number) => library::keep_session(&state, ttl, number).await,
        Request::ChangeAddress => address_changes::move_member(node).await,
        Request::CloseIdleConnections => pool.clear(),
    }
}

async fn call(
    state: &State,
    pool: &ChannelPool,
    node: usize,
    method: Method,
    body: Bytes,
) -> Result<Bytes, CallError> {
    let usage = ChannelUse { needs_grpc: false, is_reusable: true };
    pool.with_channel(state, node, usage, async |channel| {
        channel.call(method, body, REQUEST_TIMEOUT, false).await
    })
    .await
}
