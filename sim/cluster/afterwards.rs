//! Tries on a cluster that is well: one thing goes wrong, and clients notice nothing of it.
//!
//! During the faults before, a client may be told that its request failed. Here it may not.

mod crowd;
mod json_gateway;
mod locks;
mod long_time;
mod missed_much;
mod new_cluster;
mod paused_member;
mod replaced_in_place;
mod restored_backup;
mod slow_reader;
mod survivor;
mod troubles;

use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::Method;
use norn_server::runtime::simulated::{self as world, Death};
use prost::Message;

use super::grpc::{Broken, Channel};
use super::state::{Event, Member, State, state};
use super::versions;
use crate::planning::options::Options;
use crate::planning::profile::Profile;
use crate::rng::Rng;
use crate::tracing::history::Failure;
use crate::workload;

/// More than a member takes to give a request up.
const PATIENCE: Duration = Duration::from_secs(20);
/// Responses that a watch stream may have on their way, unless the seed has chosen fewer.
const USUAL_RESPONSES: usize = 128;
/// Between two looks at the visitor.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Tries on the cluster whose log is followed. `visitor`: machine of their client.
pub async fn in_the_same_cluster(state: &Rc<State>, rng: &mut Rng, visitor: usize) {
    paused_member::wait_in_a_paused_member(state, visitor).await;
    locks::lock_in_turn(state, visitor).await;
    json_gateway::speak_json(state, visitor).await;
    crowd::share_one_connection(state, visitor).await;
    slow_reader::read_slowly(state, visitor).await;
    missed_much::catch_up(state, rng, visitor).await;
    long_time::pass_slowly(state, rng, visitor).await;
    versions::return_to_newest(state, rng).await;
}

/// Tries on clusters that take the place of this one. Each is the last of its run.
pub async fn in_new_clusters(state: &Rc<State>, rng: &mut Rng, visitor: usize) {
    if !state.has_failed() {
        replaced_in_place::replace_in_place(state, rng, visitor).await;
        survivor::go_on_alone(state, rng, visitor).await;
        restored_backup::restore_backup(state, rng, visitor).await;
    }
}

/// Whether the operator replaces the cluster in the middle of its faults, without waiting for it to
/// recover. A move and an exchange of certificates are finished first.
pub fn is_given_up(state: &State) -> bool {
    let options = &state.options;
    // Holders of locks would go on in the new cluster, and a larger quota takes a restart.
    let can_end = options.profile != Profile::Client && options.quota_bytes == 0;
    (is_due(options, 16, 11) || is_due(options, 16, 12)) && can_end && !state.is_operator_busy()
}

fn voters(state: &State) -> Vec<usize> {
    let runs = |host: &usize| {
        let member = &state.members.borrow()[*host];
        member.is_member && !member.is_learner && world::is_running(*host)
    };
    (0..state.options.machines()).filter(runs).collect()
}

/// Members with little patience give up before they have found each other again, and those that may hold little take their time.
fn is_patient(options: &Options) -> bool {
    let default = norn_node::Limits::default();
    let limits = options.limits;
    limits.request_ms == default.request_ms && limits.unapplied_bytes == default.unapplied_bytes
}

/// Whether a seed makes a try that one in so many makes.
fn is_due(options: &Options, one_in: u64, part: u64) -> bool {
    options.seed % one_in == part
}

/// Runs a client on a machine of its own, to its end.
async fn visit<F>(visitor: usize, act: impl FnOnce() -> F + Send + 'static)
where
    F: Future<Output = ()> + 'static,
{
    state().is_visited.set(true);
    world::start(visitor, "visitor", move || async move {
        act().await;
        state().is_visited.set(false);
    });
    while state().is_visited.get() && !state().has_failed() {
        madsim::time::sleep(LOOK_EVERY).await;
    }
    world::kill(visitor, Death::Process, 0);
}

/// `value`: one that is written once.
async fn write(channel: &Channel, value: &str) -> Result<(), Broken> {
    let (key, value) = (Bytes::from_static(b"probe"), Bytes::from(value.to_owned()));
    let body = workload::put(&key, &value, 0).encode_to_vec();
    channel.call(Method::Put, body.into(), PATIENCE, false).await.map(drop)
}

fn fail(promise: &'static str, detail: String) {
    state().fail(Failure::new(promise, detail));
}

/// Fails, but for a run in which a member has ended meanwhile. (It may, because a sync was to fail.)
fn fail_if_all_run(promise: &'static str, detail: String) {
    let has_ended = |event: &Event| matches!(event, Event::Ended { .. });
    let is_ending = |member: &Member| {
        member.may_end && member.log.iter().any(|line| line.contains("server stopped"))
    };
    let state = state();
    if !state.events.borrow().iter().any(has_ended) && !state.members.borrow().iter().any(is_ending)
    {
        fail(promise, detail);
    }
}
