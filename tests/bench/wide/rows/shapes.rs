//! The same operations on keys of different orders and shapes.

use norn_client::method;
use norn_proto::etcdserverpb as pb;

use super::kv::expect_keys;
use super::ranges::{compact, delete_all, hash_kv};
use super::watches::replay;
use crate::wide::dataset::{Dataset, Order, Shape, get};
use crate::wide::row::{Group, Row, read, write};
use crate::wide::trial::Setup;

const SHORT: Dataset = Dataset::new("/keys/", 4_000);
const LONG: Dataset = Dataset { order: Order::Random, ..Dataset::new("/keys/", 1_000) };
const ONE_KEY: Dataset =
    Dataset { shape: Shape::OneKey, ..Dataset::new("/one/", 1_500).with_puts_per_revision(1) };

pub(super) fn groups() -> Vec<Group> {
    let datasets = [
        ("ascending keys", SHORT),
        ("descending keys", Dataset { order: Order::Descending, ..SHORT }),
        ("random keys", Dataset { order: Order::Random, ..SHORT }),
        ("long keys", Dataset { shape: Shape::Long, ..LONG }),
        ("long keys with a common prefix", Dataset { shape: Shape::CommonPrefix, ..LONG }),
    ];

    let mut groups = Vec::new();
    for (name, dataset) in datasets {
        let rows = vec![puts(dataset), list(dataset), delete_and_compact(dataset)];
        groups.push(Group::new(name, Setup::OneMember, rows));
    }

    let rows = vec![
        puts(ONE_KEY),
        old_gets(),
        hash_kv("HashKV", ONE_KEY),
        replay("replay", ONE_KEY, false),
        compact_revisions(),
    ];
    groups.push(Group::new("one key with many revisions", Setup::OneMember, rows));
    groups
}

fn puts(dataset: Dataset) -> Row {
    write("write", async move |trial| {
        let mut stored = None;
        let write = async {
            stored = Some(dataset.write(trial).await?);
            Ok(())
        };
        let cost = trial.measure(write).await?;

        trial.stored.extend(stored.map(|stored| (dataset.prefix.to_owned(), stored)));
        Ok(cost)
    })
}

fn list(dataset: Dataset) -> Row {
    read("list", async move |trial| {
        let stored = dataset.ensure(trial).await?;

        let list = async || expect_keys(trial, dataset.range(), stored.count).await;
        trial.measure_repeated(3, list).await
    })
}

fn delete_and_compact(dataset: Dataset) -> Row {
    write("delete and compact", async move |trial| {
        let stored = dataset.ensure(trial).await?;

        let remove = async {
            delete_all(trial, &stored, false).await?;

            // A compaction keeps the deletions of its own revision.
            trial.call(method::PUT, ONE_KEY.put(0)).await?;
            compact(trial).await
        };
        trial.measure(remove).await
    })
}

fn old_gets() -> Row {
    read("get at an old revision", async |trial| {
        let stored = ONE_KEY.ensure(trial).await?;

        let get = async |index: usize| {
            let revision = stored.first_revision + (index * stored.count / 1_000) as i64;
            expect_keys(trial, pb::RangeRequest { revision, ..get(ONE_KEY.key(0)) }, 1).await
        };
        trial.measure_calls(1_000, get).await
    })
}

fn compact_revisions() -> Row {
    write("compact", async |trial| {
        ONE_KEY.ensure(trial).await?;
        trial.measure(compact(trial)).await
    })
}
