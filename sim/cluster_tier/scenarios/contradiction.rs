//! A member reports a hash that differs from its peers', until it has replaced its store. It must
//! do that without an operator, and the cluster must lose neither a write nor its quorum.
//!
//! Only the report is false, so all other checks still apply to that member's responses.

use std::time::Duration;

use madsim::time::{sleep, timeout};
use norn_harness::fault_log::{MachineFault, OPEN_ENDED};
use norn_node::Config;
use norn_server::platform::runtime::simulated as world;
use norn_storage::DiskRead as _;

use super::{Context, POLL_INTERVAL, Scenario, Stop, can_repair, crash};
use crate::cluster_tier::rot;
use crate::cluster_tier::state::state;
use crate::run_plan::focus::Focus;
use crate::run_plan::options::Options;

/// Time for two comparisons, and for a few attempts to fetch a snapshot.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(90);
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(10);
const DOWN_US: u64 = 500_000;
/// The time within which a member finds the contradiction, and repairs its store.
const REPAIR_MS_MAX: u64 = 4_000;

pub(super) const SCENARIO: Scenario = Scenario {
    invariant: "A member that a majority contradicts replaces its store.",
    runs_alone: |options| {
        is_possible(options) && options.has_part("contradiction", 3, &[Focus::Storage])
    },
    runs_in_rules: is_possible,
    needs_default_limits: true,
    timeout: Duration::from_secs(200),
    run: |context| Box::pin(run(context)),
};

/// etcd's optional checks would raise the alarm `CORRUPT`, which only an operator ends.
fn is_possible(options: &Options) -> bool {
    can_repair(options) && !options.setting.compares_data
}

async fn run(Context { member, mut rng, .. }: Context) -> Result<(), Stop> {
    let state = state();
    if !rot::is_bearable(&state) || !state.running_voters().contains(&member) {
        return Ok(());
    }

    // A copy of a store is no witness until all members have agreed once.
    let agreed = timeout(AGREEMENT_TIMEOUT, async {
        while has_copy_among_peers(member) {
            sleep(POLL_INTERVAL).await;
        }
    });
    if agreed.await.is_err() || !rot::is_bearable(&state) {
        return Ok(());
    }

    falsify_hash(member);
    state.log_fault(member, MachineFault::BadDisk, OPEN_ENDED);

    // A member compares its data when it starts. A second crash may interrupt the repair.
    crash(member, rng.chance_permille(500), DOWN_US).await;
    if rng.chance_permille(500) {
        sleep(Duration::from_millis(rng.below(REPAIR_MS_MAX))).await;
        crash(member, true, DOWN_US).await;
    }

    let wanted = state.raft.borrow().model.applied;
    let repaired = timeout(REPAIR_TIMEOUT, async {
        while state.members.borrow()[member].has_false_hash || state.applied(member) < wanted {
            sleep(POLL_INTERVAL).await;
        }
    });
    let result = repaired.await;

    // The faults may have left no majority to contradict it. It must then serve again by itself.
    state.members.borrow_mut()[member].has_false_hash = false;
    if result.is_err() && !has_copy_among_peers(member) {
        return Err(Stop::Failed("it has kept its store".to_owned()));
    }
    Ok(())
}

fn has_copy_among_peers(member: usize) -> bool {
    let is_copy = |host: usize| {
        let record = world::disk_of(host).read_at(&Config::offline().provenance_file(), 0, 100);
        record.is_ok_and(|record| String::from_utf8_lossy(&record).contains(r#""is_copy":true"#))
    };

    state().running_voters().into_iter().filter(|host| *host != member).any(is_copy)
}

fn falsify_hash(member: usize) {
    let state = state();
    let member = &mut state.members.borrow_mut()[member];

    member.is_rotten = true;
    member.has_false_hash = true;
    member.had_false_hash = true;
}
