//! A write waits in a paused member.

use std::rc::Rc;
use std::time::Duration;

use madsim::task::spawn_local;
use norn_server::runtime::simulated as world;

use super::{PATIENCE, fail, is_due, is_patient, visit, write};
use crate::cluster::grpc::Channel;
use crate::cluster::state::State;

/// How long the member is paused: longer than the idle timeout of peer streams.
const STANDS_STILL: Duration = Duration::from_secs(7);
/// How long before the end of the pause the client sends its write.
const ASKED_BEFORE: Duration = Duration::from_secs(1);

/// Checks that a write sent to a paused member completes soon after it resumes.
pub async fn wait_in_a_paused_member(state: &Rc<State>, visitor: usize) {
    if !is_due(&state.options, 4, 0) || !is_patient(&state.options) {
        return;
    }
    let leader = state.leader();
    let is_follower = |host: &usize| {
        let member = &state.members.borrow()[*host];
        member.is_member && !member.is_learner && Some(*host) != leader && world::is_running(*host)
    };
    let Some(node) = (0..state.options.machines()).find(is_follower) else { return };
    visit(visitor, move || async move {
        let Ok(channel) = Channel::open(node, PATIENCE).await else { return };
        world::pause(node);
        madsim::time::sleep(STANDS_STILL - ASKED_BEFORE).await;
        let asked = spawn_local(async move { write(&channel, "waits").await });
        madsim::time::sleep(ASKED_BEFORE).await;
        world::resume(node);
        // An earlier fault may still restart the member. It then returns an error, and clients fail
        // over.
        if let Ok(Err(broken)) = asked.await
            && broken.is_timeout()
        {
            let detail = format!("n{} stood still for {STANDS_STILL:?}: {broken:?}", node + 1);
            fail("A write that waited in a member that stood still is done.", detail);
        }
    })
    .await;
}
