//! Reads, comparisons and deletions of many keys, and operations on the whole store.

use norn_client::method::{self, Idempotency, Method};
use norn_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;

use super::kv::{expect_keys, expect_responses};
use crate::wide::dataset::{Dataset, Order, Stored, get, txn};
use crate::wide::outcome::{Outcome, expect_at_least, expect_count};
use crate::wide::row::{Group, Row, read, write};
use crate::wide::trial::{Setup, Trial};

const KEYS: Dataset = Dataset { order: Order::Random, ..Dataset::new("/keys/", 20_000) };
const DELETED: Dataset = Dataset::new("/deleted/", 5_000);
const LIMIT: usize = 10;
const HASH: Method<pb::HashRequest, pb::HashResponse> =
    Method::new("/etcdserverpb.Maintenance/Hash", Idempotency::ReadOnly);

pub(super) fn groups() -> Vec<Group> {
    let ranges = vec![
        count("count", |_| 0),
        count("count at an old revision", |stored| stored.last_revision),
        range("all keys", None, |_, _| {}),
        range("keys only", None, |request, _| request.keys_only = true),
        range("first keys", Some(LIMIT), |_, _| {}),
        range("filter by revision", Some(1), |request, stored| {
            request.min_mod_revision = stored.last_revision;
        }),
        sorted("last key", SortTarget::Key, Some(1)),
        sorted("sort by key, descending", SortTarget::Key, None),
        sorted("sort by creation, with a limit", SortTarget::Create, Some(LIMIT)),
        sorted("sort by modification", SortTarget::Mod, None),
        sorted("sort by version", SortTarget::Version, None),
        sorted("sort by value", SortTarget::Value, None),
        sorted("sort by value, with a limit", SortTarget::Value, Some(LIMIT)),
        pages(),
        range_stream(),
        comparison("compare revisions", CompareTarget::Mod, TargetUnion::ModRevision(0)),
        comparison("compare values", CompareTarget::Value, TargetUnion::Value("0".into())),
        hash_kv("HashKV", KEYS),
        hash(),
        snapshot(),
        defragment(),
    ];
    let deletions = vec![delete("range", false), delete("range with prev_kv", true), tombstones()];

    vec![
        Group::new("ranges", Setup::OneMember, ranges),
        Group::new("deletions", Setup::OneMember, deletions),
    ]
}

fn count(name: &str, revision: fn(&Stored) -> i64) -> Row {
    read(name, async move |trial| {
        let stored = KEYS.ensure(trial).await?;
        trial.call(method::PUT, DELETED.put(0)).await?;

        let request =
            pb::RangeRequest { count_only: true, revision: revision(&stored), ..KEYS.range() };
        let count = async || {
            let response = trial.call(method::RANGE, request.clone()).await?;
            expect_count("keys", response.count as usize, stored.count)
        };
        trial.measure_repeated(5, count).await
    })
}

/// A read of the range of all keys, whose request `adjust` changes.
fn range(
    name: &str,
    limit: Option<usize>,
    adjust: impl Fn(&mut pb::RangeRequest, &Stored) + 'static,
) -> Row {
    read(name, async move |trial| {
        let stored = KEYS.ensure(trial).await?;

        let mut request = pb::RangeRequest { limit: limit.unwrap_or(0) as i64, ..KEYS.range() };
        adjust(&mut request, &stored);

        let expected = limit.unwrap_or(usize::MAX).min(stored.count);
        trial.measure(expect_keys(trial, request, expected)).await
    })
}

fn sorted(name: &str, target: SortTarget, limit: Option<usize>) -> Row {
    range(name, limit, move |request, _| {
        request.set_sort_target(target);
        request.set_sort_order(SortOrder::Descend);
    })
}

fn pages() -> Row {
    read("pages of 5,000 keys", async |trial| {
        let stored = KEYS.ensure(trial).await?;

        let mut request =
            pb::RangeRequest { limit: 5_000, revision: stored.last_revision, ..KEYS.range() };
        let list = async {
            let mut keys = 0;
            loop {
                let page = trial.call(method::RANGE, request.clone()).await?;
                keys += page.kvs.len();

                match page.kvs.last() {
                    Some(last) if page.more => request.key = [&last.key[..], &[0]].concat().into(),
                    _ => return expect_count("keys", keys, stored.count),
                }
            }
        };
        trial.measure(list).await
    })
}

fn range_stream() -> Row {
    read("RangeStream", async |trial| {
        let stored = KEYS.ensure(trial).await?;

        let list = async {
            let mut chunks = trial.client.stream(&method::RANGE_STREAM, &KEYS.range()).await?;
            let mut keys = 0;
            while let Some(chunk) = chunks.next().await? {
                keys += chunk.range_response.map_or(0, |response| response.kvs.len());
            }
            expect_count("keys", keys, stored.count)
        };
        trial.measure(list).await
    })
}

/// A transaction which checks that all keys have more than `bound`.
fn comparison(name: &str, target: CompareTarget, bound: TargetUnion) -> Row {
    let compare = pb::Compare {
        result: CompareResult::Greater.into(),
        target: target.into(),
        key: KEYS.prefix.into(),
        range_end: KEYS.range_end(),
        target_union: Some(bound),
    };
    let request =
        pb::TxnRequest { compare: vec![compare], ..txn([Request::RequestRange(get("a".into()))]) };

    read(name, async move |trial| {
        KEYS.ensure(trial).await?;
        trial.measure(expect_responses(trial, request.clone(), 1)).await
    })
}

pub(super) fn hash_kv(name: &str, dataset: Dataset) -> Row {
    read(name, async move |trial| {
        let stored = dataset.ensure(trial).await?;

        let hash = async {
            let response = trial.call(method::HASH_KV, pb::HashKvRequest { revision: 0 }).await?;
            let revision = response.header.map_or(0, |header| header.revision);
            expect_at_least("revisions", revision as usize, stored.last_revision as usize)
        };
        trial.measure(hash).await
    })
}

fn hash() -> Row {
    read("Hash", async |trial| {
        KEYS.ensure(trial).await?;
        trial.measure(trial.call(HASH, pb::HashRequest {})).await
    })
}

fn snapshot() -> Row {
    read("snapshot", async |trial| {
        let stored = KEYS.ensure(trial).await?;

        let download = async {
            let mut snapshot = trial.client.snapshot().await?;
            let mut bytes = 0;
            while let Some(chunk) = snapshot.next().await? {
                bytes += chunk.len();
            }
            expect_at_least("bytes", bytes, stored.value_bytes())
        };
        trial.measure(download).await
    })
}

fn defragment() -> Row {
    write("defragment", async |trial| {
        KEYS.ensure(trial).await?;
        trial.measure(trial.call(method::DEFRAGMENT, pb::DefragmentRequest {})).await
    })
}

fn delete(name: &str, prev_kv: bool) -> Row {
    write(name, async move |trial| {
        let stored = DELETED.write(trial).await?;
        trial.measure(delete_all(trial, &stored, prev_kv)).await
    })
}

fn tombstones() -> Row {
    read("list of deleted keys", async |trial| {
        let stored = DELETED.write(trial).await?;
        delete_all(trial, &stored, false).await?;

        trial.measure_repeated(20, async || expect_keys(trial, DELETED.range(), 0).await).await
    })
}

pub(super) async fn delete_all(trial: &Trial, stored: &Stored, prev_kv: bool) -> Outcome {
    let request = pb::DeleteRangeRequest { prev_kv, ..stored.dataset.delete() };
    let response = trial.call(method::DELETE, request).await?;

    let deleted = if prev_kv { response.prev_kvs.len() } else { response.deleted as usize };
    expect_count("deleted keys", deleted, stored.count)
}

/// Drops the whole history, and waits until it is gone.
pub(super) async fn compact(trial: &Trial) -> Outcome {
    let request = pb::CompactionRequest { revision: trial.revision().await?, physical: true };
    trial.call(method::COMPACT, request).await?;
    Ok(())
}
