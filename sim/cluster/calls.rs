//! Sends the generated calls to the members of the cluster tier, each through a random entry point.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_node::{AuthCall, Method};
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::time::timeout;
use prost::Message as _;

use super::channel::{CallError, Channel, Rpc, SNAPSHOT_CHECKSUM_BYTES, decode};
use super::channel_pool::{ChannelPool, REQUEST_TIMEOUT};
use super::credentials::PASSWORD;
use super::state::{State, state};
use crate::driver::calls::{Call, CallGenerator, Caller, Request, Responder, Scene};
use crate::event_log::history::Failure;
use crate::event_log::record::EventKind;
use crate::event_log::watch_history::WatchHistory;
use crate::workload;
use crate::workload::inspection::InspectorRequest;

/// Calls cost more in this tier than in the core tier, so there are this many times fewer.
const SLOWDOWN: u64 = 2;
/// Time within which a member that has dropped its connections is seen to exit.
const EXIT_DELAY: Duration = Duration::from_secs(2);

pub(super) fn with_scene<T>(
    state: &State,
    act: impl FnOnce(&mut CallGenerator, &Scene<'_>) -> T,
) -> T {
    let mut targets = state.member_views();
    targets.retain(|member| member.status.is_some());
    let (raft, membership) = (state.raft.borrow(), state.membership.borrow());
    let scene =
        Scene { options: &state.options, raft: &raft, targets, members: &membership.members };
    act(&mut state.calls.borrow_mut(), &scene)
}

/// Makes calls during the fault phase. Run it on a client's machine.
pub(super) async fn run(pool: Rc<ChannelPool>) {
    let state = state();
    loop {
        let Some(pause_us) = state.calls.borrow_mut().pause_us(&state.options) else { return };
        madsim::time::sleep(Duration::from_micros(SLOWDOWN * pause_us)).await;
        if state.is_healed.get() || state.is_over.get() || state.has_failed() {
            return;
        }
        if let Some(call) = with_scene(&state, CallGenerator::draw) {
            spawn_local(send(Rc::clone(&state), Rc::clone(&pool), call));
        }
    }
}

pub(super) async fn send(state: Rc<State>, pool: Rc<ChannelPool>, call: Call) {
    let node = call.target.node;
    state.record_with_detail(EventKind::Log { node }, || format!("{call:?}"));
    let op = call.op().map(|ask| state.begin_op(node, ask));
    let within = call.cancel_after_us.map_or(REQUEST_TIMEOUT, Duration::from_micros);
    let needs_grpc = matches!(call.request, Request::StreamedRange(_));
    // A WebSocket takes its connection over.
    let is_reusable = !matches!(call.request, Request::Watch(_));
    let sent = pool.with_channel(&state, node, (needs_grpc, is_reusable), async |channel| {
        let result = timeout(within, exchange(channel, &call)).await;
        if let Ok(Err(broken @ (CallError::Silence | CallError::Canceled))) = &result {
            spawn_local(check_member_has_exited(call.clone(), broken.clone()));
        }
        result.unwrap_or(Err(CallError::Silence))
    });
    let result = sent.await.map_err(|broken| broken.error());
    if state.is_over.get() {
        return;
    }
    let now = state.member_views().into_iter().find(|member| member.node == node);
    let now = now
        .filter(|member| member.incarnation == call.target.incarnation)
        .and_then(|member| member.status);
    let responder = call.target.status.zip(now).map(|(before, after)| Responder {
        applied_before: before.applied,
        applied_after: after.applied,
        is_learner: None,
    });
    match with_scene(&state, |calls, scene| {
        calls.on_response(scene, (&call, op), result, responder)
    }) {
        Ok(outcome) => {
            if let (Some(op), Some(outcome)) = (op, outcome) {
                state.end_op(op, responder.map(|_| call.target.incarnation), outcome);
            }
        }
        Err(failure) => state.fail(failure),
    }
}

/// No fault touches the connections of this machine, so only a member's exit may break a call.
async fn check_member_has_exited(call: Call, broken: CallError) {
    madsim::time::sleep(EXIT_DELAY).await;
    let state = state();
    let member = &state.members.borrow()[call.target.node];
    let is_intact =
        member.is_member && !member.may_end && !member.is_rotten && member.place.is_some();
    if is_intact && member.incarnation == call.target.incarnation && !state.is_over.get() {
        state.fail(Failure::new(
            "A running member ends every call with a status.",
            format!("{broken:?}: {call:?}"),
        ));
    }
}

async fn exchange(channel: &Channel, call: &Call) -> Result<Bytes, CallError> {
    let channel = match &call.caller {
        Caller::Root => channel.clone(),
        Caller::Token { token, .. } => channel.with_token(Some(token)),
        Caller::Anonymous => channel.with_token(None),
        Caller::Certificate { .. } => unreachable!("all machines share one certificate"),
    };
    match &call.request {
        Request::StreamedRange(range) => {
            Ok(channel.range_in_chunks(range).await?.encode_to_vec().into())
        }
        Request::Watch(range) => {
            let span = WatchHistory {
                key: Some(range.key.clone()),
                end: range.range_end.clone(),
                ..WatchHistory::default()
            };
            let mut stream = channel.watch();
            stream.send(&workload::watch(&span, false, 0, false));
            Ok(stream.recv().await?.ok_or(CallError::Silence)?.encode_to_vec().into())
        }
        Request::Authenticate { name, has_right_password } => {
            let password = if *has_right_password { PASSWORD } else { "guess" }.to_owned();
            let request = pb::AuthenticateRequest { name: name.clone(), password };
            channel
                .with_token(None)
                .call_rpc(Rpc::AUTHENTICATE, request.encode_to_vec().into(), None)
                .await
        }
        Request::Inspect(InspectorRequest::Export) => {
            let saved = Bytes::from(channel.snapshot().await?);
            Ok(saved.slice(..saved.len() - SNAPSHOT_CHECKSUM_BYTES))
        }
        _ => {
            let (method, body) = call.encode().expect("the other requests are unary");
            channel.call_rpc(Rpc::of(method), with_password(method, body), None).await
        }
    }
}

/// The generator writes requests as they appear in the log, with a hash. Clients send the password.
fn with_password(method: Method, body: Bytes) -> Bytes {
    let (password, hashed_password) = (PASSWORD.to_owned(), String::new());
    match method {
        Method::Auth(AuthCall::UserAdd) => {
            pb::AuthUserAddRequest { password, hashed_password, ..decode(body) }
                .encode_to_vec()
                .into()
        }
        Method::Auth(AuthCall::UserChangePassword) => {
            pb::AuthUserChangePasswordRequest { password, hashed_password, ..decode(body) }
                .encode_to_vec()
                .into()
        }
        _ => body,
    }
}
