//! A write waits in a paused member.

use std::time::Duration;

use madsim::task::spawn_local;
use madsim::time::sleep;
use norn_harness::fault_log::MachineFault;
use norn_server::platform::runtime::simulated as world;

use super::{Context, REQUEST_TIMEOUT, Scenario, Stop, find_follower, put_probe};
use crate::cluster_tier::channel::Channel;
use crate::cluster_tier::state::state;
use crate::run_plan::focus::Focus;

/// How long the member is paused: longer than the idle timeout of peer streams.
const PAUSE_DURATION: Duration = Duration::from_secs(7);
/// How long before the end of the pause the client sends its write.
const WRITE_LEAD_TIME: Duration = Duration::from_secs(1);

pub(super) const SCENARIO: Scenario = Scenario {
    invariant: "A write queued in a paused member completes.",
    runs_alone: |options| options.has_part("paused member", 4, &[Focus::Consensus]),
    // Rules have pauses and writes already.
    runs_in_rules: |_| false,
    needs_default_limits: true,
    timeout: Duration::from_secs(60),
    run: |context| Box::pin(run(context)),
};

async fn run(context: Context) -> Result<(), Stop> {
    let member = find_follower(&state(), context.member)?;
    let channel = Channel::open(member, REQUEST_TIMEOUT).await.or(Err(Stop::Inconclusive))?;

    state().log_fault(member, MachineFault::Stalled, PAUSE_DURATION.as_micros() as u64);
    world::pause(member);
    sleep(PAUSE_DURATION - WRITE_LEAD_TIME).await;

    let pending = spawn_local(async move { put_probe(&channel, "waits").await });
    sleep(WRITE_LEAD_TIME).await;
    world::resume(member);

    // After any other error, clients fail over.
    require!(!matches!(pending.await, Ok(Err(error)) if error.is_timeout()));
    Ok(())
}
