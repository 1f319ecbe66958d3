//! Operations on a whole store, such as reading all keys or taking a snapshot.

use std::time::{Duration, Instant};

use norn_load::histogram::Histogram;
use norn_load::options::Options;
use norn_load::process;
use norn_load::requests::{self, RANGE, SNAPSHOT};
use norn_load::shared::RunState;
use norn_load::unary::call;
use norn_load::wire::{GrpcConnection, StreamEvent};
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use crate::error::BenchError;

/// Number of keys per page, as in kube-apiserver's caches.
const PAGE: i64 = 10_000;
/// Timeout for the first read after a start.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(60);
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Waits until a linearizable read of one key succeeds.
pub(crate) async fn wait_for_first_read(options: &Options) -> Result<(), BenchError> {
    let start = Instant::now();
    let message = pb::RangeRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
    let endpoint = &options.endpoints[0];
    while start.elapsed() < FIRST_READ_TIMEOUT {
        if let Ok(mut wire) = GrpcConnection::connect(endpoint, options.tls.as_ref()).await {
            let response = call(&mut wire, RANGE, &message);
            let response = tokio::time::timeout(Duration::from_secs(1), response).await;
            if matches!(response, Ok(Ok(Ok(_)))) {
                return Ok(());
            }
        }
        tokio::time::sleep(READ_RETRY_INTERVAL).await;
    }
    Err(BenchError::NoFirstRead)
}

/// Reads all keys as kube-apiserver does at startup: in one stream, or in pages if the server lacks
/// `RangeStream`.
pub(crate) async fn read_as_apiserver(options: &Options) -> Result<(), BenchError> {
    let shared = RunState::new(options);
    let mut wire = shared.connect(0).await?;
    let range_end = bytes::Bytes::from_static(&[0]);
    let all = pb::RangeRequest { key: range_end.clone(), range_end, ..Default::default() };
    let streamed = call(&mut wire, requests::RANGE_STREAM, &all.encode_to_vec()).await;
    match streamed? {
        Ok(_) => return Ok(()),
        Err(failure) if failure.code == Some(norn_client::Code::Unimplemented) => {}
        Err(failure) => return Err(failure.into()),
    }

    wire.keeps_messages = true;
    let mut page = pb::RangeRequest { limit: PAGE, ..all };
    loop {
        let response = call(&mut wire, RANGE, &page.encode_to_vec()).await??;
        let response = pb::RangeResponse::decode(&*response)?;
        // All pages are read at the revision of the first one.
        page.revision = page.revision.max(response.header.map_or(0, |header| header.revision));
        match response.kvs.last() {
            Some(last) if response.more => page.key = [&last.key[..], &[0]].concat().into(),
            _ => return Ok(()),
        }
    }
}

/// Compacts all past revisions. This also succeeds if nothing was written since the last
/// compaction.
pub(crate) async fn compact(options: &Options) -> Result<(), BenchError> {
    let shared = RunState::new(options);
    let mut wire = shared.connect(0).await?;
    wire.keeps_messages = true;
    let probe = pb::RangeRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
    let response = call(&mut wire, RANGE, &probe).await??;
    let response = pb::RangeResponse::decode(&*response)?;
    let revision = response.header.map_or(0, |header| header.revision);
    let compact = pb::CompactionRequest { revision, physical: false }.encode_to_vec();

    match call(&mut wire, requests::COMPACT, &compact).await? {
        Ok(_) => Ok(()),
        Err(failure) if failure.is_compacted() => Ok(()),
        Err(failure) => Err(failure.into()),
    }
}

/// Adds a learner with the peer URL `peer`.
pub(crate) async fn add_learner(options: &Options, peer: &str) -> Result<(), BenchError> {
    let shared = RunState::new(options);
    let mut wire = shared.connect(0).await?;
    let add = pb::MemberAddRequest { peer_ur_ls: vec![peer.to_owned()], is_learner: true };
    call(&mut wire, requests::MEMBER_ADD, &add.encode_to_vec()).await??;
    Ok(())
}

pub(crate) struct SnapshotReport {
    pub bytes: u64,
    pub took: Duration,
    pub server_cpu: Duration,
}

/// Downloads a snapshot from the server and discards it.
pub(crate) async fn download_snapshot(options: &Options) -> Result<SnapshotReport, BenchError> {
    let shared = RunState::new(options);
    let mut wire = shared.connect(0).await?;
    let start = Instant::now();
    let cpu = process::cpu_sum(&options.pids);
    let before = wire.received_bytes();
    wire.open_stream(SNAPSHOT, &[], true);

    let mut events = Vec::new();
    loop {
        wire.exchange(&mut events).await?;
        for event in events.drain(..) {
            let StreamEvent::End { outcome, .. } = event else { continue };
            outcome?;
            let bytes = wire.received_bytes() - before;
            let server_cpu = process::cpu_sum(&options.pids) - cpu;
            return Ok(SnapshotReport { bytes, took: start.elapsed(), server_cpu });
        }
    }
}

/// Defragments while one client puts as fast as it can. Returns the latencies of the puts.
pub(crate) async fn defragment(options: &Options) -> Result<Histogram, BenchError> {
    let shared = RunState::new(options);
    let mut writer = shared.connect(0).await?;
    let mut other = shared.connect(0).await?;
    let mut puts = Histogram::default();
    let mut message = Vec::new();
    requests::encode_put(&mut message, b"written meanwhile", &shared.value);

    let defragment = call(&mut other, requests::DEFRAGMENT, &[]);
    let mut defragment = std::pin::pin!(defragment);
    loop {
        let start = Instant::now();
        let put = call(&mut writer, requests::PUT, &message);
        let mut put = std::pin::pin!(put);
        tokio::select! {
            biased;
            response = &mut put => response??,
            ended = &mut defragment => {
                ended??;
                put.await??;
                puts.record(start.elapsed());
                return Ok(puts);
            }
        };
        puts.record(start.elapsed());
    }
}

/// Returns how long the server takes to hash all keys.
pub(crate) async fn hash_keys(options: &Options) -> Result<Duration, BenchError> {
    let mut wire = RunState::new(options).connect(0).await?;
    let start = Instant::now();
    call(&mut wire, requests::HASH_KV, &[]).await??;
    Ok(start.elapsed())
}

/// Writes one key.
pub(crate) async fn put(options: &Options, key: &str) -> Result<(), BenchError> {
    let shared = RunState::new(options);
    let mut message = Vec::new();
    requests::encode_put(&mut message, key.as_bytes(), &shared.value);
    call(&mut shared.connect(0).await?, requests::PUT, &message).await??;
    Ok(())
}
