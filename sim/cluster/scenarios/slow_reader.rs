//! A client reads large responses through a small socket buffer, so that the member's writes are
//! short and block repeatedly. Its link may be slow too, and a compaction may wait for it.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_node::{Error, Limits, Method};
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::time::timeout;
use prost::Message;

use super::{
    DEFAULT_WATCH_RESPONSES, REQUEST_TIMEOUT, fail_if_all_run, has_default_limits,
    open_when_serving, put_probe, run_client, running_voters,
};
use crate::cluster::channel::{CallError, Channel};
use crate::cluster::state::{State, state};
use crate::event_log::watch_history::WatchHistory;
use crate::rng::Rng;
use crate::run_plan::focus::Focus;
use crate::workload;

/// Number of values. Each is longer by a step than the one before.
const VALUES: u8 = 12;
const STEP_BYTES: usize = 701;
/// Factor for values and buffer in a few runs. Then all values are more than the megabyte that a
/// member reads at once.
const LARGE_FACTOR: usize = 20;
/// Bandwidth of the slow link: somewhat more than the least that counts as progress.
const SLOW_BYTES_PER_S: u64 = 5_000;
/// Timeout of the scenario: a few thousand network trips.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(120);

pub async fn read_slowly(state: &Rc<State>, client_host: usize) {
    let members = running_voters(state);
    let options = &state.options;
    // TLS has its own buffer, and the flight recorder must record when long responses end.
    let is_wanted = options.has_part("slow reader", 1, &[Focus::Requests, Focus::Watches])
        || options.setting.has_tls
        || options.setting.has_recorder;
    if !is_wanted || !has_default_limits(options) || members.is_empty() {
        return;
    }
    let mut rng = Rng::new(state.options.seed);
    let member = *rng.pick(&members);
    let holds_much =
        options.limits == Limits::default() && options.watch_responses >= DEFAULT_WATCH_RESPONSES;
    let factor = if holds_much && rng.below(4) > 0 { LARGE_FACTOR } else { 1 };
    state.slow_reader.set(Some((client_host, rng.between(300, 1_500) as usize * factor)));
    // The reads then take longer than a client may stall.
    let rate = rng.chance_permille(700).then_some(SLOW_BYTES_PER_S * factor as u64);
    state.slow_reader_rate.set(rate);
    // A leader with a small uncommitted limit drops proposals, and forwarded ones silently.
    let may_drop = options.limits.uncommitted_bytes < Limits::default().uncommitted_bytes;
    run_client(client_host, move || async move {
        let trouble =
            match timeout(SCENARIO_TIMEOUT, write_and_read_back(member, factor * STEP_BYTES)).await
            {
                Ok(Ok(true)) => return,
                // Some members have small limits.
                Ok(Err(broken)) if broken.error() == Error::TooManyRequests => return,
                // A new token may expire while it waits behind the responses.
                Ok(Err(broken)) if rate.is_some() && broken.needs_new_token() => return,
                Ok(Err(broken))
                    if may_drop
                        && (broken.is_timeout() || broken.error() == Error::ProposalDropped) =>
                {
                    return;
                }
                Ok(Ok(false)) => "other values than were written".to_owned(),
                other => format!("{other:?}"),
            };
        fail_if_all_run(
            "A slow client gets complete responses.",
            format!("n{}: {trouble}", member + 1),
        );
    })
    .await;
    state.slow_reader.set(None);
    state.slow_reader_rate.set(None);
}

/// Writes the values, and reads them as events and as ranges.
async fn write_and_read_back(member: usize, step_bytes: usize) -> Result<bool, CallError> {
    let (key, range_end) = (Bytes::from("slow/"), Bytes::from("slow0"));
    let channel = open_when_serving(member).await?;
    // The watch has its own connection, so that other responses do not flush its events.
    let mut stream = Channel::open(member, REQUEST_TIMEOUT).await?.watch();
    let span =
        WatchHistory { key: Some(key.clone()), end: range_end.clone(), ..WatchHistory::default() };
    stream.send(&workload::watch(&span, false, 0, false));
    stream.recv().await?;
    let mut values = Vec::new();
    for number in 1..=VALUES {
        let value = (0..=number).cycle().take(usize::from(number) * step_bytes).collect();
        let put = workload::put(&format!("slow/{number:02}").into(), &value, 0);
        channel.call(Method::Put, put.encode_to_vec().into(), REQUEST_TIMEOUT, false).await?;
        values.push(value);
    }
    let mut received = Vec::new();
    while received.len() < values.len() {
        let response = stream.recv().await?.ok_or(CallError::Silence)?;
        if response.compact_revision > 0 {
            break;
        }
        received
            .extend(response.events.into_iter().map(|event| event.kv.unwrap_or_default().value));
    }
    let mut is_whole = values.starts_with(&received);
    let all =
        pb::RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() };
    let mut reads = Vec::new();
    for limit in [3, 8, 1, usize::from(VALUES), usize::from(VALUES)] {
        let range = pb::RangeRequest { limit: limit as i64, ..all.clone() }.encode_to_vec().into();
        let channel = channel.clone();
        let read = async move { channel.call(Method::Range, range, SCENARIO_TIMEOUT, false).await };
        reads.push((limit, spawn_local(read)));
        // The next response is queued while this one is half written.
        madsim::time::sleep(Duration::from_micros(2 * state().options.latency_us)).await;
    }
    let direct = Channel::open(member, REQUEST_TIMEOUT).await?;
    put_probe(&direct, &format!("slow at {}", State::now_us())).await?;
    let compact =
        pb::CompactionRequest { revision: state().raft.borrow().model.revision, physical: false };
    // It may be compacted already.
    let _ =
        direct.call(Method::Compact, compact.encode_to_vec().into(), REQUEST_TIMEOUT, false).await;
    for (limit, read) in reads {
        let read = read.await.map_err(|_| CallError::Silence)??;
        let kvs = pb::RangeResponse::decode(read).expect("a range").kvs;
        is_whole &= kvs.iter().map(|kv| &kv.value).eq(&values[..limit]);
    }
    let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false }.encode_to_vec();
    channel.call(Method::DeleteRange, delete.into(), REQUEST_TIMEOUT, false).await?;
    Ok(is_whole)
}
