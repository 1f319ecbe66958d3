//! `large-store`: whether costs follow the work, or the size of the store.
//!
//! The large store has 8 GB in values of 2 to 20 kB, or ten million small keys. Most scenarios
//! compare it with one of a tenth of that size.

mod compaction_latency;
mod interruption;
mod lists;
mod maintenance;
mod replacement;
mod writes;

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use norn_client::{Client, method};
use norn_proto::etcdserverpb as pb;

use super::servers::{Servers, Target, status};
use super::traffic::block_on;
use super::{Cell, Result, Scenario, Verdict};
use crate::local_cluster::{Launch, PeerProxy};
use crate::process::{precise_cpu_sum, read_bytes};

const QUOTA_FLAG: &str = "--quota-backend-bytes=68719476736";
const CALL_TIMEOUT: Duration = Duration::from_secs(1_800);
const FILL_CONCURRENCY: usize = 8;
/// A prime that scatters consecutive writes over the keys.
const STRIDE: usize = 1_000_003;

pub(crate) fn scenarios() -> Vec<Scenario> {
    let groups = [
        replacement::scenarios(),
        interruption::scenarios(),
        maintenance::scenarios(),
        compaction_latency::scenarios(),
        lists::scenarios(),
        writes::scenarios(),
    ];

    groups.into_iter().flatten().collect()
}

/// The contents of a store.
#[derive(Clone, Copy)]
struct Dataset {
    keys: usize,
    has_large_values: bool,
}

impl Dataset {
    /// 8 GB, at a mean of 11 kB.
    const LARGE_VALUES: Dataset = Dataset { keys: 727_000, has_large_values: true };
    const SMALL_VALUES: Dataset = Dataset { keys: 10_000_000, has_large_values: false };

    fn scaled(self, target: &Target<'_>) -> Dataset {
        Dataset { keys: target.plan.scaled(self.keys), ..self }
    }

    fn tenth(self) -> Dataset {
        Dataset { keys: self.keys.div_ceil(10), ..self }
    }

    /// The put with this number. Any `keys` consecutive numbers write each key once.
    fn put(self, number: usize) -> pb::PutRequest {
        let value_bytes = if self.has_large_values { 2_000 + number * 7_919 % 18_000 } else { 100 };
        let key = key(number * STRIDE % self.keys).into();

        pb::PutRequest { key, value: vec![b'v'; value_bytes].into(), ..Default::default() }
    }

    /// Makes the puts with these numbers, in transactions.
    async fn write(self, client: &Client, numbers: Range<usize>) -> Result<()> {
        let batch_len = (if self.has_large_values { 32 } else { 128 }).min(self.keys);
        let end = numbers.end;
        let send = async |first: usize| {
            let operation = |number| pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(self.put(number))),
            };
            let success = (first..end.min(first + batch_len)).map(operation).collect();
            client.call(&method::TXN, &pb::TxnRequest { success, ..Default::default() }).await
        };

        let batches = stream::iter(numbers.step_by(batch_len)).map(send);
        Ok(batches.buffer_unordered(FILL_CONCURRENCY).try_for_each(async |_| Ok(())).await?)
    }

    /// Starts a cluster that holds this data. Its leader is the first member.
    fn start(self, target: &Target<'_>, members: usize, flags: &[String]) -> Result<Servers> {
        self.start_with_proxy(target, members, flags, None)
    }

    fn start_with_proxy(
        self,
        target: &Target<'_>,
        members: usize,
        flags: &[String],
        peer_proxy: Option<PeerProxy>,
    ) -> Result<Servers> {
        let flags = [&[QUOTA_FLAG.to_owned()], flags].concat();
        let mut servers =
            target.start(members, Launch { flags, peer_proxy, ..Launch::default() })?;

        block_on(async { self.write(&client(&servers)?, 0..self.keys).await })?;
        servers.wait_for_leader()?;
        Ok(servers)
    }
}

fn key(number: usize) -> String {
    format!("data/{number:08}")
}

/// A client of the first member.
fn client(servers: &Servers) -> Result<Client> {
    Ok(Client::new(servers.endpoints()[0].as_str())?.with_timeout(CALL_TIMEOUT))
}

async fn current_revision(servers: &Servers) -> Result<i64> {
    Ok(status(&servers.endpoints()[0]).await?.header.unwrap_or_default().revision)
}

/// Removes all history, and waits until that is done. Something must have been written since the
/// last compaction.
async fn compact(servers: &Servers) -> Result<()> {
    let request =
        pb::CompactionRequest { revision: current_revision(servers).await?, physical: true };

    client(servers)?.call(&method::COMPACT, &request).await?;
    Ok(())
}

/// The CPU time and the reads of a cluster's processes.
#[derive(Clone, Copy)]
struct Cost {
    cpu: Duration,
    read_bytes: u64,
}

impl Cost {
    fn since_start(servers: &Servers) -> Cost {
        let pids = servers.pids();
        let cpu = precise_cpu_sum(&pids).unwrap_or_default();

        Cost { cpu, read_bytes: pids.into_iter().filter_map(read_bytes).sum() }
    }

    fn of(servers: &Servers, work: impl Future<Output = Result<()>>) -> Result<Cost> {
        let before = Cost::since_start(servers);
        block_on(work)?;
        let after = Cost::since_start(servers);

        Ok(Cost {
            cpu: after.cpu.saturating_sub(before.cpu),
            read_bytes: after.read_bytes - before.read_bytes,
        })
    }

    /// Compares the cost on the large store with that on the small one.
    fn compared_with(self, small: Cost, factor_max: u32) -> Cell {
        let describe = |cost: Cost| {
            format!("{:.3} s and {} MB read", cost.cpu.as_secs_f64(), cost.read_bytes / 1_000_000)
        };
        let is_met = self.cpu < small.cpu * factor_max
            && self.read_bytes < small.read_bytes * u64::from(factor_max);

        let text = format!("{}; a tenth: {}", describe(self), describe(small));
        Cell::new(text, Verdict::Met(is_met))
            .with_time("CPU time", self.cpu)
            .with_time("CPU time with a tenth", small.cpu)
            .with_figure("reads", self.read_bytes as f64 / 1e6, "MB")
            .with_figure("reads with a tenth", small.read_bytes as f64 / 1e6, "MB")
    }
}

/// Visits the files below a directory. Those that disappear meanwhile are left out.
fn visit_files(dir: &Path, visit: &mut dyn FnMut(&Path, &std::fs::Metadata)) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => visit_files(&entry.path(), visit),
            Ok(metadata) => visit(&entry.path(), &metadata),
            Err(_) => {}
        }
    }
}
