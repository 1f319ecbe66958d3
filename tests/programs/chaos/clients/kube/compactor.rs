//! kube-apiserver's compactor: the apiserver that raises the shared counter compacts the revision
//! that was current one interval ago.

use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_tests::pb::compare::{CompareResult, TargetUnion};
use norn_tests::req::{compare, get, op_get, op_put, put, txn};

use crate::chaos::clients::{FailoverClient, LoadState};

const COMPACTION_INTERVAL: Duration = Duration::from_secs(20);
const KEY: &str = "compact_rev_key";

/// Runs the compactor. Returns the number of compactions.
pub(crate) async fn run(state: Arc<LoadState>) -> usize {
    let mut endpoint = FailoverClient::new(&state, 0);
    let mut version = 0;
    let mut revision = 0;
    let mut done = 0;
    let mut next = Instant::now() + COMPACTION_INTERVAL;
    loop {
        while Instant::now() < next {
            if state.is_stopped() {
                return done;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }

        let request = txn(
            vec![compare(KEY, CompareResult::Equal, TargetUnion::Version(version))],
            vec![op_put(put(KEY, &revision.to_string()))],
            vec![op_get(get(KEY))],
        );
        let Ok(response) = endpoint.client().txn(request).await else {
            endpoint.fail_over().await;
            // The counter may have changed. Read it and retry immediately, or else a fault every 20
            // seconds could hit every attempt.
            if let Ok(response) = endpoint.client().range(get(KEY)).await {
                version = response.kvs.first().map_or(0, |kv| kv.version);
            }
            continue;
        };

        next += COMPACTION_INTERVAL;
        version += 1;
        let now = response.header.map_or(0, |header| header.revision);
        if revision > 0
            && endpoint.client().compact_with(compaction_request(revision)).await.is_ok()
        {
            done += 1;
        }
        revision = now;
    }
}

fn compaction_request(revision: i64) -> norn_tests::pb::CompactionRequest {
    norn_tests::pb::CompactionRequest { revision, physical: false }
}
