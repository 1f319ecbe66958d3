//! A client reads large responses through a small socket buffer, so that the member's writes are
//! short and block repeatedly. Its link may be slow too.

use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_harness::failure::Failure;
use norn_node::{Error, Limits, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message;

use super::{
    Context, DEFAULT_WATCH_RESPONSES, REQUEST_TIMEOUT, Scenario, Stop, call, open_when_serving,
};
use crate::cluster_tier::channel::{CallError, Channel};
use crate::cluster_tier::command_line::has_short_keepalive;
use crate::cluster_tier::state::state;
use crate::event_log::watch_history::WatchHistory;
use crate::run_plan::focus::Focus;
use crate::workload::{self, WatchOptions};

/// Number of values. Each is longer by a step than the one before.
const VALUES: u8 = 12;
const STEP_BYTES: usize = 701;
/// Factor for values and buffer in a few runs. Then all values are more than the megabyte that a
/// member reads at once.
const LARGE_FACTOR: usize = 20;
/// Bandwidth of the slow link: somewhat more than the least that counts as progress.
const SLOW_BYTES_PER_S: u64 = 5_000;

pub(super) const SCENARIO: Scenario = Scenario {
    invariant: "A slow client gets complete responses.",
    // TLS has its own buffer, and the flight recorder must record when large responses end.
    runs_alone: |options| {
        options.has_part("slow reader", 1, &[Focus::Requests, Focus::Watches])
            || options.setting.has_tls
            || options.setting.has_recorder
    },
    runs_in_rules: |_| true,
    needs_default_limits: true,
    timeout: Duration::from_secs(120),
    run: |context| Box::pin(run(context)),
};

async fn run(Context { member, mut rng, id, .. }: Context) -> Result<(), Stop> {
    let state = state();
    let options = &state.options;
    let holds_much =
        options.limits == Limits::default() && options.watch_responses >= DEFAULT_WATCH_RESPONSES;
    let factor = if holds_much && rng.below(4) > 0 { LARGE_FACTOR } else { 1 };

    // The reads then take longer than a client may stall. A ping would wait behind them.
    let is_slow = rng.chance_permille(700) && !has_short_keepalive(options);
    let rate = is_slow.then_some(SLOW_BYTES_PER_S * factor as u64);
    let buffer_bytes = rng.between(300, 1_500) as usize * factor;
    state.scenario_link.set((Some(buffer_bytes), rate));

    // A leader with a small uncommitted limit drops proposals, and forwarded ones silently.
    let may_drop = options.limits.uncommitted_bytes < Limits::default().uncommitted_bytes;
    match write_and_read_back(member, id, factor * STEP_BYTES).await {
        Ok(true) => Ok(()),
        Ok(false) => {
            let detail = format!("n{}: other events than the writes", member + 1);
            Err(Stop::Wrong(Failure::new(SCENARIO.invariant, detail)))
        }
        // Some members have small limits.
        Err(error) if error.error() == Error::TooManyRequests => Ok(()),
        // A new token may expire while it waits behind the responses.
        Err(error) if rate.is_some() && error.needs_new_token() => Ok(()),
        Err(error)
            if may_drop && (error.is_timeout() || error.error() == Error::ProposalDropped) =>
        {
            Ok(())
        }
        Err(error) => Err(Stop::failed(error)),
    }
}

/// Writes the values, and reads them as events and as ranges. Returns whether the events are right.
/// The channel checks the ranges.
async fn write_and_read_back(member: usize, id: u64, step_bytes: usize) -> Result<bool, CallError> {
    let key = Bytes::from(format!("slow/{id}/"));
    let range_end = Bytes::from(format!("slow/{id}0"));
    let channel = open_when_serving(member).await?;

    // The watch has its own connection, so that other responses do not flush its events.
    let mut stream = Channel::open(member, REQUEST_TIMEOUT).await?.watch();
    let span =
        WatchHistory { key: Some(key.clone()), end: range_end.clone(), ..WatchHistory::default() };
    stream.send(&workload::watch(&span, WatchOptions::WITH_PREVIOUS));
    stream.recv().await?;

    let mut values = Vec::new();
    for number in 1..=VALUES {
        let pattern = (0..=number).cycle().take(usize::from(number) * step_bytes);
        let value = id.to_be_bytes().into_iter().chain(pattern).collect();
        let put = workload::put(&format!("slow/{id}/{number:02}").into(), &value, 0);
        call(&channel, Method::Put, put).await?;
        values.push(value);
    }

    let mut received = Vec::new();
    while received.len() < values.len() {
        let response = stream.recv().await?.ok_or(CallError::Silence)?;
        if response.compact_revision > 0 {
            break;
        }
        for event in response.events {
            received.push(event.kv.unwrap_or_default().value);
        }
    }

    // Several ranges are in flight at once, and a streamed one follows them.
    let all =
        pb::RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() };
    let mut reads = Vec::new();
    for limit in [3, 8, 1, usize::from(VALUES), usize::from(VALUES)] {
        let range = pb::RangeRequest { limit: limit as i64, ..all.clone() }.encode_to_vec().into();
        let channel = channel.clone();
        let read = async move { channel.call(Method::Range, range, SCENARIO.timeout, false).await };
        reads.push(spawn_local(read));
        // The next response is queued while this one is half written.
        madsim::time::sleep(Duration::from_micros(2 * state().options.latency_us)).await;
    }

    match channel.range_in_chunks(&all).await {
        // The chunks are separate reads, and a stream is not retried with a new token.
        Err(error) if error.error() != Error::Compacted && !error.needs_new_token() => {
            return Err(error);
        }
        _ => {}
    }
    for read in reads {
        read.await.map_err(|_| CallError::Silence)??;
    }

    let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
    call(&channel, Method::DeleteRange, delete).await?;
    Ok(values.starts_with(&received))
}
