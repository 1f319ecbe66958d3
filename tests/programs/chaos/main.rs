//! norn-chaos: three real processes under load. They are killed, paused and wiped, and afterwards
//! every invariant is checked.
//!
//! ```text
//! norn-chaos --server /path/to/nornd --seconds 60 --seed 1 --clients 16 [--wipe]
//! norn-chaos --server /path/to/nornd --auto-wipes 200 --seed 1 --clients 4
//! norn-chaos --server /path/to/nornd --rounds 100 --seed 1 --clients 4
//! norn-chaos --server /path/to/nornd --etcd /path/to/etcd --seeds 1..101 --jobs 4
//! ```
//!
//! With `--auto-wipes`, members replace themselves and the cluster grows ([`auto`]). With
//! `--rounds`, the faults are damaged files instead ([`corruption`]). With `--etcd`, each seed
//! draws a schedule of faults and procedures, which runs on both servers ([`compare`]).
//!
//! Checks ([`check`]):
//! - every acknowledged write is in the history of every member, at its revision, with its value;
//! - a key's last value is the last acknowledged one, or a later one whose call got no response;
//! - the history has only values that were written, and each of them only once;
//! - a client never sees the revision go backwards, and reads its own writes;
//! - the members have the same hash at the same revision.
//!
//! The seed, which is printed, determines the faults ([`crashes`]), but not their interleaving with
//! the work of the processes.

mod auto;
mod check;
mod clients;
mod compare;
mod corruption;
mod crashes;
mod damage;
mod disk;
mod execute;
mod faults;
mod leases;
mod leftovers;
mod members;
mod overlap;
mod probe;
mod problem;
mod procedures;
mod proxy;
mod report;
mod run;
mod schedule;
mod stalls;
mod tool;
mod verdict;
mod watches;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use norn_tests::program::{self, CommandLine, UsageError};
use norn_tests::rng::Rng;
use norn_tests::{Cluster, ServerSetup};

enum Mode {
    Alone(Options),
    BesideEtcd(compare::Options),
}

struct Options {
    server: PathBuf,
    seconds: u64,
    /// Rounds of file corruption. 0: process faults for `seconds` instead.
    rounds: u64,
    /// Megabytes that are stored before the rounds.
    megabytes: u64,
    seed: u64,
    clients: usize,
    wipe: bool,
    /// Wipes of members with `--initial-cluster-state=auto`. 0: other faults instead.
    auto_wipes: usize,
    /// More flags for the servers.
    flags: Vec<String>,
}

const USAGE: &str = "usage: norn-chaos [--server PATH] [--seconds N [--wipe] | --auto-wipes N | --rounds N [--megabytes N]] [--seed S] [--clients N] [--flag --SERVER-FLAG=V]...
       norn-chaos [--server PATH] --etcd PATH [--seeds A..B] [--jobs N] [--upgrade-from PATH] [--verbose] [--flag --SERVER-FLAG=V]...";
const MEMBERS: usize = 3;

fn main() -> ExitCode {
    let options = match program::parse_options(USAGE, parse_options) {
        Mode::Alone(options) => options,
        Mode::BesideEtcd(options) => return compare::main(&options),
    };
    let length = match options.rounds {
        0 if options.auto_wipes > 0 => format!("{} wipes with auto", options.auto_wipes),
        0 => format!("{} s", options.seconds),
        rounds => format!("{rounds} rounds of corruption"),
    };
    println!(
        "norn-chaos: {} with seed {}, {length}, {} clients{}",
        options.server.display(),
        options.seed,
        options.clients,
        if options.wipe { ", wiping" } else { "" }
    );
    program::report_problems(&program::runtime().block_on(run(&options)))
}

async fn run(options: &Options) -> Vec<String> {
    let mut setup = ServerSetup::with_binary(&options.server);
    if options.rounds > 0 {
        setup.flags.extend(corruption::FLAGS.map(str::to_owned));
    }
    setup.flags.extend(options.flags.iter().cloned());
    let rng = Rng::new(options.seed);
    let (auto, mut cluster, urls) = if options.auto_wipes > 0 {
        let (faults, cluster, urls) = auto::AutoFaults::start(Rng::new(options.seed), setup);
        (Some(faults), cluster, urls)
    } else {
        let cluster = Cluster::start_with(MEMBERS, &setup);
        let urls = cluster.urls();
        (None, cluster, urls)
    };
    let (first, pause) = match options.rounds {
        0 => (1, Duration::ZERO),
        rounds => {
            (corruption::preload(&cluster, rounds, options.megabytes).await, corruption::PAUSE)
        }
    };
    let stop = Arc::new(AtomicBool::new(false));
    let clients: Vec<_> = (0..options.clients)
        .map(|n| tokio::spawn(clients::run(n, urls.clone(), pause, Arc::clone(&stop))))
        .collect();

    let start = Instant::now();
    let (summary, mut problems) = if let Some(mut faults) = auto {
        while faults.wipes() < options.auto_wipes {
            faults.inject_next(&mut cluster).await;
        }
        (faults.summary(), Vec::new())
    } else if options.rounds > 0 {
        let problem = corruption::run(&mut cluster, rng, options.rounds).await.err();
        (format!("{} rounds", options.rounds), problem.into_iter().collect::<Vec<_>>())
    } else {
        let mut faults = crashes::FaultInjector::new(rng, options.wipe);
        while start.elapsed() < Duration::from_secs(options.seconds) {
            faults.inject_next(&mut cluster).await;
        }
        (faults.summary(), Vec::new())
    };
    let took = start.elapsed();
    stop.store(true, Ordering::Relaxed);
    let mut logs = Vec::new();
    for client in clients {
        logs.push(client.await.expect("a client does not panic"));
    }

    // A member that finds damage may exit with a fatal error, which the rounds have already
    // checked.
    let is_judged = |line: &String| options.rounds > 0 && line.contains("\"level\":\"fatal\"");
    problems.extend(cluster.problems().into_iter().filter(|line| !is_judged(line)));
    let mut found = check::HistorySummary::default();
    if problems.is_empty() {
        (found, problems) = check::check(&cluster, &logs, first).await;
    }
    let count = |f: fn(&clients::ClientLog) -> usize| logs.iter().map(f).sum::<usize>();
    let acknowledged = count(|l| l.acknowledged());
    if !problems.is_empty() {
        for server in &cluster.servers {
            let file = format!("norn-chaos-{}-{}.log", options.seed, server.setup.name);
            let path = std::env::temp_dir().join(file);
            server.save_log(&path);
            println!("the log of {} is {}", server.setup.name, path.display());
        }
    }
    println!(
        "norn-chaos: seed {}: {} acknowledged ({}/s), {} without response, {} reads, {}, {} revisions, hash {:08x}, {} problems",
        options.seed,
        acknowledged,
        acknowledged as u64 * 1000 / took.as_millis().max(1) as u64,
        count(|l| l.unknown()),
        count(|l| l.reads),
        summary,
        found.revisions,
        found.hash,
        problems.len()
    );
    problems
}

fn parse_options(args: &mut CommandLine) -> Result<Mode, UsageError> {
    let flags = args.values("--flag")?;
    if let Some(etcd) = args.value("--etcd")? {
        return compare::Options::parse(args, etcd, flags).map(Mode::BesideEtcd);
    }
    Ok(Mode::Alone(Options {
        flags,
        seconds: args.number("--seconds", 30)?,
        rounds: args.number("--rounds", 0)?,
        megabytes: args.number("--megabytes", 0)?,
        seed: args.number("--seed", 1)?,
        clients: args.number("--clients", 16)?,
        auto_wipes: args.number("--auto-wipes", 0)?,
        wipe: args.flag("--wipe"),
        server: program::server(args)?,
    }))
}
