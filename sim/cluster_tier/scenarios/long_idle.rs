//! A long, mostly idle period: leases of minutes, quiet or paused watches, and unused connections.

use std::time::Duration;

use bytes::Bytes;
use norn_harness::failure::Failure;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::time::timeout;
use prost::Message;

use super::{REQUEST_TIMEOUT, Scenario, Stop, call, crash};
use crate::cluster_tier::channel::{CallError, Channel, Style, WatchStream};
use crate::cluster_tier::state::{State, state};
use crate::event_log::watch_history::WatchHistory;
use crate::run_plan::focus::Focus;
use crate::run_plan::setting::Deployment;
use crate::workload::{self, WatchOptions};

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
/// How long the members are down, to restart with a longer heartbeat interval.
const DOWN_US: u64 = 1_000;
const RECOVERY_TIME: Duration = Duration::from_secs(20);
/// Events for the paused watcher, each as large as its socket buffer.
const PAUSED_EVENTS: usize = 8;
const SOCKET_BYTES: usize = 1_000;

pub(super) const SCENARIO: Scenario = Scenario {
    invariant: "A lease lasts as long as it is renewed.",
    // It takes as long as several whole runs.
    runs_alone: |options| {
        options.has_part("long idle", 4, &[Focus::Leases]) && options.rng_for("idle").below(4) == 0
    },
    runs_in_rules: |_| false,
    needs_default_limits: true,
    timeout: Duration::from_secs(10_800),
    run: |context| Box::pin(run(context.member)),
};

/// Checks that leases expire if and only if they are not renewed, and that watchers see it.
async fn run(member: usize) -> Result<(), Stop> {
    let state = state();
    let other = state.running_voters().into_iter().find(|host| *host != member);

    // The members restart with a longer heartbeat interval, which leaves less to simulate.
    state.is_unhurried.set(true);
    for host in 0..state.options.machines() {
        crash(host, false, DOWN_US).await;
    }
    madsim::time::sleep(RECOVERY_TIME).await;

    // The gateway rejects certificates that name a user.
    let paused = if state.options.setting.has_tls {
        None
    } else {
        Some(pause_json_watch(member).await.map_err(Stop::failed)?)
    };
    check_long_leases(member, other.unwrap_or(member)).await.map_err(Stop::Failed)?;

    let Some(paused) = paused else { return Ok(()) };
    let invariant = "A paused watcher keeps its connection while memory is free.";
    resume(paused).await.map_err(|error| Stop::Wrong(Failure::new(invariant, format!("{error:?}"))))
}

/// Starts a watch over HTTP/1.1, and writes events until the member's socket blocks.
async fn pause_json_watch(member: usize) -> Result<WatchStream, CallError> {
    state().scenario_link.set((Some(SOCKET_BYTES), None));
    let key = Bytes::from_static(b"paused");
    let mut stream = Channel::open_in_style(member, REQUEST_TIMEOUT, Style::JSON).await?.watch();
    let span = WatchHistory { key: Some(key.clone()), ..WatchHistory::default() };
    stream.send(&workload::watch(&span, WatchOptions::WITH_PREVIOUS));
    stream.recv().await?;

    let channel = Channel::open(member, REQUEST_TIMEOUT).await?;
    for number in 0..PAUSED_EVENTS {
        // The checkers tell writes apart by their values.
        let value = format!("{number:<SOCKET_BYTES$}").into();
        call(&channel, Method::Put, workload::put(&key, &value, 0)).await?;
    }
    Ok(stream)
}

async fn resume(mut paused: WatchStream) -> Result<(), CallError> {
    let has_compactions = state().options.setting.compacts_after_s > 0;

    let mut events = 0;
    while events < PAUSED_EVENTS {
        // An automatic compaction may have overtaken it, also in the middle of a response. HTTP/1.1
        // then has no way to send a status, so the member closes the connection.
        events += match paused.recv().await {
            Ok(Some(response)) if response.compact_revision > 0 => PAUSED_EVENTS,
            Err(CallError::Status(text)) if text.contains("was compacted") => PAUSED_EVENTS,
            Err(CallError::Silence) if has_compactions => PAUSED_EVENTS,
            received => received?.ok_or(CallError::Silence)?.events.len(),
        };
    }
    Ok(())
}

fn describe(error: CallError) -> String {
    format!("{error:?}")
}

/// Renews one lease at the member `first` for minutes, and lets another expire. The connection to
/// `last` is idle for most of that time.
async fn check_long_leases(first: usize, last: usize) -> Result<(), String> {
    let channel = Channel::open(first, REQUEST_TIMEOUT).await.map_err(describe)?;
    let kept = grant(&channel, KEPT_TTL_S, "kept").await.map_err(describe)?;

    let idle = Channel::open(last, REQUEST_TIMEOUT).await.map_err(describe)?;
    let mut stream = idle.watch();
    check_expiry(&channel, &mut stream).await?;

    for _ in 0..draw_renewal_count() {
        madsim::time::sleep(RENEW_INTERVAL).await;
        let renew = pb::LeaseKeepAliveRequest { id: kept };
        let body = call(&channel, Method::LeaseKeepAlive, renew).await.map_err(describe)?;
        let renewed = pb::LeaseKeepAliveResponse::decode(body).expect("a renewal");
        if renewed.ttl != KEPT_TTL_S {
            return Err(format!("renewed in time: {renewed:?}"));
        }
    }

    let get = pb::RangeRequest { key: Bytes::from_static(b"kept"), ..Default::default() };
    let body = call(&idle, Method::Range, get).await.map_err(describe)?;
    let got = pb::RangeResponse::decode(body).expect("a range");
    if got.kvs.len() != 1 {
        return Err(format!("a key with a lease that was renewed: {got:?}"));
    }

    let revoke = pb::LeaseRevokeRequest { id: kept };
    call(&channel, Method::LeaseRevoke, revoke).await.map_err(describe)?;
    Ok(())
}

/// Checks that a lease without renewals expires on time, and that a watch reports it.
async fn check_expiry(channel: &Channel, stream: &mut WatchStream) -> Result<(), String> {
    let forgotten =
        WatchHistory { key: Some(Bytes::from_static(b"forgotten")), ..WatchHistory::default() };
    stream.send(&workload::watch(&forgotten, WatchOptions::WITH_PREVIOUS));
    stream.recv().await.map_err(describe)?;
    grant(channel, UNRENEWED_TTL_S, "forgotten").await.map_err(describe)?;

    let granted_us = State::now_us();
    let deleted = wait_for_delete_event(stream);
    let too_late = Duration::from_secs((2 * UNRENEWED_TTL_S).unsigned_abs());
    timeout(too_late, deleted).await.map_err(|_| "no event for the other lease's expiry")??;
    let lasted_s = (State::now_us() - granted_us) as f64 / 1e6;

    // Members measure time by their own clocks.
    let tolerance_s = UNRENEWED_TTL_S as f64 * state().options.drift_ppm as f64 / 1e6 + 1.0;
    let least = UNRENEWED_TTL_S as f64 - tolerance_s;
    let most = (UNRENEWED_TTL_S + EXPIRY_SLACK_S) as f64 + tolerance_s;
    if !(least..=most).contains(&lasted_s) {
        return Err(format!("a lease of {UNRENEWED_TTL_S} s ended after {lasted_s} s"));
    }
    Ok(())
}

fn draw_renewal_count() -> usize {
    // Hours of work every second would take minutes to simulate.
    let Deployment { compares_data, has_recorder, has_proxy, has_tls, compacts_after_s, .. } =
        state().options.setting;
    let is_idle = !(compares_data || has_recorder || has_proxy || has_tls) && compacts_after_s == 0;

    let lasts_hours = is_idle && state().options.rng_for("hours").below(16) == 0;
    if lasts_hours { RENEWALS_FOR_HOURS } else { RENEWALS }
}

/// Grants a lease and attaches a key to it.
async fn grant(channel: &Channel, ttl: i64, key: &'static str) -> Result<i64, CallError> {
    let lease = call(channel, Method::LeaseGrant, pb::LeaseGrantRequest { id: 0, ttl }).await?;
    let lease = pb::LeaseGrantResponse::decode(lease).expect("a lease").id;
    let key = Bytes::from_static(key.as_bytes());
    call(channel, Method::Put, workload::put(&key, &key, lease)).await?;
    Ok(lease)
}

async fn wait_for_delete_event(stream: &mut WatchStream) -> Result<(), String> {
    loop {
        let received = stream.recv().await.map_err(describe)?;
        let response = received.ok_or("the watch ended")?;
        let is_end = |event: &norn_proto::mvccpb::Event| {
            event.r#type == i32::from(norn_proto::mvccpb::event::EventType::Delete)
        };
        if response.events.iter().any(is_end) {
            return Ok(());
        }
    }
}
