//! Sends the generated calls to the members of the cluster tier, each through a random entry point.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_harness::failure::Failure;
use norn_harness::record::EventKind;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::time::timeout;
use prost::Message as _;

use super::channel::{CallError, Channel, Rpc, decode};
use super::channel_pool::{ChannelPool, ChannelUse, REQUEST_TIMEOUT};
use super::state::{State, state};
use crate::driver::calls::{Call, Caller, HistoryWatch, create_watch};
use crate::workload::rpc::Request;
use crate::workload::watch_cancel;

/// Calls cost more in this tier than in the core tier, so there are this many times fewer.
const SLOWDOWN: u64 = 2;
const UNKNOWN_WATCH: i64 = 99;
/// Longer than most round trips, and shorter than a run.
const WATCH_PROBE_DELAY: Duration = Duration::from_millis(200);
/// Time within which a member that has dropped its connections is seen to exit.
const EXIT_DELAY: Duration = Duration::from_secs(2);

/// Makes calls during the fault phase. Run it on a client's machine.
pub(super) async fn run(pool: Rc<ChannelPool>) {
    let state = state();
    while state.calls.borrow().is_active(&state.options) {
        let pause_us = state.calls.borrow_mut().pause_us(&state.options);
        madsim::time::sleep(Duration::from_micros(SLOWDOWN * pause_us)).await;
        if state.is_healed.get() || state.is_over.get() || state.has_failed() {
            return;
        }

        let raft = state.raft.borrow();
        let members = state.member_views();
        if let Some(call) = state.calls.borrow_mut().draw(&state.options, &raft.model, &members) {
            spawn_local(send(Rc::clone(&state), Rc::clone(&pool), call));
        }
    }
}

pub(super) async fn send(state: Rc<State>, pool: Rc<ChannelPool>, call: Call) {
    let node = call.target.node;
    state.record_with_detail(EventKind::Log { node }, || format!("{call:?}"));

    let within = call.cancel_after_us.map_or(REQUEST_TIMEOUT, Duration::from_micros);
    let needs_grpc = matches!(call.request, Request::RangeStream(_));
    // A WebSocket takes its connection over.
    let is_reusable = !matches!(call.request, Request::Watch(_));
    let usage = ChannelUse { needs_grpc, is_reusable };
    let sent = pool.with_channel(&state, node, usage, async |channel| {
        let result = timeout(within, exchange(channel, &call)).await;
        if let Ok(Err(broken @ (CallError::Silence | CallError::Canceled))) = &result {
            spawn_local(check_member_has_exited(call.clone(), broken.clone()));
        }
        result.unwrap_or(Err(CallError::Silence))
    });

    state.calls_in_flight.set(state.calls_in_flight.get() + 1);
    let result = sent.await.map_err(|broken| broken.error());
    state.calls_in_flight.set(state.calls_in_flight.get() - 1);

    state.calls.borrow_mut().on_response(&call, &result);
}

/// No fault touches the connections of this machine, so only a member's exit may break a call.
async fn check_member_has_exited(call: Call, broken: CallError) {
    madsim::time::sleep(EXIT_DELAY).await;
    let state = state();
    let member = &state.members.borrow()[call.target.node];
    let is_intact =
        member.is_member && !member.may_end && !member.is_rotten && member.place.is_some();
    if is_intact && member.incarnation == call.target.incarnation && !state.is_over.get() {
        let invariant = "A running member ends every call with a status.";
        state.fail(Failure::new(invariant, format!("{broken:?}: {call:?}")));
    }
}

async fn exchange(channel: &Channel, call: &Call) -> Result<Bytes, CallError> {
    let channel = match &call.caller {
        Caller::Root => channel.clone(),
        Caller::Token(token) => channel.with_token(Some(token)),
        Caller::Anonymous => channel.with_token(None),
        Caller::Certificate(_) => unreachable!("all machines share one certificate"),
    };

    match &call.request {
        Request::RangeStream(range) => {
            channel.retry_with_new_token(|| channel.range_in_chunks(range)).await?;
            Ok(Bytes::new())
        }
        Request::Snapshot(_) => {
            channel.retry_with_new_token(|| channel.snapshot()).await?;
            Ok(Bytes::new())
        }
        Request::Watch(create) => {
            watch(&channel, call.target.node, create).await.map(|()| Bytes::new())
        }
        request => channel.call_rpc(Rpc::of(request.method()), request.encode(), None).await,
    }
}

async fn watch(
    channel: &Channel,
    node: usize,
    create: &pb::WatchCreateRequest,
) -> Result<(), CallError> {
    let state = state();
    let mut stream = channel.watch();
    let mut watch = HistoryWatch::new(node, create, &state.raft.borrow().model);

    // A request without a response, so that two arrive together.
    stream.send(&watch_cancel(UNKNOWN_WATCH));
    stream.send(&create_watch(create));

    let mut is_late = false;
    let first = async {
        let received = match timeout(WATCH_PROBE_DELAY, stream.recv()).await {
            Ok(received) => received,
            // Responses are in order, so if the request was lost, that of a later one shows it.
            Err(_) => {
                is_late = true;
                let later = pb::WatchCreateRequest { watch_id: UNKNOWN_WATCH, ..create.clone() };
                stream.send(&create_watch(&later));
                stream.recv().await
            }
        };
        Ok(received?.ok_or(CallError::Silence)?.encode_to_vec().into())
    };
    let first = channel.checked(Some(Request::Watch(create.clone())), None, first).await?;

    let mut response = decode(first);
    while !watch.receive(response) && !is_late {
        // A member ends its watches while it cannot apply.
        let Ok(Some(next)) = stream.recv().await else { break };
        response = next;
    }
    state.check_with_model(|model| watch.check(model));
    Ok(())
}
