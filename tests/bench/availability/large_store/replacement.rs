//! The replacement of one of three members, under writes.

use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use norn_client::{Client, method};
use norn_load::process::rss;
use norn_proto::etcdserverpb as pb;
use tokio::time::{interval, sleep};

use super::{CALL_TIMEOUT, Dataset, client, visit_files};
use crate::availability::servers::{Servers, Target, status};
use crate::availability::traffic::block_on;
use crate::availability::{Cell, Result, Scenario, Verdict};

/// The writes during the replacement: 45 values of 11 kB every 100 ms are 5 MB/s.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const PUTS_PER_INTERVAL: usize = 45;
/// A cluster accepts a membership change only if its members have been connected for 5 s.
const CHANGE_ATTEMPTS: usize = 100;
const CHANGE_RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(super) const LEADER: usize = 0;
pub(super) const REPLACED: usize = 2;

pub(super) fn scenarios() -> Vec<Scenario> {
    let rows = vec![
        ("replace one of three members under 5 MB/s of writes".to_owned(), "twice as fast as etcd"),
        ("its transfers".to_owned(), "one"),
        ("the growth of the leader's memory".to_owned(), "under 256 MB"),
        ("the peak on the disks, without the WAL".to_owned(), "under 1.3 times the data"),
    ];

    vec![Scenario { rows, measure: Box::new(measure) }]
}

/// The highest values that were seen during a replacement.
#[derive(Default)]
struct Peaks {
    leader_memory: u64,
    leader_disk: u64,
    joiner_disk: u64,
}

fn measure(target: &Target<'_>) -> Result<Vec<Cell>> {
    let dataset = Dataset::LARGE_VALUES.scaled(target);
    let mut servers = dataset.start(target, 3, &snapshot_flags(dataset))?;
    replace_member(&mut servers)?;

    let endpoint = servers.endpoints().swap_remove(LEADER);
    let memory_before = rss(servers.pids()[LEADER]).unwrap_or(0);
    let is_done = AtomicBool::new(false);
    let began = Instant::now();
    let (peaks, elapsed) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| block_on(write_steadily(&endpoint, dataset, &is_done)));
        let peaks = start_and_watch(&mut servers);
        let elapsed = began.elapsed();

        is_done.store(true, Ordering::Relaxed);
        writer.join().expect("the writer does not panic")?;
        Result::Ok((peaks?, elapsed))
    })?;

    let transfers = servers.count_lines(LEADER, "sending database snapshot");
    let growth = peaks.leader_memory.saturating_sub(memory_before) / 1_000_000;
    let data_bytes = block_on(status(&endpoint))?.db_size_in_use as f64;
    let leader_share = peaks.leader_disk as f64 / data_bytes;
    let joiner_share = peaks.joiner_disk as f64 / data_bytes;

    let seconds = elapsed.as_secs_f64();
    let time = Verdict::PercentOfEtcd { figure: seconds, percent: 50.0 };
    let gigabytes = data_bytes / 1e9;
    let shares = format!("leader {leader_share:.2}, new member {joiner_share:.2}");
    Ok(vec![
        Cell::new(format!("{seconds:.1} s for {gigabytes:.1} GB"), time)
            .with_value(seconds, "s")
            .with_figure("data", gigabytes, "GB"),
        Cell::new(transfers.to_string(), Verdict::Met(transfers == 1))
            .with_value(transfers as f64, ""),
        Cell::new(format!("+{growth} MB"), Verdict::Met(growth < 256))
            .with_value(growth as f64, "MB"),
        Cell::new(shares, Verdict::Met(leader_share.max(joiner_share) < 1.3))
            .with_figure("leader", leader_share, "")
            .with_figure("new member", joiner_share, ""),
    ])
}

/// The flags without which etcd would send the log of a store that is scaled down.
pub(super) fn snapshot_flags(dataset: Dataset) -> Vec<String> {
    if dataset.keys >= Dataset::LARGE_VALUES.keys / 4 {
        return Vec::new();
    }

    vec!["--snapshot-count=5".to_owned(), "--snapshot-catchup-entries=5".to_owned()]
}

/// Removes a follower with its data, and adds a member that is not started yet.
pub(super) fn replace_member(servers: &mut Servers) -> Result<()> {
    let header = block_on(status(&servers.endpoints()[REPLACED]))?.header.unwrap_or_default();
    let removal = pb::MemberRemoveRequest { id: header.member_id };
    block_on(async { change_members(&client(servers)?, &method::MEMBER_REMOVE, &removal).await })?;
    servers.destroy(REPLACED)?;

    let endpoint = servers.endpoints().swap_remove(LEADER);
    servers.add_member("new", |url| {
        let addition = pb::MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner: false };
        block_on(async {
            change_members(&Client::new(endpoint.as_str())?, &method::MEMBER_ADD, &addition).await
        })
    })
}

async fn change_members<Q: prost::Message, R: prost::Message + Default>(
    client: &Client,
    method: &method::Method<Q, R>,
    request: &Q,
) -> Result<()> {
    for _ in 1..CHANGE_ATTEMPTS {
        if client.call(method, request).await.is_ok() {
            return Ok(());
        }
        sleep(CHANGE_RETRY_PAUSE).await;
    }

    Ok(client.call(method, request).await.map(drop)?)
}

/// Starts the new member, and samples the cluster until it serves.
fn start_and_watch(servers: &mut Servers) -> Result<Peaks> {
    let began = Instant::now();
    let mut peaks = Peaks::default();
    servers.spawn_members()?;

    loop {
        let is_ready = servers.are_ready()?;
        peaks.leader_memory = rss(servers.pids()[LEADER]).unwrap_or(0).max(peaks.leader_memory);
        peaks.leader_disk = disk_bytes(servers, LEADER).max(peaks.leader_disk);
        peaks.joiner_disk = disk_bytes(servers, REPLACED).max(peaks.joiner_disk);

        if is_ready {
            return Ok(peaks);
        }
        if began.elapsed() > CALL_TIMEOUT {
            return Err("the new member does not catch up".to_owned().into());
        }
    }
}

fn disk_bytes(servers: &Servers, member: usize) -> u64 {
    let dir = servers.data_dir(member);
    let mut bytes = 0;

    visit_files(&dir, &mut |path, metadata| {
        if !path.starts_with(dir.join("member/wal")) {
            bytes += metadata.blocks() * 512;
        }
    });
    bytes
}

pub(super) async fn write_steadily(
    endpoint: &str,
    dataset: Dataset,
    is_done: &AtomicBool,
) -> Result<()> {
    let client = Client::new(endpoint)?.with_timeout(CALL_TIMEOUT);
    let mut ticks = interval(WRITE_INTERVAL);
    let mut next = 0;

    while !is_done.load(Ordering::Relaxed) {
        ticks.tick().await;
        dataset.write(&client, next..next + PUTS_PER_INTERVAL).await?;
        next += PUTS_PER_INTERVAL;
    }
    Ok(())
}
