//! An operator who moves members to other addresses: it updates the peer URL, and restarts the
//! member there.

use std::time::Duration;

use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::runtime::simulated::{self as world, Death};
use prost::Message;

use super::addresses::url;
use super::grpc::Channel;
use super::members;
use super::membership::PEER_PORT;
use super::state::state;
use crate::rng::Rng;
use crate::tracing::record::What;

/// The other port at which a member can be.
const OTHER_PORT: u16 = 2480;
/// The timeout of a request, and the delay before a retry.
const PATIENCE: Duration = Duration::from_secs(3);
const ASK_EVERY: Duration = Duration::from_millis(200);
/// Microseconds from the end of the member to its next start.
const DOWN_US: u64 = 100_000;

/// Moves a member every few seconds, as long as there are faults.
pub async fn run(mut rng: Rng) {
    let state = state();
    while state.options.setting.moves_members && !state.has_failed() {
        madsim::time::sleep(Duration::from_micros(rng.between(1_000_000, 8_000_000))).await;
        if state.is_healed.get() {
            return;
        }
        state.is_moving.set(true);
        let host = state.member(rng.below(1 << 32) as usize);
        move_one(host, &mut rng).await;
        state.is_moving.set(false);
    }
}

/// Moves the member once the cluster knows the new URL: before that, it could not be found.
async fn move_one(host: usize, rng: &mut Rng) {
    let state = state();
    if tell_new_address(host).await && world::is_running(host) {
        members::crash(&state, rng, host, Death::Process, DOWN_US);
    }
}

/// Retries updating a member's peer URL until the cluster has it. Returns whether it does; the
/// member then uses it from its next start.
pub async fn tell_new_address(host: usize) -> bool {
    let state = state();
    let port = match state.members.borrow()[host].peer_port {
        PEER_PORT => OTHER_PORT,
        _ => PEER_PORT,
    };
    let mut turn = 0;
    while !state.has_failed() && !state.is_over.get() {
        let Some(known) = state.membership.borrow().on(host).cloned() else { return false };
        let body = pb::MemberUpdateRequest { id: known.id, peer_ur_ls: vec![url(host, port)] };
        // The response may have been lost, and another request may need this member for a quorum.
        if known.peer_urls == body.peer_ur_ls {
            state.members.borrow_mut()[host].peer_port = port;
            return true;
        }
        turn += 1;
        let node = state.member(host + turn);
        state.tell(What::Operate { node }, || format!("{body:?}"));
        if let Ok(channel) = Channel::open(node, PATIENCE).await
            && let body = body.encode_to_vec().into()
            && channel.call(Method::MemberUpdate, body, PATIENCE, false).await.is_ok()
        {
            state.members.borrow_mut()[host].peer_port = port;
            return true;
        }
        madsim::time::sleep(ASK_EVERY).await;
    }
    false
}
