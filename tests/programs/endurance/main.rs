//! norn-endurance: checks that clients keep their locks, watches and leases while members are
//! killed, and measures a client library's CPU cost.
//!
//! A client program holds 20 locks, 20 elections, 1,000 watches and 50 leases while the members are
//! killed and immediately restarted in turn. The program is either this one, using `norn-client`,
//! or `norn-etcd-client`, using the `etcd-client` crate.
//!
//! With `--slow`, no member is killed. Instead the client has short-lived auth tokens, a slow link
//! and a stalled reader.

mod cost;
mod slow;
mod steady;

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use norn_client::Client;
use norn_tests::program::{self, CommandLine, UsageError};
use norn_tests::{Cluster, ServerSetup};

const USAGE: &str =
    "usage: norn-endurance [--seconds N] [--client PROGRAM] [--cost | --slow [--proxy]] [--server PROGRAM]
  --seconds N       how long faults are injected (default 60)
  --client PROGRAM  another program that takes `endure ENDPOINTS SECONDS` and `cost ENDPOINTS`
  --cost            measures CPU time per put and per event instead
  --slow            3 s tokens, 200 ms round trips, a stalled reader and resets instead of kills
  --proxy           with --slow: connects through the server's grpc-proxy
  --server PROGRAM  the server, if not the one of the tests";

/// Number of events that the watches of `--cost` get.
pub const EVENTS: usize = 5_000;
/// How long all members run before the next one is killed.
const KILL_INTERVAL: Duration = Duration::from_secs(2);

struct Options {
    seconds: u64,
    client: Option<PathBuf>,
    is_cost: bool,
    is_slow: bool,
    uses_proxy: bool,
    server: PathBuf,
}

fn parse_options(args: &mut CommandLine) -> Result<Options, UsageError> {
    let options = Options {
        seconds: args.number("--seconds", 60)?,
        client: args.value("--client")?,
        is_cost: args.flag("--cost"),
        is_slow: args.flag("--slow"),
        uses_proxy: args.flag("--proxy"),
        server: program::server(args)?,
    };
    if options.uses_proxy && !options.is_slow {
        return Err(UsageError::Rejected("--proxy needs --slow".to_owned()));
    }
    if options.is_slow && (options.is_cost || options.client.is_some()) {
        return Err(UsageError::Rejected("--slow excludes --cost and --client".to_owned()));
    }
    Ok(options)
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match &args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["endure", endpoints, seconds] => {
            let time = Duration::from_secs(seconds.parse().expect("a number of seconds"));
            program::runtime().block_on(steady::run(endpoints, time))
        }
        ["cost", endpoints] => program::runtime().block_on(cost::run(endpoints)),
        _ => match program::parse_options(USAGE, parse_options) {
            Options { is_slow: true, server, seconds, uses_proxy, .. } => {
                slow::run(&server, Duration::from_secs(seconds), uses_proxy)
            }
            options => run_driver(&options),
        },
    }
}

fn run_driver(options: &Options) -> ExitCode {
    let this_program = std::env::current_exe().expect("this program");
    let client = options.client.as_ref().unwrap_or(&this_program);
    let mut cluster = Cluster::start_with(3, &ServerSetup::with_binary(&options.server));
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
