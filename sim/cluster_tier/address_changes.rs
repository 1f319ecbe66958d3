//! An operator who moves members to other addresses: it updates the peer URL, and restarts the
//! member there.

use std::time::Duration;

use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, CrashKind};
use prost::Message;

use super::addresses::url;
use super::channel::Channel;
use super::members;
use super::membership::PEER_PORT;
use super::state::{State, state};

/// The other port at which a member can be.
const OTHER_PORT: u16 = 2480;
/// The timeout of a request, and the delay before a retry.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Microseconds from the end of the member to its next start.
const DOWN_US: u64 = 100_000;

/// Moves a member several times, as long as there are faults. An overlap moves one by itself.
pub(super) async fn run(mut rng: Rng) {
    let state = state();
    let moves = state.options.setting.moves_members && state.options.overlap().is_none();
    while moves && !state.has_failed() {
        state.sleep_part_of_run(&mut rng).await;
        if state.is_healed.get() {
            return;
        }
        move_member(state.pick_member(rng.below(1 << 32) as usize)).await;
    }
}

/// Restarts the member once the cluster knows its new URL: before that, it could not be found.
pub(super) async fn move_member(host: usize) {
    let state = state();
    state.is_moving.set(true);
    if update_peer_url(host).await && world::is_running(host) {
        members::crash(&state, &mut Rng::new(State::now_us()), host, CrashKind::Process, DOWN_US);
    }
    state.is_moving.set(false);
}

/// Retries updating a member's peer URL until the cluster has it. Returns whether it does; the
/// member then uses it from its next start.
async fn update_peer_url(host: usize) -> bool {
    let state = state();
    let port = match state.members.borrow()[host].peer_port {
        PEER_PORT => OTHER_PORT,
        _ => PEER_PORT,
    };

    let mut turn = 0;
    while !state.has_failed() && !state.is_over.get() {
        let Some(known) = state.membership.borrow().member_on(host).cloned() else { return false };
        let body = pb::MemberUpdateRequest { id: known.id, peer_ur_ls: vec![url(host, port)] };
        // The response may have been lost, and another request may need this member for a quorum.
        if known.peer_urls == body.peer_ur_ls {
            state.members.borrow_mut()[host].peer_port = port;
            return true;
        }

        turn += 1;
        let node = state.pick_member(host + turn);
        state.record_with_detail(EventKind::Operate { node }, || format!("{body:?}"));
        if let Ok(channel) = Channel::open(node, REQUEST_TIMEOUT).await
            && let body = body.encode_to_vec().into()
            && channel.call(Method::MemberUpdate, body, REQUEST_TIMEOUT, false).await.is_ok()
        {
            state.members.borrow_mut()[host].peer_port = port;
            return true;
        }
        madsim::time::sleep(RETRY_DELAY).await;
    }
    false
}
