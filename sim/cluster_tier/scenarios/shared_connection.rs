//! Many clients share one connection, like the goroutines of a Go program. Some of them cancel
//! their calls.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_harness::failure::Failure;
use norn_harness::rng::Rng;
use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::time::timeout;
use pb::compare::TargetUnion;
use pb::request_op::Request;
use prost::Message;

use super::{
    Context, DEFAULT_WATCH_RESPONSES, POLL_INTERVAL, REQUEST_TIMEOUT, Scenario, Stop, call,
};
use crate::cluster_tier::channel::{CallError, Channel, WatchStream};
use crate::cluster_tier::state::state;
use crate::event_log::watch_history::WatchHistory;
use crate::run_plan::focus::Focus;
use crate::workload::wire::{compare_equal, txn};
use crate::workload::{self, WatchOptions};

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

pub(super) const SCENARIO: Scenario = Scenario {
    invariant: "Every request on a shared connection gets a response.",
    runs_alone: |options| {
        options.has_part("shared connection", 4, &[Focus::Requests, Focus::Watches])
    },
    runs_in_rules: |_| true,
    needs_default_limits: true,
    timeout: Duration::from_secs(40),
    run: |context| Box::pin(run(context)),
};

fn classify(error: CallError) -> Stop {
    // Some members have small limits. And for seconds after a power loss, a member's peers read
    // from dead streams, and it drops the proposals that its queue of POSTs cannot hold.
    let is_justified = error.error() == Error::TooManyRequests || error.is_timeout();
    if is_justified { Stop::Inconclusive } else { Stop::failed(error) }
}

async fn run(Context { member, mut rng, id, .. }: Context) -> Result<(), Stop> {
    let prefix = format!("crowd/{id}/");
    let end = Bytes::from(format!("crowd/{id}0"));
    let all = WatchHistory { key: Some(prefix.clone().into()), end, ..WatchHistory::default() };
    let (channel, stream) = open(member, &all).await.map_err(classify)?;
    let watcher = spawn_local(receive_all_events(stream));

    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        let client = write_and_read_back(channel.clone(), format!("{prefix}{number}"), rng.fork(0));
        clients.push(spawn_local(client));
    }
    for client in clients {
        client.await.map_err(Stop::failed)??;
    }

    let options = &state().options;
    let soon = match options.watch_responses {
        ..DEFAULT_WATCH_RESPONSES => REQUEST_TIMEOUT,
        _ => Duration::from_micros(DELIVERY_TIMEOUT_US + TRIPS * options.latency_us),
    };
    let unmet = |invariant| Stop::Unmet(Failure::new(invariant, format!("n{}", member + 1)));
    let delivered = timeout(soon, watcher).await;
    let delivered = delivered.map_err(|_| match options.watch_responses {
        // All watchers of the member fall behind, and take turns to read one revision.
        ..DEFAULT_WATCH_RESPONSES if options.watch_revisions == 1 => Stop::Inconclusive,
        _ => unmet("A watch delivers an event promptly."),
    })?;
    let stream = delivered.map_err(Stop::failed)??;

    // The client has read everything, so the member must hold no response for it.
    let emptied = timeout(REQUEST_TIMEOUT / 2, async {
        while state().members.borrow()[member].held_responses > 0 {
            madsim::time::sleep(POLL_INTERVAL).await;
        }
    });
    emptied.await.map_err(|_| unmet("Reading a response frees capacity for the next."))?;
    drop(stream);

    // This leaves less data for the final comparison of members.
    let delete = pb::DeleteRangeRequest { key: prefix.into(), range_end: all.end, prev_kv: false };
    call(&channel, Method::DeleteRange, delete).await.map(drop).map_err(classify)
}

/// Connects, and creates the watches. Events after their creation are delivered.
async fn open(member: usize, all: &WatchHistory) -> Result<(Channel, WatchStream), CallError> {
    'connect: loop {
        let channel = Channel::open(member, REQUEST_TIMEOUT).await?;
        let mut stream = channel.watch();
        for _ in 0..WATCHES {
            stream.send(&workload::watch(all, WatchOptions::WITH_PREVIOUS));
            let reason = stream.recv().await?.unwrap_or_default().cancel_reason;
            // The operator has enabled authentication meanwhile. A new connection gets a token.
            if state().uses_tokens() && reason.ends_with(&Error::UserEmpty.to_string()) {
                continue 'connect;
            }
        }
        return Ok((channel, stream));
    }
}

async fn write_and_read_back(channel: Channel, name: String, mut rng: Rng) -> Result<(), Stop> {
    let key = Bytes::from(name.clone());
    let own = pb::RangeRequest { key: key.clone(), ..Default::default() };
    // The compare fails, so the response is that of the failure branch.
    let long_key = Bytes::from(vec![b'~'; LONG_KEY_BYTES]);
    let never_true = compare_equal(&long_key, TargetUnion::Version(1));
    let read_own = txn(vec![never_true], vec![], vec![Request::RequestRange(own)]);

    let options = &state().options;
    let response_us = 4 * (options.latency_us + options.disk_us);
    for change in 1..=CHANGES {
        let value = Bytes::from(format!("{name}, change {change}"));
        call(&channel, Method::Put, workload::put(&key, &value, 0)).await.map_err(classify)?;

        if rng.chance_permille(700) {
            let cancel_after = Duration::from_micros(rng.below(response_us));
            let value = format!("{name}, cancelled change {change}").into();
            let put = workload::put(&Bytes::from_static(CANCELED_KEY), &value, 0).encode_to_vec();
            let _ = channel.call(Method::Put, put.into(), cancel_after, false).await;
        }

        // The channel checks the response.
        call(&channel, Method::Txn, read_own.clone()).await.map_err(classify)?;
    }
    Ok(())
}

/// Receives every change of every client, in order. Returns the open stream.
async fn receive_all_events(mut stream: WatchStream) -> Result<WatchStream, Stop> {
    let mut versions: BTreeMap<(i64, Bytes), i64> = BTreeMap::new();
    while versions.len() < WATCHES * CLIENTS || versions.values().any(|version| *version < CHANGES)
    {
        let response = stream.recv().await.map_err(classify)?;
        let response = response.ok_or(Stop::failed("the watch has ended"))?;
        // With a low limit on responses, a compaction can overtake the watchers.
        if response.compact_revision > 0
            && state().options.watch_responses < DEFAULT_WATCH_RESPONSES
        {
            return Err(Stop::Inconclusive);
        }

        for kv in response.events.into_iter().map(|event| event.kv.unwrap_or_default()) {
            let version = versions.entry((response.watch_id, kv.key.clone())).or_default();
            *version += 1;
            if *version != kv.version {
                let detail = format!("expected version {version}: {kv:?}");
                let invariant = "A watch delivers every event once and in order.";
                return Err(Stop::Wrong(Failure::new(invariant, detail)));
            }
        }
    }
    Ok(stream)
}
