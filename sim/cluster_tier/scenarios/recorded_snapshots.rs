//! A member receives two snapshots in one incarnation, in different parts of its flight recording.
//! No overlap can do that, because a recording does not replay failpoints.

use std::time::Duration;

use futures_util::future::join_all;
use madsim::time::sleep;
use norn_harness::fault_log::{ClusterFault, OPEN_ENDED};
use norn_harness::record::EventKind;
use norn_server::platform::runtime::simulated as world;

use super::{POLL_INTERVAL, REQUEST_TIMEOUT, Scenario, Stop, find_follower, put_probe};
use crate::cluster_tier::channel::Channel;
use crate::cluster_tier::state::{State, state};

/// Writes while the member is cut off: more than any member's log retains.
const MISSED_WRITES: usize = 150;
/// Writes that fill a part of a recording, and the length of their values.
const PART_WRITES: usize = 40;
const PART_VALUE_BYTES: usize = 4_000;
/// Slightly more than the time for which a leader retains its log after sending a snapshot.
const LOG_RETENTION: Duration = Duration::from_secs(31);

pub(super) const SCENARIO: Scenario = Scenario {
    invariant: "A lagging member catches up.",
    runs_alone: |options| options.setting.has_recorder,
    runs_in_rules: |_| false,
    needs_default_limits: true,
    timeout: Duration::from_secs(300),
    run: |context| Box::pin(run(context.member)),
};

async fn run(member: usize) -> Result<(), Stop> {
    let state = state();
    let voters = state.running_voters();
    let away = find_follower(&state, member)?;
    let leader = state.leader().filter(|_| voters.len() > 2).ok_or(Stop::Inconclusive)?;

    for _ in 0..2 {
        sleep(LOG_RETENTION).await;
        write_many(leader, PART_WRITES, PART_VALUE_BYTES).await;

        // The follower misses more writes than the leader retains, so it needs a snapshot.
        state.log_cluster_fault(ClusterFault::Partition, OPEN_ENDED);
        world::cut(voters.iter().map(|other| (*other, away)));
        write_many(leader, MISSED_WRITES, 0).await;

        for &other in &voters {
            world::reset_connections(other, away);
        }
        world::heal_links();
        state.record(EventKind::Mend);

        let wanted = state.raft.borrow().model.applied;
        while state.applied(away) < wanted {
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Makes `count` concurrent writes, with values of at least `bytes` bytes. The leader may still
/// change, and then fewer succeed.
async fn write_many(leader: usize, count: usize, bytes: usize) {
    let Ok(channel) = Channel::open(leader, REQUEST_TIMEOUT).await else { return };
    let values: Vec<_> =
        (0..count).map(|nth| format!("missed {nth:bytes$} at {}", State::now_us())).collect();
    join_all(values.iter().map(|value| put_probe(&channel, value))).await;
}
