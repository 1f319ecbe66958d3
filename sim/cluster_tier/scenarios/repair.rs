//! A follower's files are corrupted, while it runs or while it is down. It must repair them without
//! an operator, from its memory, its WAL or a peer, and the repair must be durable.

use std::time::Duration;

use madsim::time::{sleep, timeout};
use norn_harness::failure::Failure;
use norn_proto::nornpb::{ScrubRequest, ScrubResponse};
use norn_server::platform::runtime::simulated as world;

use super::{Context, REQUEST_TIMEOUT, Scenario, Stop, crash, find_follower};
use crate::cluster_tier::channel::{Channel, Rpc};
use crate::cluster_tier::rot;
use crate::cluster_tier::state::{State, state};
use crate::machine::damage;
use crate::run_plan::focus::Focus;
use crate::run_plan::options::Options;

/// Draws of a corruption, most of which are suitable.
const DRAWS_MAX: usize = 20;
/// Time for one repair. A member tries to fetch a snapshot for a minute.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(90);
const SCRUB_INTERVAL: Duration = Duration::from_millis(500);
const DOWN_US: u64 = 500_000;

pub(super) const SCENARIO: Scenario = Scenario {
    invariant: "A member repairs its files, unless it starts with a corrupt WAL.",
    runs_alone: |options| can_repair(options) && options.has_part("repair", 4, &[Focus::Storage]),
    // Only such a run can replace a member that crashes before it has rewritten its WAL.
    runs_in_rules: |options| can_repair(options) && options.rot_every_us > 0,
    needs_default_limits: true,
    timeout: Duration::from_secs(200),
    run: |context| Box::pin(run(context)),
};

/// A recording ends at a repair.
pub(in crate::cluster_tier) fn can_repair(options: &Options) -> bool {
    options.quota_bytes == 0 && !options.setting.has_recorder
}

async fn run(Context { member, mut rng, .. }: Context) -> Result<(), Stop> {
    let state = state();
    let host = find_follower(&state, member)?;
    if !rot::may_rot(&state, host) {
        return Ok(());
    }

    if rng.chance_permille(400) {
        crash(host, true, DOWN_US).await;
    }
    // Another fault may have come first.
    if state.members.borrow().iter().any(|member| member.is_rotten) {
        return Ok(());
    }

    // Only a running member still has its log in memory.
    let is_repairable = |draw: &u64| {
        let copy = world::disk_of(host).snapshot_image();
        let Some(damage) = damage::inflict(&copy, *draw) else { return false };
        if world::is_running(host) { damage::keeps_files(*draw) } else { !damage.is_in_wal }
    };
    if let Some(draw) = (0..DRAWS_MAX).map(|_| rng.next()).find(is_repairable) {
        rot::damage_disk(&state, host, draw);
    }
    wait_until_intact(&state, host).await?;

    // The repair must survive a power loss.
    state.members.borrow_mut()[host].has_damaged_wal = false;
    crash(host, true, DOWN_US).await;
    wait_until_intact(&state, host).await
}

/// Scrubs a member until nothing is damaged, and it has caught up.
async fn wait_until_intact(state: &State, host: usize) -> Result<(), Stop> {
    let wanted = state.raft.borrow().model.applied;
    let mut report = None;
    let is_intact = |report: &ScrubResponse| report.damaged.is_empty() && report.files > 0;

    let repaired = timeout(REPAIR_TIMEOUT, async {
        while state.applied(host) < wanted || !report.as_ref().is_some_and(is_intact) {
            // It has exited before it had rewritten its WAL.
            if state.members.borrow()[host].is_replaced {
                return Err(Stop::Inconclusive);
            }
            report = scrub(host).await;
            sleep(SCRUB_INTERVAL).await;
        }
        Ok(())
    });

    repaired.await.unwrap_or_else(|_| {
        let detail = format!("n{} has {} of {wanted}: {report:?}", host + 1, state.applied(host));
        Err(Stop::Wrong(Failure::new(SCENARIO.invariant, detail)))
    })
}

async fn scrub(host: usize) -> Option<ScrubResponse> {
    let channel = Channel::open(host, REQUEST_TIMEOUT).await.ok()?;
    timeout(REQUEST_TIMEOUT, channel.request(Rpc::SCRUB, &ScrubRequest {})).await.ok()?.ok()
}
