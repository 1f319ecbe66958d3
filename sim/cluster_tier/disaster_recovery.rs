//! Procedures in which an operator replaces the cluster or a member's data. They end the checks of
//! the old cluster, so a run has at most one.

mod new_cluster;
mod rebuild_faults;
mod replaced_in_place;
mod restored_backup;
mod survivor;
mod wrong_directory;

use std::rc::Rc;
use std::time::Duration;

use norn_harness::rng::Rng;

use super::channel_pool::REQUEST_TIMEOUT;
use super::state::State;
use crate::run_plan::focus::Focus;
use crate::run_plan::profile::Profile;
use crate::run_plan::reductions::DISASTERS;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// `client_host`: the machine of the operator.
pub(super) async fn run(state: &Rc<State>, rng: &mut Rng, client_host: usize) {
    if state.options.less.off.contains(&DISASTERS) {
        return;
    }

    let first = rng.below(4);
    for nth in first..first + 4 {
        match nth % 4 {
            _ if state.has_failed() || state.is_over.get() => return,
            0 => replaced_in_place::replace_in_place(state, rng, client_host).await,
            1 => survivor::force_new_cluster(state, rng, client_host).await,
            2 => restored_backup::restore_backup(state, rng, client_host).await,
            _ if state.is_healed.get() => {
                wrong_directory::return_member(state, rng, client_host).await;
            }
            _ => {}
        }
    }
}

/// Whether the operator replaces the cluster during the fault phase, without waiting for it to
/// recover. An address change, a certificate rotation or a scenario finishes first.
pub(super) fn is_cluster_abandoned(state: &State) -> bool {
    let options = &state.options;
    // Holders of locks would go on in the new cluster, a larger quota takes a restart, and no
    // member can join during a downgrade.
    let can_end =
        options.profile != Profile::Client && options.quota_bytes == 0 && !options.goes_back;
    options.has_part("abandoned", 3, &[Focus::Membership, Focus::Storage])
        && can_end
        && !options.less.off.contains(&DISASTERS)
        && !state.is_operator_busy()
        && !state.is_scenario_running.get()
}
