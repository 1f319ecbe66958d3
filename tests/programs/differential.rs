//! norn-check diff: sends the same operations to a real etcd and to nornd, and compares every
//! response field by field.
//!
//! ```text
//! norn-check diff --etcd /path/to/etcd --norn /path/to/nornd --seeds 1..20 --ops 300 --jobs 4
//! ```
//!
//! With `--all`, a run continues after a difference as long as both servers have the same keys, and
//! nothing is shrunk.
//!
//! With `--proxy`, the operations go through each server's `grpc-proxy`, with authentication
//! ([`proxied`]).
//!
//! Each seed yields a list of operations ([`ops`]) that runs on two fresh servers ([`pair`]). The
//! first difference ends the run: the list is truncated after it and shrunk ([`shrink`]), and the
//! remainder is printed. With etcd on both sides there must be no difference.

mod members;
mod normal;
mod ops;
mod pair;
mod proxied;
mod proxied_ops;
mod shrink;
mod watches;

use std::fmt::Write;
use std::process::ExitCode;

use norn_tests::diff::{self, Counts, Servers};
use norn_tests::program;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    servers: Servers,
    #[arg(long, default_value = "1..11", value_parser = program::parse_range::<u64>)]
    seeds: std::ops::Range<u64>,
    #[arg(long, default_value_t = 300)]
    ops: usize,
    #[arg(long = "shrink", default_value_t = 150)]
    shrink_runs: usize,
    /// Continues after a difference, and shrinks nothing
    #[arg(long)]
    all: bool,
    /// Sends the operations through each server's grpc-proxy
    #[arg(long)]
    proxy: bool,
    /// Number of seeds that run in parallel. Most of the time, they wait
    #[arg(long, default_value_t = 1)]
    jobs: usize,
}

impl Options {
    /// Runs the operations on new servers. With `all`, it tries to continue after a difference.
    async fn compare(&self, list: &[ops::Op], all: bool) -> Vec<pair::Difference> {
        if self.proxy {
            proxied::run(&self.servers.etcd, &self.servers.norn, list, all).await
        } else {
            pair::run(&self.servers.etcd, &self.servers.norn, list, all).await
        }
    }
}

pub(crate) fn main(options: &Options) -> ExitCode {
    let runtime = program::runtime();

    let Counts { compared, differing } =
        diff::compare_all(options.seeds.clone(), options.jobs, |seed| {
            let (report, differs) = runtime.block_on(run_seed(options, seed));
            print!("{report}");
            Counts { compared: 1, differing: differs.into() }
        });

    let ops = options.ops;
    println!(
        "norn-check diff: {compared} seeds of {ops} operations, {differing} with a difference"
    );
    program::exit_code(differing == 0)
}

/// Runs a seed. Returns a report, and whether the servers differ.
async fn run_seed(options: &Options, seed: u64) -> (String, bool) {
    let generate = if options.proxy { proxied_ops::generate } else { ops::generate };
    let list = generate(seed, options.ops);
    let found = options.compare(&list, options.all).await;

    let mut report = String::new();
    for difference in &found {
        let _ = writeln!(report, "seed {seed}: operation {}: {}", difference.at, difference.text);
    }

    let Some(first) = found.into_iter().next() else {
        return (format!("seed {seed}: no difference\n"), false);
    };
    if options.all {
        return (report, true);
    }

    let mut prefix = list;
    prefix.truncate(first.at + 1);
    let (shrunk, last) = shrink::shrink(options, prefix, first).await;

    let _ = writeln!(report, "seed {seed}: shrunk to {} operations:", shrunk.len());
    for (position, op) in shrunk.iter().enumerate() {
        let _ = writeln!(report, "  {position}: {op:?}");
    }
    let _ = writeln!(report, "  at {}: {}\n", last.at, last.text);
    (report, true)
}
