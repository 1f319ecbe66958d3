//! Clients stall while they hold a member's memory or a connection. The member must close their
//! connections, and only theirs.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use h2::SendStream;
use madsim::task::{JoinHandle, spawn_local};
use madsim::time::sleep;
use norn_grpc::call::message;
use norn_server::platform::runtime::time::timeout;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::metrics::Metrics;
use super::{REQUEST_TIMEOUT, Scenario, Stop, open_when_serving};
use crate::cluster_tier::channel::{self, CallError, connect_http2};
use crate::cluster_tier::command_line::{
    KEEPALIVE_TIME, SMALL_BUDGET_BYTES, has_short_keepalive, has_small_budget,
};
use crate::cluster_tier::state::{State, state};

/// Size that a stalled upload announces. The budget admits eleven at most.
const UPLOAD_BYTES: usize = 1_400_000;
/// What an upload sends at once, which makes the member reserve its memory.
const SENT_BYTES: usize = 2_000;
const STALLED_UPLOADS: usize = 24;
/// A stalled connection is closed after ten checks, one per second. A member's clock may drift,
/// and each migration to another thread delays a check.
const EVICTION_TIME: Range<Duration> = Duration::from_secs(8)..Duration::from_secs(16);
const SLOW_UPLOAD_BYTES: usize = 200_000;
/// The slow client sends a chunk at this interval, for longer than two evictions take.
const SLOW_INTERVAL: Duration = Duration::from_secs(2);
const SLOW_CHUNKS: usize = 16;
const SLOW_CHUNK_BYTES: usize = 12_000;
/// Time for a request or a closed connection to reach the member.
const DELIVERY_TIME: Duration = Duration::from_millis(500);

pub(super) const SCENARIO: Scenario = Scenario {
    invariant: "A member closes the connections of stalled clients, and no others.",
    runs_alone: |options| has_small_budget(options) || has_short_keepalive(options),
    runs_in_rules: |options| has_small_budget(options) || has_short_keepalive(options),
    needs_default_limits: false,
    timeout: Duration::from_secs(180),
    run: |context| Box::pin(run(context.member)),
};

async fn run(member: usize) -> Result<(), Stop> {
    let is_upload = has_small_budget(&state().options);
    let result = if is_upload { stall_uploads(member).await } else { stay_silent(member).await };
    result.map_err(Stop::Failed)
}

/// Begins a large put on a new connection. The task returns for how long the member has kept it.
async fn begin_upload(
    member: usize,
    bytes: usize,
) -> Result<(SendStream<Bytes>, JoinHandle<Duration>), CallError> {
    let mut connection = connect_http2(member, REQUEST_TIMEOUT).await?.ready().await?;
    let head = http::Request::post("http://norn/etcdserverpb.KV/Put");
    let head = head.header("content-type", "application/grpc").body(()).expect("it is valid");
    let (response, mut upload) = connection.send_request(head, false)?;
    let first_bytes = [&message::prefix(bytes)[..], &vec![0; SENT_BYTES]].concat();
    upload.send_data(first_bytes.into(), false)?;

    let start_us = State::now_us();
    let kept = spawn_local(async move {
        let _ = response.await;
        Duration::from_micros(State::now_us() - start_us)
    });
    Ok((upload, kept))
}

/// Stalls more uploads than the memory budget admits, next to one that is slow but makes progress.
async fn stall_uploads(member: usize) -> Result<(), String> {
    open_when_serving(member).await.map_err(|error| format!("{error:?}"))?;
    let begin =
        async |bytes| begin_upload(member, bytes).await.map_err(|error| format!("{error:?}"));

    let mut slow = begin(SLOW_UPLOAD_BYTES).await?.0;
    let mut stalled = Vec::new();
    for count in 0..STALLED_UPLOADS {
        // The slow upload and the first stalled one must not wait.
        if count < 2 {
            sleep(DELIVERY_TIME).await;
        }
        stalled.push(begin(UPLOAD_BYTES).await?);
    }

    let held = Metrics::scrape(member).await?.budget_used("");
    if !(UPLOAD_BYTES..SMALL_BUDGET_BYTES).contains(&held) {
        return Err(format!("it counts {held} bytes for the uploads"));
    }

    for _ in 0..SLOW_CHUNKS {
        sleep(SLOW_INTERVAL).await;
        let sent = slow.send_data(vec![0; SLOW_CHUNK_BYTES].into(), false);
        sent.map_err(|error| format!("a slow upload has failed: {error}"))?;
        // A trickle is no progress.
        let _ = stalled[0].0.send_data(Bytes::from_static(b"."), false);
    }

    let mut closed_after = Vec::new();
    for (upload, kept) in &mut stalled {
        closed_after.push(kept.now_or_never().and_then(Result::ok));
        upload.send_reset(h2::Reason::CANCEL);
    }
    // An upload that has waited for memory is closed, too, once it has held that for as long.
    let is_first_closed = closed_after[0].is_some_and(|kept| EVICTION_TIME.contains(&kept));
    if !is_first_closed || !closed_after.iter().any(|kept| *kept > Some(EVICTION_TIME.end)) {
        return Err(format!("the stalled uploads were closed after {closed_after:?}"));
    }

    slow.send_reset(h2::Reason::CANCEL);
    sleep(DELIVERY_TIME).await;
    match Metrics::scrape(member).await?.budget_used("uploads") {
        ..UPLOAD_BYTES => Ok(()),
        held => Err(format!("it counts {held} bytes for cancelled uploads")),
    }
}

/// Completes the handshake, and then does not even acknowledge pings.
async fn stay_silent(member: usize) -> Result<(), String> {
    let mut wire = channel::connect(member).await.map_err(|error| format!("{error:?}"))?;
    let empty_settings = [0, 0, 0, norn_grpc::frame::SETTINGS, 0, 0, 0, 0, 0];
    let handshake = [norn_grpc::frame::PREFACE, &empty_settings].concat();
    let sent = async { wire.write_all(&handshake).await.and(wire.flush().await) };
    sent.await.map_err(|error| error.to_string())?;

    // The member may still be starting.
    let _ = timeout(REQUEST_TIMEOUT, wire.read_u8()).await;

    // The interval before the ping, and then its timeout.
    let start_us = State::now_us();
    let expected = 2 * KEEPALIVE_TIME;
    let _ = timeout(2 * expected, wire.read_to_end(&mut Vec::new())).await;
    match Duration::from_micros(State::now_us() - start_us) {
        kept if kept.abs_diff(expected) < expected / 4 => Ok(()),
        kept => Err(format!("a silent connection was kept for {kept:?}")),
    }
}
