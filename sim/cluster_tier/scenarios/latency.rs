//! On an idle cluster, a request takes only network and disk time. A lost wake-up or a message that
//! is not sent loses no request, because the next tick repairs it, so only latency shows it.

use std::time::Duration;

use bytes::Bytes;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::{REQUEST_TIMEOUT, Scenario, Stop, put_probe};
use crate::cluster_tier::channel::{Channel, Rpc, WatchStream};
use crate::cluster_tier::state::{State, state};

/// Network and disk latency up to which a request takes much less than a heartbeat interval.
const DELAY_US_MAX: u64 = 1_000;
const HEARTBEAT_MS_MIN: u64 = 100;
/// Requests that wait for ticks are slow every time. Others may be slow once or twice, for example
/// during a compaction.
const ROUNDS: usize = 6;

pub(super) const SCENARIO: Scenario = Scenario {
    invariant: "A request to an idle cluster waits for no timer.",
    runs_alone: |options| {
        options.latency_us.max(options.disk_us) <= DELAY_US_MAX
            && options.tick_ms >= HEARTBEAT_MS_MIN
            && options.quota_bytes == 0
    },
    runs_in_rules: |_| false,
    needs_default_limits: true,
    timeout: Duration::from_secs(60),
    run: |context| Box::pin(measure(context.member)),
};

/// Receives the next response. A watch that has ended makes the scenario inconclusive, because its
/// token may have expired.
async fn receive(watch: &mut WatchStream) -> Result<pb::WatchResponse, Stop> {
    match watch.recv().await? {
        Some(response) if !response.canceled => Ok(response),
        _ => Err(Stop::Inconclusive),
    }
}

async fn measure(member: usize) -> Result<(), Stop> {
    let limit = Duration::from_millis(state().options.tick_ms / 2);
    let channel = Channel::open(member, REQUEST_TIMEOUT).await?;
    let key = Bytes::from_static(b"probe");

    let mut watch = channel.watch();
    let create = pb::WatchCreateRequest { key: key.clone(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    watch.send(&pb::WatchRequest { request_union }.encode_to_vec().into());
    receive(&mut watch).await?;

    let mut fast_writes = 0;
    let mut fast_reads = 0;
    for _ in 0..ROUNDS {
        // A write counts as complete when its event has arrived.
        let start_us = State::now_us();
        put_probe(&channel, &format!("timed at {start_us}")).await?;
        while receive(&mut watch).await?.events.is_empty() {}
        let written_us = State::now_us();

        let read = pb::RangeRequest { key: key.clone(), ..Default::default() };
        channel.request::<()>(Rpc::of(Method::Range), &read).await?;
        let read_us = State::now_us();

        fast_writes += usize::from(Duration::from_micros(written_us - start_us) < limit);
        fast_reads += usize::from(Duration::from_micros(read_us - written_us) < limit);
    }

    require!(fast_writes >= ROUNDS / 2);
    require!(fast_reads >= ROUNDS / 2);
    Ok(())
}
