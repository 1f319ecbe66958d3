//! Many clients share one connection, like the goroutines of a Go program. Some of them cancel
//! their calls.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::time::timeout;
use pb::compare::TargetUnion;
use pb::request_op::Request;
use pb::response_op::Response;
use prost::Message;

use super::{
    DEFAULT_WATCH_RESPONSES, POLL_INTERVAL, REQUEST_TIMEOUT, fail, fail_if_all_run,
    has_default_limits, run_client, running_voters,
};
use crate::cluster::channel::{CallError, Channel, WatchStream};
use crate::run_plan::focus::Focus;

use crate::cluster::state::{State, state};
use crate::event_log::watch_history::WatchHistory;
use crate::rng::Rng;
use crate::workload;
use crate::workload::wire::{compare_equal, txn};

/// Clients on the connection, and how often each of them changes its key.
const CLIENTS: usize = 12;
const CHANGES: i64 = 8;
/// Watches of all their keys, on one stream.
const WATCHES: usize = 16;
/// Deadline for all watches to deliver the last change: a fixed time plus this many network trips.
/// Members with a low limit on in-flight responses take longer.
const DELIVERY_TIMEOUT_US: u64 = 500_000;
const TRIPS: u64 = 100;
/// Length of a key that is only compared. Together, the requests exceed the connection's
/// flow-control window.
const LONG_KEY_BYTES: usize = 64 << 10;
/// A key whose writers cancel before the response.
const CANCELED_KEY: &[u8] = b"given up";
/// The start and end of the clients' key range.
const PREFIX: &str = "crowd/";
const PREFIX_END: &str = "crowd0";

enum ScenarioError {
    Broken(CallError),
    /// A response that does not belong to its request.
    Mismatched(String),
    /// Watchers still wait for what was written long ago.
    Late,
    /// The client has read everything, and the member still counts this many responses as unread.
    Held(usize),
}

impl From<CallError> for ScenarioError {
    fn from(broken: CallError) -> ScenarioError {
        ScenarioError::Broken(broken)
    }
}

/// Checks that each response matches its request, and that the connection never stalls.
pub async fn share_one_connection(state: &Rc<State>, client_host: usize) {
    if !state.options.has_part("shared connection", 4, &[Focus::Requests, Focus::Watches])
        || !has_default_limits(&state.options)
    {
        return;
    }
    let members = running_voters(state);
    let Some(member) =
        members.get(state.options.rng_for("shared member").next() as usize % members.len().max(1))
    else {
        return;
    };
    let (member, seed) = (*member, state.options.seed);
    run_client(client_host, move || async move {
        let result = timeout(2 * REQUEST_TIMEOUT, run_clients(member, seed)).await;
        let trouble = match result {
            Ok(Ok(())) => return,
            Ok(Err(ScenarioError::Mismatched(detail))) => {
                return fail("Each response matches its request.", detail);
            }
            Ok(Err(ScenarioError::Late)) => {
                return fail("A watch delivers an event promptly.", format!("n{}", member + 1));
            }
            Ok(Err(ScenarioError::Held(count))) => {
                let detail = format!("n{}: {count} responses", member + 1);
                return fail_if_all_run("Reading a response frees capacity for the next.", detail);
            }
            // Some members have small limits.
            Ok(Err(ScenarioError::Broken(broken))) if broken.error() == Error::TooManyRequests => {
                return;
            }
            // The member's own timeout. For seconds after a power loss, its peers read from dead
            // streams, and it drops the proposals that its queue of POSTs cannot hold.
            Ok(Err(ScenarioError::Broken(broken))) if broken.is_timeout() => return,
            Ok(Err(ScenarioError::Broken(broken))) => format!("{broken:?}"),
            Err(_) => "timed out".to_owned(),
        };
        let detail = format!("n{}: {trouble}", member + 1);
        fail_if_all_run("Every request on a shared connection gets a response.", detail);
    })
    .await;
}

async fn run_clients(member: usize, seed: u64) -> Result<(), ScenarioError> {
    let channel = Channel::open(member, REQUEST_TIMEOUT).await?;
    let mut stream = channel.watch();
    let all = WatchHistory {
        key: Some(Bytes::from(PREFIX)),
        end: Bytes::from(PREFIX_END),
        ..WatchHistory::default()
    };
    for _ in 0..WATCHES {
        stream.send(&workload::watch(&all, false, 0, false));
        // Events after the creation response are delivered.
        let created = stream.recv().await?.unwrap_or_default();
        // The operator may have turned authentication on since the stream was opened without a
        // token.
        if state().uses_tokens() && created.cancel_reason.ends_with(&Error::UserEmpty.to_string()) {
            // A new connection gets a token. The caller's timeout covers all attempts.
            drop((stream, channel));
            return Box::pin(run_clients(member, seed)).await;
        }
    }
    let watcher = spawn_local(receive_all_events(stream));
    let clients = (0..CLIENTS).map(|number| {
        let rng = Rng::new(seed ^ ((number as u64) << 32));
        spawn_local(write_and_read_back(channel.clone(), number, rng))
    });
    for client in clients.collect::<Vec<_>>() {
        client.await.map_err(|_| CallError::Silence)??;
    }
    let options = &state().options;
    let soon = match options.watch_responses {
        ..DEFAULT_WATCH_RESPONSES => REQUEST_TIMEOUT,
        _ => Duration::from_micros(DELIVERY_TIMEOUT_US + TRIPS * options.latency_us),
    };
    let delivered = timeout(soon, watcher).await;
    let stream = delivered.map_err(|_| ScenarioError::Late)?.map_err(|_| CallError::Silence)??;
    let held = || state().members.borrow()[member].held_responses;
    let emptied = async {
        while held() > 0 {
            madsim::time::sleep(POLL_INTERVAL).await;
        }
    };
    timeout(REQUEST_TIMEOUT / 2, emptied).await.map_err(|_| ScenarioError::Held(held()))?;
    drop(stream);
    // This leaves less data for the final comparison of members.
    let (key, range_end) = (Bytes::from(PREFIX), Bytes::from(PREFIX_END));
    let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false }.encode_to_vec();
    channel.call(Method::DeleteRange, delete.into(), REQUEST_TIMEOUT, false).await?;
    Ok(())
}

async fn write_and_read_back(
    channel: Channel,
    number: usize,
    mut rng: Rng,
) -> Result<(), ScenarioError> {
    let key = Bytes::from(format!("{PREFIX}{number}"));
    let own = pb::RangeRequest { key: key.clone(), ..Default::default() };
    // The compare fails, so the response is that of the failure branch.
    let long_key = Bytes::from(vec![b'~'; LONG_KEY_BYTES]);
    let never_true = compare_equal(&long_key, TargetUnion::Version(1));
    let read_own = txn(vec![never_true], vec![], vec![Request::RequestRange(own)]).encode_to_vec();
    let read_own = Bytes::from(read_own);
    let options = &state().options;
    let response_us = 4 * (options.latency_us + options.disk_us);
    for change in 1..=CHANGES {
        let value = Bytes::from(format!("{number} for the {change}. time"));
        let put = workload::put(&key, &value, 0).encode_to_vec();
        channel.call(Method::Put, put.into(), REQUEST_TIMEOUT, false).await?;
        if rng.chance_permille(700) {
            let cancel_after = Duration::from_micros(rng.below(response_us));
            let value = format!("{number} gave up the {change}. time");
            let put =
                workload::put(&Bytes::from_static(CANCELED_KEY), &value.into(), 0).encode_to_vec();
            let _ = channel.call(Method::Put, put.into(), cancel_after, false).await;
        }
        let seen = channel.call(Method::Txn, read_own.clone(), REQUEST_TIMEOUT, false).await?;
        let seen = pb::TxnResponse::decode(seen);
        let is_own = |response: &pb::ResponseOp| match &response.response {
            Some(Response::ResponseRange(own)) => {
                matches!(&own.kvs[..], [kv] if kv.key == key && kv.value == value)
            }
            _ => false,
        };
        if !seen.as_ref().is_ok_and(|seen| seen.responses.iter().any(is_own)) {
            return Err(ScenarioError::Mismatched(format!("{key:?} is {value:?}: {seen:?}")));
        }
    }
    Ok(())
}

/// Receives every change of every client, in order. Returns the open stream.
async fn receive_all_events(mut stream: WatchStream) -> Result<WatchStream, ScenarioError> {
    let mut versions: BTreeMap<(i64, Bytes), i64> = BTreeMap::new();
    while versions.len() < WATCHES * CLIENTS || versions.values().any(|version| *version < CHANGES)
    {
        let Some(response) = stream.recv().await? else { return Err(CallError::Silence.into()) };
        for event in response.events {
            let kv = event.kv.unwrap_or_default();
            let version = versions.entry((response.watch_id, kv.key.clone())).or_default();
            *version += 1;
            if *version != kv.version {
                return Err(ScenarioError::Mismatched(format!(
                    "version {version} was to come: {kv:?}"
                )));
            }
        }
    }
    Ok(stream)
}
