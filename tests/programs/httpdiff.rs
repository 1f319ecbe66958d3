//! norn-check httpdiff: sends the same HTTP requests to a real etcd and to nornd, and compares
//! status, headers and bodies. At the end, it compares their metric names.
//!
//! ```text
//! norn-check httpdiff --etcd /path/to/etcd --norn /path/to/nornd --seeds 1..5 --requests 400
//! ```
//!
//! Each seed yields a list of requests ([`requests`]), fixed ones and then generated ones, which
//! are sent in order to two fresh servers. Fields that necessarily differ are normalized
//! ([`normal`]). With etcd on both sides there must be no difference. Metrics that Norn lacks
//! ([`metrics`]) are printed, and with `--metrics` they count as differences too.

mod metrics;
mod normal;
mod pieces;
mod requests;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Duration;

use norn_tests::diff::{self, Counts, Servers};
use norn_tests::http::{HttpResponse, exchange_with, get};
use norn_tests::poll::until;
use norn_tests::program;
use norn_tests::rng::Rng;
use norn_tests::{Server, ServerSetup};

use crate::httpdiff::requests::TestRequest;

#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    servers: Servers,
    #[arg(long, default_value = "1..4", value_parser = program::parse_range::<u64>)]
    seeds: std::ops::Range<u64>,
    #[arg(long, default_value_t = 300)]
    requests: usize,
    /// Counts the metrics that Norn lacks as differences
    #[arg(long)]
    metrics: bool,
}

const VERSIONS_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of differences that are printed per seed. Others are only counted.
const PRINTED_MAX: usize = 40;

pub(crate) fn main(options: &Options) -> ExitCode {
    let missing = Mutex::new(Vec::new());

    let Counts { compared, differing } = diff::compare_all(options.seeds.clone(), 1, |seed| {
        let etcd = start(&options.servers.etcd);
        let norn = start(&options.servers.norn);
        let counts = compare(seed, options.requests, [&etcd, &norn]);

        *missing.lock().expect("no panic") =
            metrics::missing_metrics(&etcd.client_address(), &norn.client_address());
        counts
    });

    let missing = missing.into_inner().expect("no panic");
    for name in &missing {
        println!("norn has no metric {name}");
    }

    println!(
        "norn-check httpdiff: {compared} requests, {differing} with different responses, {} metrics lacking",
        missing.len()
    );
    program::exit_code(differing == 0 && (missing.is_empty() || !options.metrics))
}

/// Sends the fixed requests and `count` generated ones to both servers.
fn compare(seed: u64, count: usize, servers: [&Server; 2]) -> Counts {
    let mut rng = Rng::new(seed);
    let generated = (0..count).map(|_| requests::random_request(&mut rng));
    let mut counts = Counts::default();

    for (position, request) in requests::fixed_requests().into_iter().chain(generated).enumerate() {
        counts.compared += 1;
        let [etcd, norn] =
            servers.map(|server| normal::normalize_response(&request, &send(server, &request)));
        if etcd != norn {
            counts.differing += 1;
            if counts.differing <= PRINTED_MAX {
                println!(
                    "seed {seed}: request {position}: {request}\n  etcd: {etcd}\n  norn: {norn}"
                );
            }
        }
    }
    counts
}

/// Starts a new server, and waits until its cluster has decided its versions, which takes a while.
fn start(binary: &Path) -> Server {
    let server = Server::start_with(ServerSetup {
        binary: binary.to_owned(),
        // Unlike etcd, Norn serves other sites' pages only with this flag.
        ..ServerSetup::single_member().flag("--cors=*")
    });

    until("the versions", VERSIONS_TIMEOUT, || {
        let version = get(&server.client_address(), "/version").json();
        (version["etcdcluster"] == "3.7.0" && version["storage"] == "3.7.0").then_some(())
    });
    server
}

fn send(server: &Server, request: &TestRequest) -> HttpResponse {
    let headers: Vec<(&str, &str)> =
        request.headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
    exchange_with(&server.client_address(), request.method, &request.path, &headers, &request.body)
}
