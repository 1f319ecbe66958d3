//! A follower's files are corrupted, while it runs or while it is down. It must repair them without
//! an operator, from its memory, its WAL or a peer, and the repair must be durable.

use std::rc::Rc;

use norn_proto::nornpb::{ScrubRequest, ScrubResponse};
use norn_server::platform::runtime::simulated::{self as world, CrashKind};
use norn_server::platform::runtime::time::timeout;
use tokio::sync::oneshot;

use super::{REQUEST_TIMEOUT, fail, has_default_limits, run_client, running_voters};
use crate::cluster::channel::{Channel, Rpc};
use crate::cluster::events::run_until;
use crate::cluster::state::State;
use crate::cluster::{members, rot};
use crate::core_tier::damage;
use crate::rng::Rng;
use crate::run_plan::focus::Focus;

/// Draws of a corruption, most of which are suitable.
const DRAWS_MAX: usize = 20;
/// Time for one repair, in microseconds. A member tries to fetch a snapshot for a minute.
const REPAIR_TIMEOUT_US: u64 = 90_000_000;
const POLL_INTERVAL_US: u64 = 500_000;

pub async fn corrupt_and_repair(state: &Rc<State>, rng: &mut Rng, client_host: usize) {
    let options = &state.options;
    // A recording ends at a repair.
    let can_repair =
        has_default_limits(options) && options.quota_bytes == 0 && !options.setting.has_recorder;
    let is_follower = |host: &usize| Some(*host) != state.leader() && rot::may_rot(state, *host);
    let follower = running_voters(state).into_iter().find(is_follower);
    let Some(host) =
        follower.filter(|_| can_repair && options.has_part("repair", 4, &[Focus::Storage]))
    else {
        return;
    };
    let is_online = rng.chance_permille(600);
    if !is_online {
        members::crash(state, rng, host, CrashKind::Power, POLL_INTERVAL_US);
    }
    // Only a running member still has its log in memory.
    let is_repairable = |draw: &u64| {
        let damage = damage::inflict(&world::disk_of(host).snapshot_image(), *draw);
        damage.is_some_and(
            |damage| if is_online { damage::keeps_files(*draw) } else { !damage.is_in_wal },
        )
    };
    if let Some(draw) = (0..DRAWS_MAX).map(|_| rng.next()).find(is_repairable) {
        rot::damage_disk(state, host, draw);
    }
    wait_until_intact(state, rng, (host, client_host)).await;
    if state.has_failed() || state.members.borrow()[host].is_replaced {
        return;
    }
    state.members.borrow_mut()[host].has_damaged_wal = false;
    members::crash(state, rng, host, CrashKind::Power, POLL_INTERVAL_US);
    wait_until_intact(state, rng, (host, client_host)).await;
}

/// Scrubs a member until nothing is damaged, and it has caught up.
async fn wait_until_intact(state: &Rc<State>, rng: &mut Rng, (host, client_host): (usize, usize)) {
    let (wanted, from) = (state.raft.borrow().model.applied, State::now_us());
    // A member that ends before it has rewritten its WAL is replaced.
    while !state.has_failed() && !state.members.borrow()[host].is_replaced {
        let report = scrub(host, client_host).await;
        run_until(state, rng, State::now_us() + POLL_INTERVAL_US).await;
        let applied = state.members.borrow()[host].place.map_or(0, |(applied, ..)| applied);
        let is_intact = |report: &ScrubResponse| report.damaged.is_empty() && report.files > 0;
        if applied >= wanted && report.as_ref().is_some_and(is_intact) {
            return;
        }
        if State::now_us() - from > REPAIR_TIMEOUT_US {
            let detail = format!("n{} has applied {applied} of {wanted}: {report:?}", host + 1);
            return fail(
                "A member repairs its files, unless it starts with a corrupt WAL.",
                detail,
            );
        }
    }
}

async fn scrub(host: usize, client_host: usize) -> Option<ScrubResponse> {
    let (sender, report) = oneshot::channel();
    run_client(client_host, move || async move {
        let Ok(channel) = Channel::open(host, REQUEST_TIMEOUT).await else { return };
        let response =
            timeout(REQUEST_TIMEOUT, channel.request(Rpc::SCRUB, &ScrubRequest {})).await;
        let _ = sender.send(response.ok().and_then(Result::ok));
    })
    .await;
    report.await.ok().flatten()
}
