//! A cluster is replaced by another one at the same addresses.

use std::rc::Rc;
use std::time::Duration;

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::Rng;

use norn_server::platform::runtime::simulated::{self as world, CrashKind};

use super::new_cluster::{
    InitialCluster, NEW_INCARNATION, abandon_old_cluster, check_writable, start_member,
    unexpected_exit_failure,
};
use crate::cluster_tier::state::{Event, State};
use crate::run_plan::focus::Focus;

/// Time in which the members of a new cluster compare their data a few times.
const CORRUPTION_CHECK_PERIOD: Duration = Duration::from_secs(4);

/// Replaces a cluster in place: two members of the next cluster find the last member of the old one
/// at their third member's address. Both clusters are fresh, because the earlier members have
/// compacted what could be compared. Nothing is checked after this.
pub(super) async fn replace_in_place(state: &Rc<State>, rng: &mut Rng, client_host: usize) {
    if !state.options.has_part("replaced", 4, &[Focus::Membership]) || state.options.nodes != 3 {
        return;
    }

    abandon_old_cluster(state, rng, client_host);
    for host in 0..state.options.machines() {
        world::kill(host, CrashKind::Process, 0);
    }

    // A member that has exited explains a failure better than the failed write does.
    let replaced = replace().await;
    for event in state.events.take() {
        if let Event::Ended { host, incarnation: NEW_INCARNATION, how } = event {
            return state.fail(unexpected_exit_failure(host, how));
        }
    }
    if let Err(failure) = replaced {
        state.fail(failure);
    }
}

async fn replace() -> CheckResult {
    for (token, members) in [("old", 3), ("next", 2)] {
        for host in 0..members {
            world::kill(host, CrashKind::Process, 0);
            world::replace_disk(host);
            start_member(host, InitialCluster::three_members(token).command_line(host));
        }

        // An initial member that has never served would look like one that was added but has not
        // started.
        for host in 0..members {
            check_writable(host, token).await?;
        }
    }

    madsim::time::sleep(CORRUPTION_CHECK_PERIOD).await;
    let invariant = "A cluster counts only responses from its own members.";
    check_writable(0, "more").await.map_err(|failure| Failure { invariant, ..failure })
}
