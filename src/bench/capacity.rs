//! The most Kubernetes nodes that three members serve with a low latency.

use std::path::Path;
use std::time::Duration;

use crate::error::BenchError;
use crate::local_cluster::LocalCluster;
use crate::options::{Options, WorkloadKind};
use crate::run::{block_on, run_workload};

const P99_MAX_US: f64 = 100_000.0;
/// The search multiplies this by `GROWTH` until the limit lies between two sizes, and bisects.
const FIRST_NODES: u64 = 4_000;
const GROWTH: u64 = 4;
/// With this many, the result is at most 16% too low.
const BISECTIONS: usize = 3;
/// Below this size a search ends, with 0 as its result.
const NODES_MIN: u64 = 50;

/// Each size runs on a new cluster, across the first compaction, which is after two intervals.
pub(crate) fn measure(
    binary: &Path,
    dir: &Path,
    base: &Options,
    compact_interval: Duration,
) -> Result<u64, BenchError> {
    search(|nodes| {
        let servers = LocalCluster::start(binary, dir, 3)?;
        let report = block_on(run_workload(&Options {
            kind: WorkloadKind::Nodes,
            endpoints: servers.endpoints(),
            pids: servers.pids(),
            nodes,
            compact_interval,
            warmup: compact_interval,
            duration: compact_interval * 3 / 2,
            ..base.clone()
        }))?;
        let p99 = report.latency.quantile_micros(0.99);
        eprintln!("  {nodes} Kubernetes nodes: p99 {p99:.0} us, errors {:?}", report.errors);
        Ok(p99 < P99_MAX_US && report.errors.is_empty() && report.unanswered == 0)
    })
}

fn search(mut try_size: impl FnMut(u64) -> Result<bool, BenchError>) -> Result<u64, BenchError> {
    // On a fast machine, the objects of a size can exceed the quota before its load begins.
    let mut is_served = |nodes| match try_size(nodes) {
        Err(BenchError::Call(failure)) if failure.is_quota_exceeded() => {
            eprintln!("  {nodes} Kubernetes nodes: {failure}");
            Ok(false)
        }
        result => result,
    };

    let mut served = 0;
    let mut failed = u64::MAX;
    let mut nodes = FIRST_NODES;
    while served == 0 || failed == u64::MAX {
        if is_served(nodes)? {
            served = nodes;
            nodes *= GROWTH;
        } else if nodes < NODES_MIN {
            return Ok(0);
        } else {
            failed = nodes;
            nodes /= GROWTH;
        }
    }

    for _ in 0..BISECTIONS {
        let middle = (served * failed).isqrt();
        if is_served(middle)? {
            served = middle;
        } else {
            failed = middle;
        }
    }
    Ok(served)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::CallFailure;

    #[test]
    fn search_ends_slightly_below_the_limit() {
        for limit in [0, 100, 3_999, 4_000, 57_000, 900_000] {
            let found = search(|nodes| Ok(nodes <= limit)).unwrap();
            assert!((limit * 83 / 100..=limit).contains(&found), "{found} of {limit}");
        }
    }

    #[test]
    fn only_an_exceeded_quota_lets_the_search_continue_after_an_error() {
        let search_with_error_above = |limit, message: &str| {
            let failure = CallFailure::new(message.to_owned());
            search(|nodes| if nodes <= limit { Ok(true) } else { Err(failure.clone().into()) })
        };

        let no_space = "ResourceExhausted: etcdserver: mvcc: database space exceeded";
        assert_eq!(search_with_error_above(256_000, no_space).unwrap(), 256_000);

        assert!(search_with_error_above(256_000, "Unavailable: etcdserver: no leader").is_err());
    }
}
