//! A member is down for long and changes its address meanwhile. It must catch up from a snapshot,
//! and the first transfers are lost.

use std::rc::Rc;
use std::time::Duration;

use madsim::task::spawn_local;
use madsim::time::timeout;

use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, CrashKind};
use prost::Message;

use super::{REQUEST_TIMEOUT, fail, has_default_limits, put_probe, run_client, running_voters};
use crate::cluster::address_changes::update_peer_url;
use crate::cluster::channel::Channel;
use crate::cluster::events::run_until;
use crate::cluster::members;
use crate::cluster::state::{State, state};
use crate::rng::Rng;

/// Writes while the member is down: more than any member's log retains.
const MISSED_WRITES: usize = 300;
/// Writes that fill a part of a recording, and the length of their values.
const PART_WRITES: usize = 40;
const PART_VALUE_BYTES: usize = 4_000;
/// Slightly more than the time for which a leader retains its log after sending a snapshot.
const LOG_KEPT_US: u64 = 31_000_000;
/// Number of snapshot transfers that are lost.
const LOST_SNAPSHOTS: u32 = 2;
/// Timeout for the member to catch up, in microseconds.
const CATCH_UP_TIMEOUT_US: u64 = 40_000_000;
/// Timeout for a peer URL to be updated, with retries.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL_US: u64 = 200_000;

pub async fn catch_up(state: &Rc<State>, rng: &mut Rng, client_host: usize) {
    let members = running_voters(state);
    let leader = state.leader();
    let away = members.iter().copied().find(|host| Some(*host) != leader);
    let (Some(leader), Some(away)) = (leader, away.filter(|_| members.len() > 2)) else { return };
    if !has_default_limits(&state.options) {
        return;
    }
    if state.options.has_snapshot_catch_up() {
        world::kill(away, CrashKind::Process, 0);
        if rng.below(2) == 0 {
            change_address(state, rng, client_host, away).await;
        }
        run_client(client_host, move || write_many(leader, MISSED_WRITES, 0)).await;
        if state.options.setting.compares_data {
            run_client(client_host, move || compact_all(leader)).await;
        }
        state.loses_databases.set(LOST_SNAPSHOTS);
        members::start(state, away);
        wait_until_caught_up(state, rng, away).await;
        state.loses_databases.set(0);
    }
    // A recorded member receives two snapshots in one incarnation, in different parts of its
    // recording.
    let is_recorded = state.options.setting.has_recorder && rng.below(4) == 0;
    for _ in 0..if is_recorded { 2 } else { 0 } {
        run_until(state, rng, State::now_us() + LOG_KEPT_US).await;
        run_client(client_host, move || write_many(leader, PART_WRITES, PART_VALUE_BYTES)).await;
        world::cut(members.iter().map(|other| (*other, away)));
        run_client(client_host, move || write_many(leader, MISSED_WRITES / 2, 0)).await;
        members.iter().for_each(|other| world::reset_connections(*other, away));
        world::heal_links();
        wait_until_caught_up(state, rng, away).await;
    }
}

/// Updates the peer URL of the member that is down.
///
/// A fault of the first phase may still end another member, and leave no quorum. So a first
/// timeout only lets that member restart.
async fn change_address(state: &Rc<State>, rng: &mut Rng, client_host: usize, away: usize) {
    let port = || state.members.borrow()[away].peer_port;
    let old_port = port();
    for _ in 0..2 {
        run_client(client_host, move || async move {
            let _ = timeout(UPDATE_TIMEOUT, update_peer_url(away)).await;
        })
        .await;
        if port() != old_port || state.membership.borrow().member_on(away).is_none() {
            return;
        }
        run_until(state, rng, State::now_us() + POLL_INTERVAL_US).await;
    }
    fail("A healthy majority serves every request.", format!("MemberUpdate of n{}", away + 1));
}

/// Makes `count` concurrent writes, with values of at least `bytes` bytes.
async fn write_many(leader: usize, count: usize, bytes: usize) {
    let Ok(channel) = Channel::open(leader, REQUEST_TIMEOUT).await else { return };
    let writes: Vec<_> = (0..count)
        .map(|number| {
            let channel = channel.clone();
            let value = format!("missed {number:bytes$} at {}", State::now_us());
            spawn_local(async move { put_probe(&channel, &value).await })
        })
        .collect();
    for written in writes {
        // The leader may still change, and then fewer writes are missed.
        let _ = written.await;
    }
}

/// Compacts at the latest revision. The member that is down will lack this compaction's hash.
async fn compact_all(leader: usize) {
    let Ok(channel) = Channel::open(leader, REQUEST_TIMEOUT).await else { return };
    let revision = state().raft.borrow().model.revision;
    let compact = pb::CompactionRequest { revision, physical: true }.encode_to_vec();
    // The leader may have compacted it automatically.
    let _ = channel.call(Method::Compact, compact.into(), REQUEST_TIMEOUT, false).await;
}

async fn wait_until_caught_up(state: &Rc<State>, rng: &mut Rng, away: usize) {
    let (wanted, from) = (state.raft.borrow().model.applied, State::now_us());
    let applied = || state.members.borrow()[away].place.map_or(0, |(applied, ..)| applied);
    while applied() < wanted && !state.has_failed() {
        if State::now_us() - from > CATCH_UP_TIMEOUT_US {
            let detail = format!("n{}: {} of {wanted}", away + 1, applied());
            return fail("A lagging member catches up.", detail);
        }
        run_until(state, rng, State::now_us() + POLL_INTERVAL_US).await;
    }
}
