//! Seeded mixes of clients that hold memory. What the member allocates for them must follow from
//! what it charges. `NORN_TEST_MIXES` sets the number of seeds.

use super::*;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const VALUE_BYTES: [usize; 4] = [100, 3_000, 40_000, 700_000];
/// The allocator's arenas and threads, the Raft log, and a step of a large response.
const FIXED_BYTES: u64 = 25_000_000;
const CONNECTION_BYTES: u64 = 200_000;
const WATCH_STREAM_BYTES: u64 = 7_000;

#[derive(Clone, Copy, Debug)]
enum Kind {
    UnreadGets,
    UnreadLists,
    IdleWatchStreams,
    UnreadReplays,
    ManyWatchers,
    IncompleteUploads,
    LargeHeaders,
}

const KINDS: [Kind; 7] = [
    Kind::UnreadGets,
    Kind::UnreadLists,
    Kind::IdleWatchStreams,
    Kind::UnreadReplays,
    Kind::ManyWatchers,
    Kind::IncompleteUploads,
    Kind::LargeHeaders,
];

/// Opens one stream, which concerns values of this size.
async fn open(connection: &Connection, kind: Kind, size: usize) -> OpenCall {
    let keys = format!("{size}/");
    let create = |start_revision| {
        let create = WatchCreateRequest { start_revision, ..watch_prefix(&keys) };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    match kind {
        Kind::UnreadGets => send_call(connection, RANGE, &get(&format!("{keys}0"))).await,
        Kind::UnreadLists => send_call(connection, RANGE, &prefix(&keys)).await,
        Kind::IdleWatchStreams | Kind::UnreadReplays | Kind::ManyWatchers => {
            let mut call = connection.open_call(WATCH, &[]).await;
            for _ in 0..if matches!(kind, Kind::ManyWatchers) { 20 } else { 1 } {
                call.send(&create(matches!(kind, Kind::UnreadReplays).into()), false);
            }
            call
        }
        Kind::IncompleteUploads => {
            let mut call = connection.open_call("/etcdserverpb.KV/Put", &[]).await;
            call.send_data(frame_message(0, &vec![0; size]).slice(..size.min(60_000)), false);
            call
        }
        Kind::LargeHeaders => {
            let value = "h".repeat(size.min(10_000));
            let headers = [("content-type", "application/json"), ("a", &value), ("a", &value)];
            connection.open_call("/v3/kv/range", &headers).await
        }
    }
}

async fn run(seed: u64) {
    let mut state = seed;
    let mut below = |end: usize| (norn_words::splitmix64(&mut state) % end as u64) as usize;
    let (server, client) = start();
    for size in VALUE_BYTES {
        for i in 0..8 {
            client.put(put(&format!("{size}/{i}"), &"v".repeat(size))).await.unwrap();
        }
    }
    let peak = Peak::reset(&server);
    let mut clients = Vec::new();
    let mut mix = Vec::new();
    let mut charged = 0;
    let mut terms = FIXED_BYTES;
    for _ in 0..8 {
        let kind = KINDS[below(KINDS.len())];
        let size = VALUE_BYTES[below(VALUE_BYTES.len())];
        // A connection may always open a thousand streams.
        let streams = 1 + below(900);
        let connection = Connection::open(&server.client_address()).await.unwrap();
        let calls = join_all((0..streams).map(|_| open(&connection, kind, size))).await;
        clients.push((calls, connection));
        mix.push((kind, size, streams));
        let is_watch =
            matches!(kind, Kind::IdleWatchStreams | Kind::UnreadReplays | Kind::ManyWatchers);
        terms += CONNECTION_BYTES + u64::from(is_watch) * streams as u64 * WATCH_STREAM_BYTES;

        // None of this may keep another client from being served.
        client.put(put("other", "")).await.unwrap();
        let mut last = 0;
        until_async("a steady charge", TIMEOUT, async || {
            let now = metric(&server, "norn_memory_budget_used_bytes") as u64;
            charged = charged.max(now);
            (std::mem::replace(&mut last, now) == now).then_some(())
        })
        .await;
    }
    let allocated = peak.grown_mb() * 1_000_000;
    charged = charged.max(metric(&server, "norn_memory_budget_used_bytes") as u64);
    let allowed = terms + 3 * charged.min(BUDGET_MB * 1_000_000);
    let report = format!("seed {seed}: {allocated} of {allowed} bytes, {charged} charged: {mix:?}");
    assert!(allocated <= allowed, "{report}");
    println!("{report}");
}

#[tokio::test]
async fn allocated_memory_follows_from_the_charged() {
    let seeds = std::env::var("NORN_TEST_MIXES").map_or(4, |count| count.parse().unwrap());
    for seed in 0..seeds {
        run(seed).await;
    }
}
