//! Measures a group of three processes: `measure writes`, or `measure catch-up MEGABYTES`.
//! docs/reference/benchmarks.md explains both.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use norn_service::{Client, Config, Server, Service};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const CLIENTS: u64 = 100;
const CONNECTIONS: usize = 10;
const KEYS_PER_CLIENT: u64 = 1_000;
const VALUE_BYTES: usize = 256;
const DURATION: Duration = Duration::from_secs(10);
/// The size of the values that fill a large state.
const LARGE_VALUE_BYTES: usize = 10_000;

#[derive(Default, Serialize, Deserialize)]
struct Map(BTreeMap<u64, String>);

impl Service for Map {
    type Command = (u64, String);
    type Output = ();
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, (key, value): (u64, String), _now: Duration) {
        self.0.insert(key, value);
    }

    fn query(&self, (): ()) -> usize {
        self.0.len()
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();

    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["member", dir, peer] => serve(dir, peer).await,
        ["writes"] => measure_writes().await,
        ["catch-up", megabytes] => measure_catch_up(megabytes.parse()?).await,
        _ => Err("usage: measure writes | catch-up MEGABYTES".into()),
    }
}

/// An empty `peer` creates the group.
async fn serve(dir: &str, peer: &str) -> Result<()> {
    let config = Config::new(dir, "127.0.0.1:0").peers([peer]);
    let server: Server<Map> =
        if peer.is_empty() { Server::create(config).await? } else { Server::join(config).await? };

    println!("{}", server.address());
    Ok(server.run_until(std::future::pending::<()>()).await?)
}

/// The members' processes, which are killed when this is dropped.
#[derive(Default)]
struct Group {
    processes: Vec<Child>,
    addresses: Vec<String>,
}

impl Group {
    /// Returns once the new member votes.
    async fn add_member(&mut self, root: &Path) -> Result<()> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("member").arg(root.join(self.addresses.len().to_string()));
        command.arg(self.addresses.first().map_or("", String::as_str));

        let mut process = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let stdout = process.stdout.take().expect("it is piped");
        let address = BufReader::new(stdout).lines().next_line().await?;

        self.addresses.push(address.ok_or("a member has not started")?);
        self.processes.push(process);
        Ok(())
    }
}

/// Runs the clients until `work` is done. Returns the latencies of their writes, in order.
async fn write_during(
    addresses: &[String],
    work: impl Future<Output = Result<()>>,
) -> Result<Vec<Duration>> {
    let connect = |number| Client::<Map>::new([&addresses[number % addresses.len()]]);
    let connections: Vec<Client<Map>> = (0..CONNECTIONS).map(connect).collect();

    let (stop, stopped) = watch::channel(false);
    let mut clients = JoinSet::new();
    for (number, client) in (0..CLIENTS).zip(connections.iter().cycle()) {
        clients.spawn(write_until(client.clone(), number, stopped.clone()));
    }

    work.await?;
    stop.send_replace(true);

    let latencies = clients.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
    let mut latencies = latencies.concat();
    latencies.sort_unstable();
    Ok(latencies)
}

async fn write_until(
    client: Client<Map>,
    number: u64,
    stopped: watch::Receiver<bool>,
) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();

    while !*stopped.borrow() {
        let key = number * KEYS_PER_CLIENT + latencies.len() as u64 % KEYS_PER_CLIENT;
        let began_at = Instant::now();

        client.write((key, "x".repeat(VALUE_BYTES))).await?;
        latencies.push(began_at.elapsed());
    }
    Ok(latencies)
}

fn print_rate(latencies: &[Duration], elapsed: Duration) {
    let rate = latencies.len() as f64 / elapsed.as_secs_f64();
    let [median, p99, longest] =
        [50, 99, 100].map(|at| latencies[(latencies.len() - 1) * at / 100]);

    println!(
        "{rate:.0} writes a second; median {median:.1?}, p99 {p99:.1?}, longest {longest:.1?}"
    );
}

async fn measure_writes() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut group = Group::default();
    for _ in 0..3 {
        group.add_member(root.path()).await?;
    }

    let wait = async {
        tokio::time::sleep(DURATION).await;
        Ok(())
    };
    print_rate(&write_during(&group.addresses, wait).await?, DURATION);
    Ok(())
}

async fn measure_catch_up(megabytes: u64) -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut group = Group::default();
    for _ in 0..2 {
        group.add_member(root.path()).await?;
    }

    let client = Client::<Map>::new(&group.addresses);
    let keys = megabytes * 1_000_000 / LARGE_VALUE_BYTES as u64;
    let writes = (0..keys).map(|key| client.write((u64::MAX - key, "x".repeat(LARGE_VALUE_BYTES))));

    let mut results = futures_util::stream::iter(writes).buffered(CLIENTS as usize);
    while let Some(result) = results.next().await {
        result?;
    }

    let addresses = group.addresses.clone();
    let began_at = Instant::now();
    let latencies = write_during(&addresses, group.add_member(root.path())).await?;

    println!("a new member has caught up with {megabytes} MB in {:.1?}", began_at.elapsed());
    print_rate(&latencies, began_at.elapsed());
    Ok(())
}
