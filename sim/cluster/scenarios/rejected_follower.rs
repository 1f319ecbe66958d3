//! A firewall rejects the connections between the leader and one follower for a moment.

use std::rc::Rc;
use std::time::Duration;

use norn_server::runtime::simulated as world;

use super::{fail_if_all_run, has_default_limits, is_selected, running_voters};
use crate::cluster::state::State;

/// Shortest election timeout that leaves the follower time to reconnect. Without pre-vote, it
/// deposes the leader when that timeout passes.
const ELECTION_US_MIN: u64 = 1_000_000;
/// How long connections are rejected: enough for two pre-votes.
const REJECT_DURATION: Duration = Duration::from_millis(200);
/// How long the leader must have been undisturbed, so that no earlier fault is the cause.
const QUIET_DURATION: Duration = Duration::from_secs(6);

/// Checks that the follower's false evidence does not depose the leader.
pub async fn reject_one_follower(state: &Rc<State>) {
    let options = &state.options;
    let is_suitable = options.election_us() >= ELECTION_US_MIN && has_default_limits(options);
    if !is_selected(options, 2, 1) || !is_suitable {
        return;
    }
    let before = state.leader();
    madsim::time::sleep(QUIET_DURATION).await;
    let voters = running_voters(state);
    let Some(leader) = state.leader().filter(|now| Some(*now) == before) else { return };
    let follower = voters.iter().find(|host| **host != leader);
    let Some(follower) = follower.filter(|_| voters.len() >= 3) else { return };
    world::reject([(leader, *follower)]);
    madsim::time::sleep(REJECT_DURATION).await;
    world::heal_links();
    madsim::time::sleep(Duration::from_micros(options.election_us())).await;
    if state.leader() != before && running_voters(state) == voters {
        let detail = format!("n{} rejected the connections of n{}", leader + 1, follower + 1);
        fail_if_all_run("A minority does not depose a healthy leader.", detail);
    }
}
