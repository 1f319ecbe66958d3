//! norn-check endurance: checks that clients keep their locks, watches and leases while members are
//! killed, and measures a client library's CPU cost.
//!
//! A client program holds 20 locks, 20 elections, 1,000 watches and 50 leases while the members are
//! killed and immediately restarted in turn. The program is either this one, using `norn-client`,
//! or `norn-etcd-client`, using the `etcd-client` crate.
//!
//! With `--slow`, no member is killed. Instead the client has short-lived auth tokens, a slow link
//! and a stalled reader.

pub(crate) mod cost;
mod slow;
pub(crate) mod steady;

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use norn_client::Client;
use norn_tests::program;
use norn_tests::{Cluster, ServerSetup};

/// Number of events that the watches of `--cost` get.
pub(crate) const EVENTS: usize = 5_000;
/// How long all members run before the next one is killed.
const KILL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// How long faults are injected
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Another program that takes `endure ENDPOINTS SECONDS` and `cost ENDPOINTS`
    #[arg(long)]
    client: Option<PathBuf>,
    /// Measures CPU time per put and per event instead
    #[arg(long = "cost")]
    is_cost: bool,
    /// 3 s tokens, 200 ms round trips, a stalled reader and resets instead of kills
    #[arg(long = "slow", conflicts_with_all = ["is_cost", "client"])]
    is_slow: bool,
    /// Connects through the server's grpc-proxy
    #[arg(long = "proxy", requires = "is_slow")]
    uses_proxy: bool,
    #[command(flatten)]
    server: program::ServerFlag,
}

pub(crate) fn main(options: &Options) -> ExitCode {
    if options.is_slow {
        let time = Duration::from_secs(options.seconds);
        return slow::run(&options.server.path(), time, options.uses_proxy);
    }
    run_driver(options)
}

fn run_driver(options: &Options) -> ExitCode {
    let this_program = std::env::current_exe().expect("this program");
    let client = options.client.as_ref().unwrap_or(&this_program);
    let mut cluster = Cluster::start_with(3, &ServerSetup::with_binary(options.server.path()));
    let endpoints = cluster.urls().join(",");

    let mut command = Command::new(client);
    if options.is_cost {
        command.args(["cost", &endpoints]);
    } else {
        command.args(["endure", &endpoints, &options.seconds.to_string()]);
    }
    let mut child = command.stdout(Stdio::piped()).spawn().expect("the client's program");
    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();

    let mut kills = 0;
    let began = Instant::now();
    // The program prints "ready" when it holds everything.
    while let Some(Ok(line)) = lines.next() {
        println!("{line}");
        if line == "ready" && options.is_cost {
            program::runtime().block_on(write_events(&endpoints));
        } else if line == "ready" {
            while began.elapsed() < Duration::from_secs(options.seconds) {
                cluster.servers[kills % 3].crash_and_restart();
                kills += 1;
                std::thread::sleep(KILL_INTERVAL);
            }
        }
    }

    let is_good = child.wait().expect("a child").success();
    println!("members killed: {kills}");
    let problems = cluster.problems();
    for problem in &problems {
        println!("PROBLEM: {problem}");
    }
    program::exit_code(is_good && problems.is_empty())
}

async fn write_events(endpoints: &str) {
    let client = Client::new(endpoints).expect("endpoints");
    for number in 0..EVENTS {
        client.put("cost/event", number.to_string()).await.expect("a response");
    }
}
