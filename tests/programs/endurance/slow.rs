//! The workload with short-lived auth tokens, a slow link and a stalled reader, directly or through
//! the gRPC proxy. Connections are reset regularly, so that streams resume with expired tokens.

use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use norn_client::{Client, Error, Options, Watch};
use norn_faults::relay::{Link, Relay};
use norn_tests::forwarder::Forwarder;
use norn_tests::{Cluster, ServerSetup, program};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::endurance::steady::Workload;

const TOKEN_TTL: &str = "3s";
const ROUND_TRIP: Duration = Duration::from_millis(200);
const WATCHES: usize = 200;
const WRITERS: usize = 100;
/// Time between two resets, during which the stalled reader reads nothing. It exceeds the TTL of
/// the workload's leases, so that they expire if the reader blocks their renewals.
const STALL: Duration = Duration::from_secs(15);
const STALLED_WATCHES: usize = 6;
/// The history that each stalled watch requests. It exceeds a stream's flow-control window.
const BULK_KEY: &str = "bulk";
const BULK_VALUES: i64 = 5;
const BULK_BYTES: usize = 1 << 20;
/// Time for each step of the stalled reader, and for the workload to start or to end.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn run(server: &Path, time: Duration, uses_proxy: bool) -> ExitCode {
    let dir = tempfile::tempdir().expect("a directory");
    let key = dir.path().join("jwt.key");
    std::fs::write(&key, "a secret for this test cluster only").expect("a writable directory");

    // A JWT expires even while it is in use, unlike a simple token.
    let tokens = format!("jwt,sign-method=HS256,priv-key={},ttl={TOKEN_TTL}", key.display());
    let setup = ServerSetup::with_binary(server).flag(format!("--auth-token={tokens}"));
    let mut cluster = Cluster::start_with(3, &setup.flag("--bcrypt-cost=4"));

    let runtime = program::runtime();
    runtime.block_on(prepare(&cluster)).expect("a healthy cluster");

    // With a proxy, each side of it has half of the latency.
    let delay = ROUND_TRIP / if uses_proxy { 4 } else { 2 };
    let link_to = |target: &str| {
        Relay::start(target, Link { delay, ..Default::default() }).expect("a free port")
    };

    let to_members: Vec<Relay> =
        cluster.servers.iter().map(|server| link_to(&server.client_address())).collect();
    let mut proxy = uses_proxy.then(|| start_proxy(server, &to_members, dir.path()));
    let mut hops = vec![to_members];
    if let Some(proxy) = &proxy {
        hops.insert(0, vec![link_to(&proxy.port.address())]);
    }

    let finished =
        runtime.block_on(async { timeout(time + 2 * TIMEOUT, endure(&hops, time)).await });

    let mut problems = finished.unwrap_or_else(|_| vec!["the workload is stuck".to_owned()]);
    problems.extend(cluster.problems());
    if let Some(status) = proxy.as_mut().and_then(Forwarder::exit_status) {
        problems.push(format!("the proxy has ended: {status}"));
    }
    program::report_problems(&problems)
}

/// Writes the stalled reader's history, and enables authentication.
async fn prepare(cluster: &Cluster) -> Result<(), Error> {
    let client = Client::new(cluster.urls())?;
    for _ in 0..BULK_VALUES {
        client.put(BULK_KEY, vec![7; BULK_BYTES]).await?;
    }

    client.add_user("root", "secret").await?;
    client.add_role("root").await?;
    client.grant_role("root", "root").await?;
    client.enable_auth().await
}

/// Runs the workload, and returns the problems. The client connects to the first of the `hops`.
async fn endure(hops: &[Vec<Relay>], time: Duration) -> Vec<String> {
    let client = Options::new(addresses(&hops[0]).as_str()).user("root", "secret").client();
    let client = client.expect("endpoints");

    let workload = Workload::start(&client, WATCHES, WRITERS).await;
    let (is_good, resets) = tokio::join!(workload.run(time), stall_and_reset(&client, hops, time));

    let mut problems = Vec::new();
    if !is_good {
        problems.push("a lock, watch or lease has failed".to_owned());
    }
    match resets {
        Ok(count) => println!("resets, each after a stall: {count}"),
        Err(problem) => problems.push(format!("the stalled reader: {problem}")),
    }
    problems
}

/// Repeatedly opens watches, leaves them unread, resets the connections of a hop, and checks that a
/// watch still delivers everything. Returns the number of resets.
async fn stall_and_reset(
    client: &Client,
    hops: &[Vec<Relay>],
    time: Duration,
) -> Result<usize, Box<dyn std::error::Error>> {
    let until = Instant::now() + time;
    let stall = STALL.min(time / 2);
    let mut resets = 0;

    while Instant::now() + stall < until {
        let open = |_| client.watch(BULK_KEY).start_revision(1).into_future();
        let opening: JoinSet<_> = (0..STALLED_WATCHES).map(open).collect();
        let mut watches = opening.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;

        sleep(stall).await;
        hops[resets % hops.len()].iter().for_each(Relay::close_connections);
        resets += 1;

        let versions = timeout(TIMEOUT, read_history(&mut watches[0])).await??;
        if !versions.iter().copied().eq(1..=BULK_VALUES) {
            return Err(format!("received the versions {versions:?}").into());
        }
    }
    Ok(resets)
}

async fn read_history(watch: &mut Watch) -> Result<Vec<i64>, Error> {
    let mut versions = Vec::new();
    while versions.last() != Some(&BULK_VALUES)
        && let Some(changes) = watch.next().await
    {
        versions.extend(changes?.events.iter().map(|event| event.kv.version));
    }
    Ok(versions)
}

fn addresses(links: &[Relay]) -> String {
    links.iter().map(Relay::address).collect::<Vec<_>>().join(",")
}

fn start_proxy(server: &Path, members: &[Relay], dir: &Path) -> Forwarder {
    Forwarder::start(
        Command::new(server)
            .args(["grpc-proxy", "start"])
            .arg(format!("--endpoints={}", addresses(members)))
            .arg(format!("--data-dir={}", dir.display())),
    )
}
