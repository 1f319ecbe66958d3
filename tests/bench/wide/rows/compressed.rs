//! Calls of a client that compresses its messages with gzip.

use norn_client::method;

use crate::wide::dataset::{Dataset, get};
use crate::wide::gzip::GzipConnection;
use crate::wide::outcome::expect_count;
use crate::wide::row::{Group, Row, read, write};
use crate::wide::trial::Setup;

const KEYS: Dataset = Dataset::new("/keys/", 500).with_values(2_000);
const LARGE: Dataset = Dataset::new("/large/", 2).with_values(1_000_000);

pub(super) fn groups() -> Vec<Group> {
    let rows = vec![puts("put of 2 kB", KEYS), puts("put of 1 MB", LARGE), gets(), list()];

    vec![Group::new("gzip", Setup::OneMember, rows)]
}

fn puts(name: &str, dataset: Dataset) -> Row {
    write(name, async move |trial| {
        let connection = GzipConnection::open(&trial.address).await?;

        let put = async |index| connection.call(method::PUT, &dataset.put(index)).await;
        trial.measure_calls(trial.scaled(dataset.usual_count), put).await
    })
}

fn gets() -> Row {
    read("get of 2 kB", async |trial| {
        let stored = KEYS.ensure(trial).await?;
        let connection = GzipConnection::open(&trial.address).await?;

        let get = async |index| {
            let response = connection.call(method::RANGE, &get(stored.any_key(index))).await?;
            expect_count("keys", response.kvs.len(), 1)
        };
        trial.measure_calls(stored.count, get).await
    })
}

fn list() -> Row {
    read("list", async |trial| {
        let stored = KEYS.ensure(trial).await?;
        let connection = GzipConnection::open(&trial.address).await?;

        let list = async {
            let response = connection.call(method::RANGE, &KEYS.range()).await?;
            expect_count("keys", response.kvs.len(), stored.count)
        };
        trial.measure(list).await
    })
}
