//! Calls on single keys, and transactions.

use norn_client::method;
use norn_load::requests::compare_mod;
use norn_proto::etcdserverpb as pb;
use pb::compare::CompareResult;
use pb::request_op::Request;

use crate::wide::dataset::{Dataset, get, txn};
use crate::wide::outcome::{Outcome, expect_count};
use crate::wide::row::{Group, Row, read, write};
use crate::wide::trial::{Setup, Trial};

const KEYS: Dataset = Dataset::new("/keys/", 1_000);
const WRITTEN: Dataset = Dataset::new("/written/", 500);
const PAGES: Dataset = Dataset::new("/pages/", 1_280).with_values(2_000);
const LARGE: Dataset = Dataset::new("/large/", 4).with_values(1_000_000);

pub(super) fn groups() -> Vec<Group> {
    let calls = vec![
        put(),
        put_with_previous(),
        gets("get", false),
        gets("serializable get", true),
        conditional_put(),
        delete(),
        large_put(),
        large_get(),
    ];
    let transactions = vec![
        many_gets(),
        many_ranges("127 ranges of 2 keys", 2, false),
        many_ranges("127 ranges of 8 keys", 8, false),
        many_ranges("127 ranges of 2 keys and a put", 2, true),
        deeply_nested(),
        widely_nested(),
    ];

    vec![
        Group::new("kv", Setup::OneMember, calls),
        Group::new("txn", Setup::OneMember, transactions),
    ]
}

pub(super) fn put() -> Row {
    write("put", async |trial| {
        let put = async |index| trial.call(method::PUT, WRITTEN.put(index)).await;
        trial.measure_calls(trial.scaled(WRITTEN.usual_count), put).await
    })
}

fn put_with_previous() -> Row {
    write("put with prev_kv", async |trial| {
        KEYS.ensure(trial).await?;

        let put = async |index| {
            let request = pb::PutRequest { prev_kv: true, ..KEYS.put(index) };
            let response = trial.call(method::PUT, request).await?;
            expect_count("previous values", response.prev_kv.iter().count(), 1)
        };
        trial.measure_calls(trial.scaled(500), put).await
    })
}

pub(super) fn gets(name: &str, serializable: bool) -> Row {
    read(name, async move |trial| {
        let stored = KEYS.ensure(trial).await?;

        // A hundred keys fit into the cache of a proxy.
        let get = async |index| {
            let request = pb::RangeRequest { serializable, ..get(stored.any_key(index % 100)) };
            expect_keys(trial, request, 1).await
        };
        trial.measure_calls(trial.scaled(700), get).await
    })
}

pub(super) fn conditional_put() -> Row {
    write("txn that compares and puts", async |trial| {
        KEYS.ensure(trial).await?;

        let put = async |index| {
            let compare = vec![compare_mod(&KEYS.key(index), CompareResult::Greater, 0)];
            let request = pb::TxnRequest { compare, ..txn([Request::RequestPut(KEYS.put(index))]) };
            expect_responses(trial, request, 1).await
        };
        trial.measure_calls(trial.scaled(500), put).await
    })
}

pub(super) fn list() -> Row {
    read("list", async |trial| {
        let stored = KEYS.ensure(trial).await?;
        trial
            .measure_repeated(10, async || expect_keys(trial, KEYS.range(), stored.count).await)
            .await
    })
}

fn delete() -> Row {
    const DELETED: Dataset = Dataset::new("/deleted/", 500);

    write("delete", async |trial| {
        let stored = DELETED.write(trial).await?;

        let delete = async |index| {
            let request = pb::DeleteRangeRequest { key: DELETED.key(index), ..Default::default() };
            let response = trial.call(method::DELETE, request).await?;
            expect_count("deleted keys", response.deleted as usize, 1)
        };
        trial.measure_calls(stored.count, delete).await
    })
}

pub(super) fn large_put() -> Row {
    write("put of 1 MB", async |trial| {
        let put = async |index| trial.call(method::PUT, LARGE.put(index)).await;
        trial.measure_calls(trial.scaled(LARGE.usual_count), put).await
    })
}

pub(super) fn large_get() -> Row {
    read("get of 1 MB", async |trial| {
        let stored = LARGE.ensure(trial).await?;

        let get = async || expect_keys(trial, get(stored.any_key(0)), 1).await;
        trial.measure_repeated(trial.scaled(20), get).await
    })
}

fn many_gets() -> Row {
    read("128 gets of 2 kB", async |trial| {
        let stored = PAGES.ensure(trial).await?;

        let gets = (0..128).map(|number| Request::RequestRange(get(stored.any_key(number))));
        let request = txn(gets);
        let call = async || expect_responses(trial, request.clone(), 128).await;
        trial.measure_repeated(trial.scaled(20), call).await
    })
}

fn many_ranges(name: &str, usual_keys: usize, has_put: bool) -> Row {
    const RANGES: Dataset = Dataset::new("/ranges/", 127 * 8);

    let row = if has_put { write } else { read };
    row(name, async move |trial: &mut Trial| {
        RANGES.ensure(trial).await?;

        let keys = trial.scaled(usual_keys);
        let range = |number: usize| {
            let range_end = RANGES.key((number + 1) * keys);
            Request::RequestRange(pb::RangeRequest { range_end, ..get(RANGES.key(number * keys)) })
        };
        let put = has_put.then(|| Request::RequestPut(WRITTEN.put(0)));
        let request = txn((0..127).map(range).chain(put));

        let call = async || expect_responses(trial, request.clone(), request.success.len()).await;
        trial.measure_repeated(20, call).await
    })
}

fn deeply_nested() -> Row {
    write("deeply nested", async |trial| {
        let mut request = txn([]);
        for level in 0..trial.scaled(4) {
            request = txn([Request::RequestPut(WRITTEN.put(level)), Request::RequestTxn(request)]);
        }

        trial.measure_calls(100, async |_| expect_responses(trial, request.clone(), 2).await).await
    })
}

fn widely_nested() -> Row {
    write("widely nested", async |trial| {
        let count = trial.scaled(6);
        let nested = |number: usize| {
            let indexes = number * 10..(number + 1) * 10;
            Request::RequestTxn(txn(indexes.map(|index| Request::RequestPut(WRITTEN.put(index)))))
        };
        let request = txn((0..count).map(nested));

        trial
            .measure_calls(30, async |_| expect_responses(trial, request.clone(), count).await)
            .await
    })
}

pub(super) async fn expect_keys(trial: &Trial, request: pb::RangeRequest, count: usize) -> Outcome {
    expect_count("keys", trial.call(method::RANGE, request).await?.kvs.len(), count)
}

/// A transaction whose comparison fails has no responses.
pub(super) async fn expect_responses(
    trial: &Trial,
    request: pb::TxnRequest,
    count: usize,
) -> Outcome {
    expect_count("responses", trial.call(method::TXN, request).await?.responses.len(), count)
}
