//! norn-weight: memory for idle clients, and the effect of many leases on the latency of puts.
//!
//! ```text
//! norn-weight --server /path/to/nornd [--leases 1000000]
//! ```
//!
//! - 10,000 idle watchers on 1,000 streams use under 2 KB each;
//! - a watcher that stops reading while 200 MB of events are written uses bounded memory and does
//!   not delay other watchers;
//! - while many leases expire together, no put takes over 100 ms. A thousand leases are revoked per
//!   second, as in etcd, so a million take a quarter of an hour.

mod leases;
mod watchers;

use std::path::PathBuf;
use std::process::ExitCode;

use norn_tests::program::{self, Args};
use norn_tests::{Server, ServerSetup};

struct Options {
    server: PathBuf,
    leases: usize,
}

const USAGE: &str = "usage: norn-weight [--server PATH] [--leases N]";

fn main() -> ExitCode {
    let options = program::parse_options(USAGE, parse_options);
    let mut problems = Vec::new();
    program::runtime().block_on(async {
        problems.extend(watchers::measure_idle_watchers(&start(&options)).await);
        problems.extend(watchers::measure_stalled_watcher(&start(&options)).await);
        problems.extend(leases::mass_expiry(&start(&options), options.leases).await);
    });
    program::report_problems(&problems)
}

fn start(options: &Options) -> Server {
    Server::start_with(
        ServerSetup::with_binary(&options.server).flag("--quota-backend-bytes=8589934592"),
    )
}

fn parse_options(words: &mut Args) -> Result<Options, String> {
    Ok(Options { leases: words.number("--leases", 20_000)?, server: words.server()? })
}
