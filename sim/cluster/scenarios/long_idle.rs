//! A long, mostly idle period: leases of minutes, quiet watches and unused connections.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, CrashKind};
use norn_server::platform::runtime::time::timeout;
use prost::Message;

use super::{REQUEST_TIMEOUT, fail_if_all_run, has_default_limits, run_client, running_voters};
use crate::cluster::channel::{CallError, Channel, WatchStream};
use crate::cluster::events::run_until;
use crate::cluster::members;
use crate::cluster::state::{State, state};
use crate::event_log::watch_history::WatchHistory;
use crate::rng::Rng;
use crate::run_plan::focus::Focus;
use crate::run_plan::setting::Deployment;
use crate::workload;

/// Seconds that a lease lasts, and after which it is renewed.
const KEPT_TTL_S: i64 = 180;
const RENEW_INTERVAL: Duration = Duration::from_secs(75);
const RENEWALS: usize = 4;
/// Renewals in a few runs: two and a half hours. A server pings a silent client after two.
const RENEWALS_FOR_HOURS: usize = 120;
/// The TTL of the lease that is never renewed, and how late it may expire. Members revoke expired
/// leases once or twice a second.
const UNRENEWED_TTL_S: i64 = 90;
const EXPIRY_SLACK_S: i64 = 5;
/// How long the members are down, to restart with a longer heartbeat interval, and how long they
/// may take to serve again. In microseconds.
const DOWN_US: u64 = 1_000;
const RECOVERY_TIMEOUT_US: u64 = 20_000_000;

/// Checks that leases expire if and only if they are not renewed, and that watchers see it.
pub async fn run_idle_period(state: &Rc<State>, rng: &mut Rng, client_host: usize) {
    let is_wanted = state.options.has_part("long idle", 4, &[Focus::Leases]);
    // It takes as long as several whole runs.
    if !is_wanted || rng.below(4) > 0 || !has_default_limits(&state.options) {
        return;
    }
    let members = running_voters(state);
    let (Some(first), Some(last)) = (members.first().copied(), members.last().copied()) else {
        return;
    };
    state.is_unhurried.set(true);
    let has_process = |host: &usize| world::is_running(*host);
    for host in (0..state.options.machines()).filter(has_process) {
        members::crash(state, rng, host, CrashKind::Process, DOWN_US);
    }
    run_until(state, rng, State::now_us() + RECOVERY_TIMEOUT_US).await;
    run_client(client_host, move || async move {
        let Err(why) = check_long_leases(first, last).await else { return };
        fail_if_all_run(
            "A lease lasts as long as it is renewed.",
            format!("n{}: {why}", first + 1),
        );
    })
    .await;
}

async fn check_long_leases(first: usize, last: usize) -> Result<(), String> {
    let describe = |broken: CallError| format!("{broken:?}");
    let channel = Channel::open(first, REQUEST_TIMEOUT).await.map_err(describe)?;
    let kept = grant(&channel, KEPT_TTL_S, "kept").await.map_err(describe)?;
    let idle = Channel::open(last, REQUEST_TIMEOUT).await.map_err(describe)?;
    let mut stream = idle.watch();
    let forgotten =
        WatchHistory { key: Some(Bytes::from_static(b"forgotten")), ..WatchHistory::default() };
    stream.send(&workload::watch(&forgotten, false, 0, false));
    stream.recv().await.map_err(describe)?;
    grant(&channel, UNRENEWED_TTL_S, "forgotten").await.map_err(describe)?;
    let from = State::now_us();
    let gone = wait_for_delete_event(&mut stream);
    let late = Duration::from_secs((2 * UNRENEWED_TTL_S).unsigned_abs());
    timeout(late, gone).await.map_err(|_| "no event for the other lease's expiry")??;
    let lasted_s = (State::now_us() - from) as f64 / 1e6;
    // Members measure time by their own clocks.
    let wrong = UNRENEWED_TTL_S as f64 * state().options.drift_ppm as f64 / 1e6 + 1.0;
    let (least, most) =
        (UNRENEWED_TTL_S as f64 - wrong, (UNRENEWED_TTL_S + EXPIRY_SLACK_S) as f64 + wrong);
    if !(least..=most).contains(&lasted_s) {
        return Err(format!("a lease of {UNRENEWED_TTL_S} s ended after {lasted_s} s"));
    }
    // Hours of work every second would take minutes to simulate.
    let Deployment { compares_data, has_recorder, has_proxy, has_tls, compacts_after_s, .. } =
        state().options.setting;
    let is_idle = !(compares_data || has_recorder || has_proxy || has_tls) && compacts_after_s == 0;
    let renewals = if is_idle && state().options.rng_for("hours").below(16) == 0 {
        RENEWALS_FOR_HOURS
    } else {
        RENEWALS
    };
    for _ in 0..renewals {
        madsim::time::sleep(RENEW_INTERVAL).await;
        let renew = pb::LeaseKeepAliveRequest { id: kept }.encode_to_vec();
        let renewed =
            channel.call(Method::LeaseKeepAlive, renew.into(), REQUEST_TIMEOUT, false).await;
        let renewed =
            pb::LeaseKeepAliveResponse::decode(renewed.map_err(describe)?).expect("a renewal");
        if renewed.ttl != KEPT_TTL_S {
            return Err(format!("renewed in time: {renewed:?}"));
        }
    }
    let get = pb::RangeRequest { key: Bytes::from_static(b"kept"), ..Default::default() };
    let got = idle.call(Method::Range, get.encode_to_vec().into(), REQUEST_TIMEOUT, false).await;
    let got = pb::RangeResponse::decode(got.map_err(describe)?).expect("a range");
    if got.kvs.len() != 1 {
        return Err(format!("a key with a lease that was renewed: {got:?}"));
    }
    let revoke = pb::LeaseRevokeRequest { id: kept }.encode_to_vec().into();
    channel
        .call(Method::LeaseRevoke, revoke, REQUEST_TIMEOUT, false)
        .await
        .map(drop)
        .map_err(describe)
}

/// Grants a lease and attaches a key to it.
async fn grant(channel: &Channel, ttl: i64, key: &'static str) -> Result<i64, CallError> {
    let lease = pb::LeaseGrantRequest { id: 0, ttl }.encode_to_vec().into();
    let lease = channel.call(Method::LeaseGrant, lease, REQUEST_TIMEOUT, false).await?;
    let lease = pb::LeaseGrantResponse::decode(lease).expect("a lease").id;
    let key = Bytes::from_static(key.as_bytes());
    let put = workload::put(&key, &key, lease).encode_to_vec().into();
    channel.call(Method::Put, put, REQUEST_TIMEOUT, false).await?;
    Ok(lease)
}

async fn wait_for_delete_event(stream: &mut WatchStream) -> Result<(), String> {
    loop {
        let received = stream.recv().await.map_err(|broken| format!("{broken:?}"))?;
        let response = received.ok_or("the watch ended")?;
        let is_end = |event: &norn_proto::mvccpb::Event| {
            event.r#type == i32::from(norn_proto::mvccpb::event::EventType::Delete)
        };
        if response.events.iter().any(is_end) {
            return Ok(());
        }
    }
}
