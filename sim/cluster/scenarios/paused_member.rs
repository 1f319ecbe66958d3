//! A write waits in a paused member.

use std::rc::Rc;
use std::time::Duration;

use madsim::task::spawn_local;
use norn_server::platform::runtime::simulated as world;

use super::{REQUEST_TIMEOUT, fail, has_default_limits, put_probe, run_client};
use crate::cluster::channel::Channel;
use crate::cluster::state::State;
use crate::run_plan::focus::Focus;

/// How long the member is paused: longer than the idle timeout of peer streams.
const PAUSE_DURATION: Duration = Duration::from_secs(7);
/// How long before the end of the pause the client sends its write.
const WRITE_LEAD_TIME: Duration = Duration::from_secs(1);

/// Checks that a write sent to a paused member completes soon after it resumes.
pub async fn write_to_paused_member(state: &Rc<State>, client_host: usize) {
    if !state.options.has_part("paused member", 4, &[Focus::Consensus])
        || !has_default_limits(&state.options)
    {
        return;
    }
    let leader = state.leader();
    let is_follower = |host: &usize| {
        let member = &state.members.borrow()[*host];
        member.is_member && !member.is_learner && Some(*host) != leader && world::is_running(*host)
    };
    let Some(node) = (0..state.options.machines()).find(is_follower) else { return };
    run_client(client_host, move || async move {
        let Ok(channel) = Channel::open(node, REQUEST_TIMEOUT).await else { return };
        world::pause(node);
        madsim::time::sleep(PAUSE_DURATION - WRITE_LEAD_TIME).await;
        let pending = spawn_local(async move { put_probe(&channel, "waits").await });
        madsim::time::sleep(WRITE_LEAD_TIME).await;
        world::resume(node);
        // An earlier fault may still restart the member. It then returns an error, and clients fail
        // over.
        if let Ok(Err(broken)) = pending.await
            && broken.is_timeout()
        {
            let detail = format!("n{} was paused for {PAUSE_DURATION:?}: {broken:?}", node + 1);
            fail("A write queued in a paused member completes.", detail);
        }
    })
    .await;
}
