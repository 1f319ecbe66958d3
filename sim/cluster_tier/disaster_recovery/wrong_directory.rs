//! A member returns with an empty data directory, or with an older copy of its own.

use std::rc::Rc;
use std::time::Duration;

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::Rng;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, CrashKind};
use norn_storage::MemDisk;
use prost::Message as _;

use super::POLL_INTERVAL;
use super::new_cluster::{NEW_INCARNATION, abandon_old_cluster, check_writable, start_member};
use super::rebuild_faults::crash;
use crate::cluster_tier::channel::Channel;
use crate::cluster_tier::command_line;
use crate::cluster_tier::membership::PEER_PORT;
use crate::cluster_tier::state::{Event, State};
use crate::run_plan::focus::Focus;

/// Time for every member to have a write, and for a leader to contact the one that returns.
const REPLICATION_TIME: Duration = Duration::from_secs(2);
const DETECTION_TIMEOUT_US: u64 = 60_000_000;
const LAST_VALUE: &str = "before its return";

/// The member must stop or catch up, and the others must not be harmed. Nothing is checked after
/// this.
pub(super) async fn return_member(state: &Rc<State>, rng: &mut Rng, client_host: usize) {
    let voters = state.running_voters();
    // Nothing restarts a member that an earlier fault ends.
    let is_stable = voters.iter().all(|host| !state.members.borrow()[*host].may_end);
    let is_wanted =
        state.options.has_part("wrong directory", 8, &[Focus::Membership, Focus::Storage]);
    // With another peer URL an empty member derives other IDs. As in etcd, it is then only ignored.
    let has_moved = state.members.borrow().iter().any(|member| member.peer_port != PEER_PORT);
    if !is_wanted || !is_stable || has_moved || voters.len() < 3 {
        return;
    }

    abandon_old_cluster(state, rng, client_host);

    // The first member of a cluster that has grown lists only itself, as with kubeadm.
    let nth = if state.options.nodes == 1 { 0 } else { rng.below(voters.len() as u64) as usize };
    let host = voters[nth];
    let other = voters[(nth + 1) % voters.len()];

    if let Err(failure) = check(state, rng, host, other).await {
        state.fail(failure);
    }
}

async fn check(state: &State, rng: &mut Rng, host: usize, other: usize) -> CheckResult {
    let is_older_copy = rng.below(2) == 0;
    let disk = if is_older_copy { world::disk_of(host).snapshot_image() } else { MemDisk::new() };

    check_writable(other, LAST_VALUE).await?;
    madsim::time::sleep(REPLICATION_TIME).await;

    crash(host, CrashKind::Power, rng);
    world::install_disk(host, disk);
    start_member(host, command_line::for_member(state, host));

    let until_us = State::now_us() + DETECTION_TIMEOUT_US;
    let is_its_exit =
        |event: &Event| matches!(event, Event::Ended { incarnation: NEW_INCARNATION, .. });
    while !state.events.borrow().iter().any(is_its_exit) && !has_last_value(host).await {
        if State::now_us() > until_us {
            let invariant = "A member with an empty or older directory stops or catches up.";
            return Err(Failure::new(invariant, format!("n{}", host + 1)));
        }
        madsim::time::sleep(POLL_INTERVAL).await;
    }

    check_writable(other, "after its return").await
}

async fn has_last_value(host: usize) -> bool {
    let get = pb::RangeRequest { key: "probe".into(), ..Default::default() }.encode_to_vec();
    let Ok(channel) = Channel::open(host, REPLICATION_TIME).await else { return false };

    let response = channel.call(Method::Range, get.into(), REPLICATION_TIME, false).await;
    let response = response.ok().and_then(|response| pb::RangeResponse::decode(response).ok());
    response.is_some_and(|response| response.kvs.iter().any(|kv| kv.value == LAST_VALUE))
}
