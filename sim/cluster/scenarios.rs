//! Scenarios on a recovered cluster: one thing goes wrong, and clients must not notice.
//!
//! During the fault phase, a client's request may fail. Here it must not.

#[macro_use]
mod parts;

mod client_library;
mod latency;
mod long_idle;
mod metrics;
mod new_cluster;
mod paused_member;
mod quiet_log;
mod rebuild_faults;
mod repair;
mod replaced_in_place;
mod restored_backup;
mod shared_connection;
mod slow_reader;
mod snapshot_catch_up;
mod stalled_clients;
mod survivor;
mod top;
mod unusual_requests;
mod wrong_directory;

use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::Method;
use norn_server::platform::runtime::simulated::{self as world, CrashKind};
use prost::Message;

use self::parts::{Stop, check_part};
use super::channel::{CallError, Channel};
use super::state::{Event, Member, State, state};
use super::versions;
use crate::event_log::history::Failure;
use crate::rng::Rng;
use crate::run_plan::focus::Focus;
use crate::run_plan::options::Options;
use crate::run_plan::profile::Profile;
use crate::workload;

/// Longer than a member's own request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The default limit on in-flight responses per watch stream. A seed may choose fewer.
const DEFAULT_WATCH_RESPONSES: usize = 128;
/// How often the scenario's client is checked for completion.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the scenarios that use the checked cluster. `client_host`: the machine of their client.
pub async fn run_on_same_cluster(state: &Rc<State>, rng: &mut Rng, client_host: usize) {
    paused_member::write_to_paused_member(state, client_host).await;
    client_library::use_client_library(state, rng, client_host).await;
    shared_connection::share_one_connection(state, client_host).await;
    slow_reader::read_slowly(state, client_host).await;
    snapshot_catch_up::catch_up(state, rng, client_host).await;
    long_idle::run_idle_period(state, rng, client_host).await;
    versions::wait_for_newest_version(state, rng).await;
    unusual_requests::send_unusual_requests(state, client_host).await;
    quiet_log::check_log(state, rng).await;
    latency::check_latency(state, client_host).await;
    top::measure_load(state, client_host).await;
    stalled_clients::stall(state, client_host).await;
    repair::corrupt_and_repair(state, rng, client_host).await;
}

/// Runs at most one of the scenarios that end the checks of the cluster.
pub async fn run_on_new_cluster(state: &Rc<State>, rng: &mut Rng, client_host: usize) {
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
/// recover. An address change or certificate rotation finishes first.
pub fn is_cluster_abandoned(state: &State) -> bool {
    let options = &state.options;
    // Holders of locks would go on in the new cluster, a larger quota takes a restart, and no
    // member can join during a downgrade.
    let can_end =
        options.profile != Profile::Client && options.quota_bytes == 0 && !options.goes_back;
    options.has_part("abandoned", 3, &[Focus::Membership, Focus::Storage])
        && can_end
        && !state.is_operator_busy()
}

fn running_voters(state: &State) -> Vec<usize> {
    let runs = |host: &usize| {
        let member = &state.members.borrow()[*host];
        member.is_member && !member.is_learner && world::is_running(*host)
    };
    (0..state.options.machines()).filter(runs).collect()
}

/// Whether the members have default limits. With short timeouts they give up before they reconnect,
/// and with small buffers they are slow.
fn has_default_limits(options: &Options) -> bool {
    let default = norn_node::Limits::default();
    let limits = options.limits;
    limits.request_ms == default.request_ms && limits.unapplied_bytes == default.unapplied_bytes
}

/// Runs a client to completion on its own machine.
async fn run_client<F>(client_host: usize, act: impl FnOnce() -> F + Send + 'static)
where
    F: Future<Output = ()> + 'static,
{
    state().is_visited.set(true);
    world::start(client_host, "visitor", move || async move {
        act().await;
        state().is_visited.set(false);
    });
    while state().is_visited.get() && !state().has_failed() {
        madsim::time::sleep(POLL_INTERVAL).await;
    }
    world::kill(client_host, CrashKind::Process, 0);
}

/// Connects once the member serves. One that has just started lets requests wait, and then handles
/// them in any order. One whose disk has just recovered rejects them until its next tick.
async fn open_when_serving(member: usize) -> Result<Channel, CallError> {
    madsim::time::sleep(Duration::from_millis(2 * state().options.tick_ms)).await;
    let channel = Channel::open(member, REQUEST_TIMEOUT).await?;
    channel.call(Method::Status, Bytes::new(), REQUEST_TIMEOUT, false).await?;
    Ok(channel)
}

/// Writes the probe key. `value` must be unique in the run.
async fn put_probe(channel: &Channel, value: &str) -> Result<(), CallError> {
    let (key, value) = (Bytes::from_static(b"probe"), Bytes::from(value.to_owned()));
    let body = workload::put(&key, &value, 0).encode_to_vec();
    channel.call(Method::Put, body.into(), REQUEST_TIMEOUT, false).await.map(drop)
}

fn fail(invariant: &'static str, detail: String) {
    state().fail(Failure::new(invariant, detail));
}

/// Fails the run, unless a member has exited meanwhile, which an injected sync failure can cause.
fn fail_if_all_run(invariant: &'static str, detail: String) {
    let has_ended = |event: &Event| matches!(event, Event::Ended { .. });
    let is_ending = |member: &Member| {
        member.may_end && member.log.iter().any(|line| line.contains("server stopped"))
    };
    let state = state();
    if !state.events.borrow().iter().any(has_ended) && !state.members.borrow().iter().any(is_ending)
    {
        fail(invariant, detail);
    }
}
