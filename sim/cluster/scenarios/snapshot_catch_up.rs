//! A member is down for long and changes its address meanwhile. It must catch up from a snapshot,
//! and the first transfers are lost.

use std::time::Duration;

use futures_util::future::join_all;
use madsim::time::{sleep, timeout};
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated as world;

use super::{
    Context, POLL_INTERVAL, REQUEST_TIMEOUT, Scenario, Stop, call, crash, find_follower, put_probe,
};
use crate::cluster::address_changes::update_peer_url;
use crate::cluster::channel::Channel;
use crate::cluster::members;
use crate::cluster::state::{State, state};
use crate::event_log::history::Failure;
use crate::run_plan::options::Options;

/// Writes while the member is down: more than any member's log retains.
const MISSED_WRITES: usize = 300;
/// Writes that fill a part of a recording, and the length of their values.
const PART_WRITES: usize = 40;
const PART_VALUE_BYTES: usize = 4_000;
/// Slightly more than the time for which a leader retains its log after sending a snapshot.
const LOG_RETENTION: Duration = Duration::from_secs(31);
/// Number of snapshot transfers that are lost.
const LOST_SNAPSHOTS: u32 = 2;
/// Each lost transfer may have to time out.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for a peer URL to be updated, with retries.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) const SCENARIO: Scenario = Scenario {
    invariant: "A lagging member catches up.",
    runs_alone: |options| options.has_snapshot_catch_up() || options.setting.has_recorder,
    runs_in_rules: Options::has_snapshot_catch_up,
    needs_default_limits: true,
    timeout: Duration::from_secs(600),
    run: |context| Box::pin(run(context)),
};

async fn run(Context { member, mut rng, is_alone, .. }: Context) -> Result<(), Stop> {
    let state = state();
    let (voters, away) = (state.running_voters(), find_follower(&state, member)?);
    let leader = state.leader().filter(|_| voters.len() > 2).ok_or(Stop::Inconclusive)?;
    if state.options.has_snapshot_catch_up() {
        crash(away, false, SCENARIO.timeout.as_micros() as u64).await;
        // During the faults, another operator changes addresses.
        let moves = is_alone && rng.below(2) == 0;
        let is_stuck = moves && timeout(UPDATE_TIMEOUT, update_peer_url(away)).await.is_err();
        write_many(leader, MISSED_WRITES, 0).await;
        if state.options.setting.compares_data {
            compact_all(leader).await;
        }
        // During the faults, transfers break anyway.
        state.loses_databases.set(if is_alone { LOST_SNAPSHOTS } else { 0 });
        members::start(&state, away);
        let result = wait_until_caught_up(&state, away).await;
        state.loses_databases.set(0);
        if is_stuck {
            let detail = format!("MemberUpdate of n{}", away + 1);
            return Err(Stop::Unmet(Failure::new(
                "A healthy majority serves every request.",
                detail,
            )));
        }
        result?;
        // The leader may not know yet, and sends no entries until the transfer times out.
        write_many(leader, 1, 0).await;
        wait_until_caught_up(&state, away).await?;
    }
    // A recorded member receives two snapshots in one incarnation, in different parts of its
    // recording.
    let is_recorded = is_alone && state.options.setting.has_recorder && rng.below(4) == 0;
    for _ in 0..if is_recorded { 2 } else { 0 } {
        sleep(LOG_RETENTION).await;
        write_many(leader, PART_WRITES, PART_VALUE_BYTES).await;
        world::cut(voters.iter().map(|other| (*other, away)));
        write_many(leader, MISSED_WRITES / 2, 0).await;
        voters.iter().for_each(|other| world::reset_connections(*other, away));
        world::heal_links();
        wait_until_caught_up(&state, away).await?;
    }
    Ok(())
}

/// Makes `count` concurrent writes, with values of at least `bytes` bytes. The leader may still
/// change, and then fewer succeed.
async fn write_many(leader: usize, count: usize, bytes: usize) {
    let Ok(channel) = Channel::open(leader, REQUEST_TIMEOUT).await else { return };
    let values =
        Vec::from_iter((0..count).map(|nth| format!("missed {nth:bytes$} at {}", State::now_us())));
    join_all(values.iter().map(|value| put_probe(&channel, value))).await;
}

/// Compacts at the latest revision. The member that is down will lack this compaction's hash.
async fn compact_all(leader: usize) {
    let Ok(channel) = Channel::open(leader, REQUEST_TIMEOUT).await else { return };
    let revision = state().raft.borrow().model.revision;
    // The leader may have compacted it automatically.
    let _ =
        call(&channel, Method::Compact, pb::CompactionRequest { revision, physical: true }).await;
}

async fn wait_until_caught_up(state: &State, away: usize) -> Result<(), Stop> {
    let wanted = state.raft.borrow().model.applied;
    let caught_up = timeout(CATCH_UP_TIMEOUT, async {
        while state.applied(away) < wanted {
            sleep(POLL_INTERVAL).await;
        }
    });
    let late = |_| Stop::Failed(format!("n{} has {} of {wanted}", away + 1, state.applied(away)));
    caught_up.await.map_err(late)
}
