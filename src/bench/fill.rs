//! Fills a store with the keys that the workloads read.

use std::time::{Duration, Instant};

use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use crate::error::LoadError;
use crate::options::Options;
use crate::requests::{self, TXN};
use crate::shared::RunState;
use crate::unary::pipeline;

/// Size of a transaction. It fits in a server's initial 64 KiB window.
const TXN_BYTES: usize = 48_000;
const TXN_PUTS_MAX: u64 = 100;

/// Writes keys `0..keys`, in large transactions.
pub async fn fill(options: &Options) -> Result<Duration, LoadError> {
    let puts = (TXN_BYTES / (options.key_bytes + options.value_bytes + 32)) as u64;
    let puts = puts.clamp(1, TXN_PUTS_MAX);

    let shared = RunState::new(options);
    let begin = Instant::now();
    let mut wire = shared.connect(0).await?;
    let txns = (0..options.keys).step_by(puts as usize).map(|first| {
        let keys = first..(first + puts).min(options.keys);
        let success = keys.map(|i| requests::op_put(&shared.key(i), &shared.value)).collect();
        (TXN, pb::TxnRequest { success, ..Default::default() }.encode_to_vec())
    });
    pipeline(&mut wire, txns).await?;
    Ok(begin.elapsed())
}
