//! A page from the disk, and a whole list while keys are created.

use std::fs::File;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use norn_client::{Client, method};
use norn_proto::etcdserverpb as pb;

use super::{Cost, Dataset, client, current_revision, key, visit_files};
use crate::availability::servers::{Servers, Target};
use crate::availability::traffic::{block_on, data_range};
use crate::availability::{Cell, Result, Scenario, ScenarioError, Verdict, milliseconds};

const PAGE_KEYS: usize = 500;
const PARALLEL_GETS: usize = 16;
/// Keys that are created before the list begins. Norn tracks 32,768 creations.
const EARLY_CREATIONS: usize = 40_000;
const CREATIONS_PER_PAGE: usize = 10;

pub(super) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::with_one_row(
            "a cold page of 500",
            "no slower than as many keys by 16 parallel gets",
            measure_cold_page,
        ),
        Scenario::with_one_row(
            "a whole list in pages, while keys are created",
            "at ten times the size, under 12 times the CPU time",
            measure_whole_list,
        ),
    ]
}

fn measure_cold_page(target: &Target<'_>) -> Result<Cell> {
    if !target.is_norn {
        let why = "not applicable: the pages that it has mapped cannot be evicted";
        return Err(ScenarioError::Unavailable(why.to_owned()));
    }
    let dataset = Dataset::LARGE_VALUES.scaled(target).tenth();
    let servers = dataset.start(target, 1, &[])?;

    let page = time_cold(&servers, async |client| {
        let request = pb::RangeRequest { limit: PAGE_KEYS as i64, ..data_range() };
        Ok(client.call(&method::RANGE, &request).await.map(drop)?)
    })?;

    // These are other keys, because the server's own cache now has those of the page.
    let gets = time_cold(&servers, async |client| {
        let get = async |number: usize| {
            let request = pb::RangeRequest { key: key(number).into(), ..Default::default() };
            client.call(&method::RANGE, &request).await
        };
        let gets = stream::iter(2 * PAGE_KEYS..3 * PAGE_KEYS).map(get);
        Ok(gets.buffer_unordered(PARALLEL_GETS).try_for_each(async |_| Ok(())).await?)
    })?;

    let text = format!("{}; the gets: {}", milliseconds(page), milliseconds(gets));
    Ok(Cell::new(text, Verdict::Met(page <= gets)).with_time("page", page).with_time("gets", gets))
}

fn time_cold(servers: &Servers, read: impl AsyncFn(&Client) -> Result<()>) -> Result<Duration> {
    visit_files(&servers.data_dir(0), &mut |path, _| {
        // A file that was removed meanwhile needs no eviction.
        let _ = File::open(path).and_then(|file| evict(&file));
    });

    block_on(async {
        let client = client(servers)?;
        let began = Instant::now();
        read(&client).await?;
        Ok(began.elapsed())
    })
}

#[cfg(target_os = "linux")]
fn evict(file: &File) -> std::io::Result<()> {
    file.sync_data()?;

    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

/// Only Linux can drop one file from the page cache.
#[cfg(not(target_os = "linux"))]
fn evict(file: &File) -> std::io::Result<()> {
    file.sync_data()
}

fn measure_whole_list(target: &Target<'_>) -> Result<Cell> {
    if !target.is_norn {
        let why = "not run: it counts the rest of the range for each page, which takes hours";
        return Err(ScenarioError::Unavailable(why.to_owned()));
    }
    let dataset = Dataset::SMALL_VALUES.scaled(target);

    let small = list_cost(target, dataset.tenth())?;
    let large = list_cost(target, dataset)?;

    // Only the small store fits into the server's cache, so the reads are not comparable.
    let verdict = Verdict::Met(large.cpu < 12 * small.cpu);
    Ok(Cell { verdict, ..large.compared_with(small, 12) })
}

fn list_cost(target: &Target<'_>, dataset: Dataset) -> Result<Cost> {
    let servers = dataset.start(target, 1, &[])?;
    let revision = block_on(current_revision(&servers))?;
    block_on(async { create_keys(&client(&servers)?, "early", EARLY_CREATIONS).await })?;

    Cost::of(&servers, async {
        let client = client(&servers)?;
        let mut request = pb::RangeRequest { limit: PAGE_KEYS as i64, revision, ..data_range() };

        for page_number in 0.. {
            let page = client.call(&method::RANGE, &request).await?;
            let expected = dataset.keys - page_number * PAGE_KEYS;
            if page.count != expected as i64 {
                return Err(format!("a page counts {} keys of {expected}", page.count).into());
            }

            let Some(last) = page.kvs.last().filter(|_| page.more) else { break };
            request.key = Bytes::from([&last.key[..], b"\0"].concat());
            create_keys(&client, &page_number.to_string(), CREATIONS_PER_PAGE).await?;
        }
        Ok(())
    })
}

/// Creates keys in the range of the list, after those that it returns.
async fn create_keys(client: &Client, name: &str, count: usize) -> Result<()> {
    let operation = |number: &usize| {
        let key = format!("data/new/{name}/{number}").into();
        let put = pb::PutRequest { key, ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };

    let numbers: Vec<usize> = (0..count).collect();
    for batch in numbers.chunks(128) {
        let success = batch.iter().map(operation).collect();
        client.call(&method::TXN, &pb::TxnRequest { success, ..Default::default() }).await?;
    }
    Ok(())
}
