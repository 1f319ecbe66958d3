//! A client reads large responses through a small socket buffer, so that the member's writes are
//! short and block repeatedly.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_node::{Error, Limits, Method};
use norn_proto::etcdserverpb as pb;
use norn_server::runtime::time::timeout;
use prost::Message;

use super::{PATIENCE, USUAL_RESPONSES, fail_if_all_run, is_due, is_patient, visit, voters};
use crate::cluster::grpc::{Broken, Channel};
use crate::cluster::state::{State, state};
use crate::rng::Rng;
use crate::tracing::span::Span;
use crate::workload;

/// Number of values. Each is longer by a step than the one before.
const VALUES: u8 = 12;
const STEP_BYTES: usize = 701;
/// Factor for values and buffer in a few runs. Then all values are more than the megabyte that a
/// member reads at once.
const LARGE: usize = 20;
/// Timeout of the scenario: a few thousand network trips.
const ENDS_WITHIN: Duration = Duration::from_secs(120);

pub async fn read_slowly(state: &Rc<State>, visitor: usize) {
    let members = voters(state);
    let options = &state.options;
    // TLS has its own buffer, and the flight recorder must record when long responses end.
    let is_wanted =
        is_due(options, 4, 2) || options.setting.has_tls || options.setting.has_recorder;
    if !is_wanted || !is_patient(options) || members.is_empty() {
        return;
    }
    let mut rng = Rng::new(state.options.seed);
    let member = *rng.pick(&members);
    let holds_much =
        options.limits == Limits::default() && options.watch_responses >= USUAL_RESPONSES;
    let factor = if holds_much && is_due(options, 8, 2) { LARGE } else { 1 };
    state.slow_reader.set(Some((visitor, rng.between(300, 1_500) as usize * factor)));
    // A leader with a small uncommitted limit drops forwarded proposals.
    let may_drop = options.limits.uncommitted_bytes < Limits::default().uncommitted_bytes;
    visit(visitor, move || async move {
        let trouble = match timeout(ENDS_WITHIN, is_all_read(member, factor * STEP_BYTES)).await {
            Ok(Ok(true)) => return,
            // Some members have small limits.
            Ok(Err(broken)) if broken.error() == Error::TooManyRequests => return,
            Ok(Err(broken)) if broken.is_timeout() && may_drop => return,
            Ok(Ok(false)) => "other values than were written".to_owned(),
            other => format!("{other:?}"),
        };
        fail_if_all_run("A slow client gets whole answers.", format!("n{}: {trouble}", member + 1));
    })
    .await;
    state.slow_reader.set(None);
}

/// Writes the values, and reads them as events and as ranges.
async fn is_all_read(member: usize, step_bytes: usize) -> Result<bool, Broken> {
    let (key, range_end) = (Bytes::from("slow/"), Bytes::from("slow0"));
    let channel = Channel::open(member, PATIENCE).await?;
    // The watch has its own connection, so that other responses do not flush its events.
    let mut stream = Channel::open(member, PATIENCE).await?.watch();
    let span = Span { key: Some(key.clone()), end: range_end.clone(), ..Span::default() };
    stream.say(&workload::watch(&span, false, 0, false))?;
    stream.hear().await?;
    let mut values = Vec::new();
    for number in 1..=VALUES {
        let value = (0..=number).cycle().take(usize::from(number) * step_bytes).collect();
        let put = workload::put(&format!("slow/{number:02}").into(), &value, 0);
        channel.call(Method::Put, put.encode_to_vec().into(), PATIENCE, false).await?;
        values.push(value);
    }
    let mut heard = Vec::new();
    while heard.len() < values.len() {
        let told = stream.hear().await?.ok_or(Broken::Silence)?;
        if told.compact_revision > 0 {
            break;
        }
        heard.extend(told.events.into_iter().map(|event| event.kv.unwrap_or_default().value));
    }
    let mut is_whole = values.starts_with(&heard);
    let all =
        pb::RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() };
    let mut reads = Vec::new();
    for limit in [3, 8, 1, usize::from(VALUES)] {
        let range = pb::RangeRequest { limit: limit as i64, ..all.clone() }.encode_to_vec().into();
        let channel = channel.clone();
        let read = async move { channel.call(Method::Range, range, ENDS_WITHIN, false).await };
        reads.push((limit, spawn_local(read)));
        // The next response is queued while this one is half written.
        madsim::time::sleep(Duration::from_micros(2 * state().options.latency_us)).await;
    }
    for (limit, read) in reads {
        let read = read.await.map_err(|_| Broken::Silence)??;
        let kvs = pb::RangeResponse::decode(read).expect("a range").kvs;
        is_whole &= kvs.iter().map(|kv| &kv.value).eq(&values[..limit]);
    }
    let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false }.encode_to_vec();
    channel.call(Method::DeleteRange, delete.into(), PATIENCE, false).await?;
    Ok(is_whole)
}
