//! The JSON gateway, and its WebSockets.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::watches::{PUTS, SHARED_KEY, put_in_turn};
use crate::wide::dataset::{Dataset, Stored};
use crate::wide::http::{HttpConnection, JsonWatch, Transport, count_fields};
use crate::wide::meter::Cost;
use crate::wide::outcome::{Outcome, expect_count};
use crate::wide::row::{Group, Row, read, write};
use crate::wide::trial::{Setup, Trial};

const KEYS: Dataset = Dataset::new("/keys/", 2_000);
const WRITTEN: Dataset = Dataset::new("/written/", 0);
const LARGE: Dataset = Dataset::new("/large/", 1).with_values(1_000_000);
const CONNECTIONS: usize = 10;
const USUAL_CALLS: usize = 200;

const PUT: &str = "/v3/kv/put";
const RANGE: &str = "/v3/kv/range";

pub(super) fn groups() -> Vec<Group> {
    let rows = vec![
        puts("put", WRITTEN, USUAL_CALLS),
        gets("get", KEYS, USUAL_CALLS),
        get_on_new_connections(),
        transactions(),
        grants(),
        list(),
        replay("replay", Transport::Chunks),
        fan_out("fan-out", Transport::Chunks),
        replay("WebSocket replay", Transport::WebSocket),
        fan_out("WebSocket fan-out", Transport::WebSocket),
        puts("put of 1 MB", WRITTEN.with_values(1_000_000), 2),
        gets("get of 1 MB", LARGE, 3),
    ];
    vec![Group::new("JSON", Setup::OneMember, rows)]
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

fn put_request(dataset: &Dataset, index: usize) -> Value {
    let put = dataset.put(index);
    json!({ "key": encode(put.key), "value": encode(put.value) })
}

fn get_request(stored: &Stored, index: usize) -> Value {
    json!({ "key": encode(stored.any_key(index)) })
}

fn range_request(dataset: &Dataset) -> Value {
    json!({ "key": encode(dataset.prefix), "range_end": encode(dataset.range_end()) })
}

/// Measures calls on a few connections. Each response must have `field` once.
async fn measure_posts(
    trial: &Trial,
    path: &str,
    field: &str,
    usual_count: usize,
    request: impl Fn(usize) -> Value,
) -> Outcome<Cost> {
    let count = trial.scaled(usual_count);

    let post_share = async |first: usize| {
        let mut connection = HttpConnection::open(&trial.address).await?;
        for index in (first..count).step_by(CONNECTIONS) {
            let response = connection.post(path, &request(index)).await?;
            expect_count("results", count_fields(&response, field), 1)?;
        }
        Ok(())
    };
    trial.measure_calls(CONNECTIONS.min(count), post_share).await
}

fn puts(name: &str, dataset: Dataset, usual_count: usize) -> Row {
    write(name, async move |trial| {
        measure_posts(trial, PUT, "revision", usual_count, |index| put_request(&dataset, index))
            .await
    })
}

fn gets(name: &str, dataset: Dataset, usual_count: usize) -> Row {
    read(name, async move |trial| {
        let stored = dataset.ensure(trial).await?;
        measure_posts(trial, RANGE, "value", usual_count, |index| get_request(&stored, index)).await
    })
}

fn get_on_new_connections() -> Row {
    read("connect and get", async |trial| {
        let stored = KEYS.ensure(trial).await?;

        let get = async |index| {
            let mut connection = HttpConnection::open(&trial.address).await?;
            let response = connection.post(RANGE, &get_request(&stored, index)).await?;
            expect_count("keys", count_fields(&response, "value"), 1)
        };
        trial.measure_calls(trial.scaled(100), get).await
    })
}

fn transactions() -> Row {
    write("txn", async |trial| {
        let request = |index| {
            json!({
                "compare": [{ "key": encode("absent"), "target": "VERSION", "version": "0" }],
                "success": [{ "request_put": put_request(&WRITTEN, index) }],
            })
        };
        measure_posts(trial, "/v3/kv/txn", "response_put", USUAL_CALLS, request).await
    })
}

fn grants() -> Row {
    write("lease grant", async |trial| {
        measure_posts(trial, "/v3/lease/grant", "ID", USUAL_CALLS, |_| json!({ "TTL": 3600 })).await
    })
}

fn list() -> Row {
    read("list", async |trial| {
        let stored = KEYS.ensure(trial).await?;

        let list = async || {
            let mut connection = HttpConnection::open(&trial.address).await?;
            let response = connection.post(RANGE, &range_request(&KEYS)).await?;
            expect_count("keys", count_fields(&response, "value"), stored.count)
        };
        trial.measure_repeated(2, list).await
    })
}

fn replay(name: &str, transport: Transport) -> Row {
    read(name, async move |trial| {
        let stored = KEYS.ensure(trial).await?;

        let mut request = json!({ "create_request": range_request(&KEYS) });
        request["create_request"]["start_revision"] = stored.first_revision.into();

        let replay = async {
            let mut watch = JsonWatch::open(&trial.address, transport, &request).await?;
            watch.receive(stored.count).await
        };
        trial.measure(replay).await
    })
}

fn fan_out(name: &str, transport: Transport) -> Row {
    write(name, async move |trial| {
        let request = json!({ "create_request": range_request(&SHARED_KEY) });
        let open = |_| JsonWatch::open(&trial.address, transport, &request);
        let mut watches = try_join_all((0..trial.scaled(30)).map(open)).await?;

        let receive = try_join_all(watches.iter_mut().map(|watch| watch.receive(PUTS)));
        trial.measure(async { tokio::try_join!(put_in_turn(trial, SHARED_KEY), receive) }).await
    })
}
