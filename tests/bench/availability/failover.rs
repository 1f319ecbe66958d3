//! Scenarios in which the leader dies or degrades. The client is connected to a healthy follower.

use std::time::{Duration, Instant};

use norn_client::Client;
use norn_faults::disk::{DiskFault, SYNCS};
use norn_load::requests::{KEEP_ALIVE, PUT};
use norn_load::wire::GrpcConnection;
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::lossy_link::LossyLinks;
use super::servers::{Target, status};
use super::traffic::{block_on, poll, put_request};
use super::{Cell, Result, Scenario, ScenarioError, Verdict, milliseconds};
use crate::local_cluster::Launch;

/// The default of both servers.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest wait for a successful write when the fault is not, or no longer, in the way.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
const LEASES: usize = 20;
const LEASE_TTL: Duration = Duration::from_secs(5);
const DEGRADED_GOAL: &str = "writes resume within 3 s; no renewed lease expires";

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::with_one_row(
            "leader killed: median time without writes",
            "a tenth of etcd's",
            kill_leader,
        ),
        Scenario::with_one_row("leader's disk hung", DEGRADED_GOAL, hang_disk),
        Scenario::with_one_row("leader's large packets lost", DEGRADED_GOAL, lose_large_packets),
    ]
}

/// Starts puts at fixed intervals without waiting for earlier ones, so that no timeout of its own
/// is part of a result. It also renews leases.
struct Writer {
    connection: GrpcConnection,
    request: Vec<u8>,
    interval: Duration,
    next_put: Instant,
    /// The streams of the puts that count and have not ended.
    puts: Vec<u32>,
    leases: Vec<i64>,
    next_renewal: Instant,
}

impl Writer {
    async fn connect(endpoint: &str, value_bytes: usize, interval: Duration) -> Result<Writer> {
        Ok(Writer {
            connection: GrpcConnection::connect(endpoint, None).await?,
            request: put_request("probe", value_bytes),
            interval,
            next_put: Instant::now(),
            puts: Vec::new(),
            leases: Vec::new(),
            next_renewal: Instant::now(),
        })
    }

    /// Waits until a put succeeds. Returns false at the deadline.
    async fn next_success(&mut self, deadline: Instant) -> Result<bool> {
        while Instant::now() < deadline {
            let now = Instant::now();
            if now >= self.next_put && self.connection.has_window(2 * self.request.len()) {
                self.next_put = now + self.interval;
                self.puts.push(self.connection.open_stream(PUT, &self.request, true));
            }
            if now >= self.next_renewal {
                self.next_renewal = now + LEASE_TTL / 3;
                for id in self.leases.iter().copied() {
                    let request = pb::LeaseKeepAliveRequest { id }.encode_to_vec();
                    self.connection.open_stream(KEEP_ALIVE, &request, true);
                }
            }

            let ended = poll(&mut self.connection, Duration::from_millis(1)).await?;
            let has_succeeded = ended.iter().any(|(id, is_ok)| *is_ok && self.puts.contains(id));
            self.puts.retain(|put| ended.iter().all(|(id, _)| id != put));
            if has_succeeded {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Waits until a put that starts from now on succeeds.
    async fn wait_for_new_write(&mut self) -> Result<()> {
        self.puts.clear();
        self.next_put = Instant::now();
        match self.next_success(Instant::now() + RECOVERY_TIMEOUT).await? {
            true => Ok(()),
            false => Err(format!("no write succeeded for {RECOVERY_TIMEOUT:?}").into()),
        }
    }
}

fn kill_leader(target: &Target<'_>) -> Result<Cell> {
    let mut servers = target.start(3, Launch::default())?;
    let mut gaps = Vec::new();
    for round in 0..target.plan.rounds {
        if round > 0 {
            servers.start_members()?;
            servers.wait_for_leader()?;
        }
        gaps.push(block_on(async {
            let follower = &servers.endpoints()[1 + round % 2];
            let mut writer = Writer::connect(follower, 100, Duration::from_millis(5)).await?;
            writer.wait_for_new_write().await?;

            // The members need a moment to open all their streams to one that has just started.
            let settled = Instant::now() + target.plan.duration / 5;
            while writer.next_success(settled).await? {}

            let killed = Instant::now();
            servers.kill(0);
            writer.wait_for_new_write().await?;
            Ok(killed.elapsed())
        })?);
    }

    gaps.sort();
    let median = gaps[gaps.len() / 2];
    let least = milliseconds(gaps[0]);
    let most = milliseconds(gaps[gaps.len() - 1]);
    let text = format!("{} ({least} to {most})", milliseconds(median));

    let mut cell = Cell::new(text, Verdict::TenthOfEtcd(median));
    for gap in gaps {
        cell = cell.with_value(gap.as_secs_f64() * 1e3, "ms");
    }
    Ok(cell)
}

fn hang_disk(target: &Target<'_>) -> Result<Cell> {
    DiskFault::check_possible()
        .map_err(|error| ScenarioError::Unavailable(format!("not run: strace: {error}")))?;
    let servers = target.start(3, Launch::default())?;
    let inject = || Ok(DiskFault::inject(servers.pids()[0], SYNCS, "delay_enter=3600s")?);
    block_on(observe_degraded(target, &servers.endpoints()[1], inject, drop))
}

fn lose_large_packets(target: &Target<'_>) -> Result<Cell> {
    let links = LossyLinks::default();
    let launch = Launch { peer_proxy: Some(Box::new(links.proxy_starter())), ..Launch::default() };
    let servers = target.start(3, launch)?;
    block_on(async {
        let endpoints = servers.endpoints();
        let leader = status(&endpoints[0]).await?.header.unwrap_or_default().member_id;
        let inject = || {
            links.lose_large_packets(servers.peer_url(0), leader);
            Ok(())
        };
        observe_degraded(target, &endpoints[1], inject, |()| links.heal()).await
    })
}

/// Measures the longest time without a successful write during a fault, and counts the leases that
/// expire although they are renewed.
async fn observe_degraded<F>(
    target: &Target<'_>,
    follower: &str,
    inject: impl FnOnce() -> Result<F>,
    heal: impl FnOnce(F),
) -> Result<Cell> {
    let client = Client::new(follower)?.with_timeout(RECOVERY_TIMEOUT);
    let mut writer = Writer::connect(follower, 4_000, Duration::from_millis(50)).await?;
    for _ in 0..LEASES {
        writer.leases.push(client.grant(LEASE_TTL).await?);
    }
    writer.wait_for_new_write().await?;

    let fault = inject()?;
    let mut last_success = Instant::now();
    let mut longest = Duration::ZERO;
    let end = last_success + target.plan.duration * 2;
    while writer.next_success(end).await? {
        let now = Instant::now();
        longest = longest.max(now - last_success);
        last_success = now;
    }
    let at_end = last_success.elapsed();
    let is_stopped = last_success.elapsed() > ELECTION_TIMEOUT;

    // A leader that cannot commit cannot revoke either, so expiry only shows after the fault.
    heal(fault);
    writer.wait_for_new_write().await?;
    let alive = client.leases().await?;
    let expired = writer.leases.iter().filter(|lease| !alive.contains(lease)).count();

    let writes = match is_stopped {
        true => format!("no writes in the last {:.0} s of the fault", at_end.as_secs_f64()),
        false => format!("{} without writes", milliseconds(longest.max(at_end))),
    };
    let text = format!("{writes}; {expired} of {LEASES} leases expired");
    let is_met = !is_stopped && longest <= 3 * ELECTION_TIMEOUT && expired == 0;

    let cell = Cell::new(text, Verdict::Met(is_met)).with_count("expired leases", expired);
    if is_stopped {
        Ok(cell.with_figure("outage until the end of the fault", at_end.as_secs_f64(), "s"))
    } else {
        Ok(cell.with_time("longest outage", longest.max(at_end)))
    }
}
