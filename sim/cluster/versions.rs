//! An operator who alternately enables and cancels a downgrade, while members restart.

use std::rc::Rc;
use std::time::Duration;

use norn_node::Method;

use super::events::run_until;
use super::operator::request;
use super::state::{State, state};
use crate::checkers::invariants::versions;
use crate::driver::operator::{DOWNGRADE_INTERVAL_US, toggle_downgrade};
use crate::rng::Rng;

/// Timeout for the cluster to return to its members' version. They poll each other's versions
/// periodically.
const RECOVERY_TIMEOUT_US: u64 = 60_000_000;
const POLL_INTERVAL_US: u64 = 1_000_000;

/// Toggles the downgrade during the fault phase. Afterwards it is cancelled, because it would block
/// joining members.
pub async fn run(mut rng: Rng) {
    let state = state();
    let mut is_enabled = false;
    while state.options.goes_back && !state.has_failed() {
        madsim::time::sleep(Duration::from_micros(rng.heavy_tailed(DOWNGRADE_INTERVAL_US))).await;
        // A request that timed out may still take effect, so keep checking.
        if state.is_healed.get() && find_downgraded_member(&state).is_none() {
            continue;
        }
        let body = toggle_downgrade(is_enabled || state.is_healed.get());
        request(state.pick_member(rng.below(1 << 32) as usize), (Method::Downgrade, body)).await;
        is_enabled = !is_enabled;
    }
}

/// A member that still sees a downgrade or an old cluster version.
fn find_downgraded_member(state: &State) -> Option<(usize, Option<String>)> {
    let members = state.members.borrow();
    let members = members.iter().enumerate().filter(|(_, member)| member.is_member);
    let is_newest = |version: &Option<String>| versions::is_newest(version.as_deref());
    let mut behind = members.filter(|(_, m)| m.goes_back || !is_newest(&m.cluster_version));
    behind.next().map(|(host, member)| (host, member.cluster_version.clone()))
}

/// Waits until the cluster has the version of its members again, now that all downgrades are
/// cancelled.
pub async fn wait_for_newest_version(state: &Rc<State>, rng: &mut Rng) {
    let from = State::now_us();
    while state.options.goes_back && !state.has_failed() {
        let Some((host, version)) = find_downgraded_member(state) else { return };
        if State::now_us() - from > RECOVERY_TIMEOUT_US {
            return state.fail(versions::stale_version_failure(host, version.as_deref()));
        }
        run_until(state, rng, State::now_us() + POLL_INTERVAL_US).await;
    }
}
