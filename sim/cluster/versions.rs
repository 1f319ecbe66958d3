//! An operator who alternately enables and cancels a downgrade, while members restart.

use std::rc::Rc;
use std::time::Duration;

use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use pb::downgrade_request::DowngradeAction;
use prost::Message;

use super::channel::Channel;
use super::events::run_until;
use super::state::{State, state};
use crate::checkers::invariants::versions::{self, OLDER};
use crate::event_log::record::EventKind;
use crate::rng::Rng;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Typical time between two decisions, in microseconds.
const TOGGLE_INTERVAL_US: u64 = 1_500_000;
/// Timeout for the cluster to return to its members' version. They poll each other's versions
/// periodically.
const RECOVERY_TIMEOUT_US: u64 = 60_000_000;
const POLL_INTERVAL_US: u64 = 1_000_000;

/// Toggles the downgrade during the fault phase. Afterwards it is cancelled, because it would block
/// joining members.
pub async fn run(mut rng: Rng) {
    let state = state();
    let mut action = DowngradeAction::Enable;
    while state.options.goes_back && !state.has_failed() {
        madsim::time::sleep(Duration::from_micros(rng.heavy_tailed(TOGGLE_INTERVAL_US))).await;
        // A request that timed out may still take effect, so keep checking.
        if state.is_healed.get() && find_downgraded_member(&state).is_none() {
            continue;
        }
        let decides = if state.is_healed.get() { DowngradeAction::Cancel } else { action };
        request_downgrade(state.pick_member(rng.below(1 << 32) as usize), decides).await;
        action = match action {
            DowngradeAction::Enable => DowngradeAction::Cancel,
            _ => DowngradeAction::Enable,
        };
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

async fn request_downgrade(node: usize, action: DowngradeAction) {
    let version = format!("{}.{}.0", OLDER.0, OLDER.1);
    let request = pb::DowngradeRequest { action: action.into(), version };
    state().record_with_detail(EventKind::Operate { node }, || format!("{request:?}"));
    if let Ok(channel) = Channel::open(node, REQUEST_TIMEOUT).await {
        // The outcome shows in the cluster version.
        let _ = channel
            .call(Method::Downgrade, request.encode_to_vec().into(), REQUEST_TIMEOUT, false)
            .await;
    }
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
