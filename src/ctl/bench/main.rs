//! `nornbench`: a load generator for any etcd-compatible endpoint. It reports what the load costs
//! the server, and itself uses only a fraction of that.

mod availability;
mod capacity;
mod chart;
mod compare;
mod error;
mod fan_out;
mod growth;
mod histogram;
mod interference;
mod kube;
mod lease;
mod live_store;
mod local_cluster;
mod machine;
mod options;
mod process;
mod production;
mod publish;
mod report;
mod requests;
mod run;
mod shared;
mod status;
mod stress;
mod table;
mod unary;
mod whole_store;
mod wire;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use availability::{AvailabilityResults, matrix};
use error::BenchError;
use norn_command::exit::{self, CommandError, CommandResult, bad_args, failed};
use norn_command::flags::FlagKind::{Bool, Int, List, Text, Time};
use norn_command::flags::{CliSpec, CommandLine, CommandSpec, Flag, ParseOutcome, flag};
use norn_ctl::tls;
use options::{Options, WorkloadKind};
use run::block_on;

const LOAD: &str = "Workloads";
const OTHER: &str = "Other commands";
/// The default of `--duration` in the workload matrix. Its diagonal then takes three minutes.
const MATRIX_DURATION: Duration = Duration::from_secs(3);

const fn spec(
    group: &'static str,
    name: &'static str,
    about: &'static str,
    flags: &'static [Flag],
) -> CommandSpec {
    CommandSpec { name, usage: "", about, group, flags, subs: &[] }
}

static GLOBALS: &[Flag] = &[
    flag("endpoints", List, "127.0.0.1:2379", "endpoints; connections are spread over them"),
    flag(
        "cacert",
        Text,
        "",
        "CA bundle that server certificates of https endpoints must be signed by",
    ),
    flag("cert", Text, "", "client certificate"),
    flag("key", Text, "", "key of the client certificate"),
    flag("insecure-skip-tls-verify", Bool, "false", "do not verify server certificates"),
    flag("clients", Int, "100", "calls in flight"),
    flag("conns", Int, "10", "connections"),
    flag("key-bytes", Int, "16", "length of keys"),
    flag("value-bytes", Int, "256", "length of values"),
    flag("keys", Int, "10000", "number of different keys"),
    flag("duration", Time, "10s", "how long to measure"),
    flag("warmup", Time, "2s", "warm-up time before measuring"),
    flag(
        "rate",
        Int,
        "0",
        "calls per second (0: closed loop); latency counts from when a call was due",
    ),
    flag("seed", Int, "1", "seed of keys and values"),
    flag("pid", List, "", "server processes whose cost is reported (repeatable)"),
    flag(
        "disposable",
        Bool,
        "false",
        "run although the store has other keys; the run may fill, overwrite or compact it",
    ),
    flag("json", Bool, "false", "one JSON object instead of a table"),
];

const SERIALIZABLE: Flag =
    flag("serializable", Bool, "false", "read from the member's local state");
const LIMIT: Flag = flag("limit", Int, "1000", "keys per range");
const COUNT_ONLY: Flag = flag("count-only", Bool, "false", "only the number of keys");
const KEYS_ONLY: Flag = flag("keys-only", Bool, "false", "keys without values");
const NORN: Flag = flag("norn", Text, "", "path of nornd");
const ETCD: Flag = flag("etcd", List, "", "path of etcd, or of several");
const REPORT: Flag = flag(
    "report",
    Text,
    "",
    "directory for the report, its charts and its JSON (default: print the report)",
);

static COMMANDS: &[CommandSpec] = &[
    spec(
        OTHER,
        "large-store",
        "Starts each server and measures whether costs follow the work or the size of the store",
        &[
            NORN,
            ETCD,
            REPORT,
            flag(
                "only",
                List,
                "",
                "only scenarios whose name contains one of these, such as \"page\"",
            ),
            flag("shrink", Int, "1", "divide the sizes, 8 GB and ten million keys, by this"),
        ],
    ),
    spec(
        OTHER,
        "availability",
        "Starts each server and measures the effects of failed leaders and of heavy clients",
        &[
            NORN,
            ETCD,
            REPORT,
            flag(
                "only",
                List,
                "",
                "only scenarios whose name contains one of these, such as \"flood\"",
            ),
            flag("rounds", Int, "9", "times that the leader is killed"),
            flag("shrink", Int, "1", "divide the numbers of requests, watchers and keys by this"),
            flag("memory-cap-mb", Int, "3000", "kill a server whose resident memory exceeds this"),
            flag(
                "matrix",
                Text,
                "",
                "run the workload matrix instead of the scenarios: \"diagonal\" or \"all\"",
            ),
            flag("workloads", List, "", "matrix: some of bulk, lists, watchers, streams, bursts"),
            flag("libraries", List, "", "matrix: go or grpcio (default: both)"),
            flag("links", List, "", "matrix: some of loopback, 80ms, 1.5MBps"),
            flag("budgets", List, "", "matrix: default or 64MiB (default: both)"),
            flag("compaction", List, "", "matrix: off or on (default: both)"),
            flag("quiet-client", List, "", "matrix: off or on (default: both)"),
            flag(
                "go-client",
                Text,
                "target/etcd-tools/norn-golang",
                "matrix: the binary of tests/golang",
            ),
            flag(
                "python",
                Text,
                "target/clients/grpcio/bin/python",
                "matrix: a Python interpreter that has grpcio",
            ),
        ],
    ),
    spec(
        OTHER,
        "beside",
        "Starts each server and measures put latency during long operations",
        &[
            NORN,
            ETCD,
            REPORT,
            flag("nodes", Int, "1", "members of the cluster; the long operations go to its leader"),
            flag("rounds", Int, "5", "rounds per measurement"),
            flag(
                "only",
                List,
                "",
                "only operations whose name contains one of these, such as \"list\"",
            ),
        ],
    ),
    spec(
        OTHER,
        "chart",
        "Prints an SVG of the ratios in the JSON results of a comparison",
        &[
            flag("results", Text, "", "path of the results"),
            flag("title", Text, "First server relative to Norn", "text above the bars"),
            flag("caption", Text, "", "text below the axis"),
        ],
    ),
    spec(
        OTHER,
        "compare",
        "Benchmarks each server and prints a table of ratios",
        &[
            NORN,
            ETCD,
            REPORT,
            flag("rounds", Int, "2", "rounds per server"),
            flag("nodes", Int, "1", "3: also rows for a cluster of three"),
            flag("skip-small-store", Bool, "false", "skip the rows for one member with 10000 keys"),
            flag("big-keys", Int, "1000000", "keys for memory and restart (0: skip)"),
            flag(
                "benchmark",
                Text,
                "",
                "path of etcd's benchmark program: also rows for large values and mTLS",
            ),
            flag(
                "capacity",
                Time,
                "0s",
                "also find the most Kubernetes nodes, with compactions at this interval (0: skip)",
            ),
        ],
    ),
    spec(LOAD, "defrag", "Defragments while one client writes, and reports the write latency", &[]),
    spec(
        LOAD,
        "expire",
        "Lets many leases, with one key each, expire together",
        &[
            flag("leases", Int, "10000", "number of leases"),
            flag("ttl", Int, "10", "TTL in seconds; all must be granted within it"),
        ],
    ),
    spec(OTHER, "fill", "Writes all keys once, in large transactions", &[]),
    spec(LOAD, "grant", "Grants leases", &[flag("ttl", Int, "3600", "TTL in seconds")]),
    spec(
        OTHER,
        "growth",
        "Starts each server and measures how costs grow with keys and revisions",
        &[
            NORN,
            ETCD,
            REPORT,
            flag("key-counts", List, "10000,100000,1000000,5000000", "numbers of keys"),
            flag("revision-counts", List, "1,100,10000", "revisions of each of 100 keys"),
        ],
    ),
    spec(LOAD, "keepalive", "Renews leases on one stream per client", &[]),
    spec(
        LOAD,
        "kube",
        "Sends kube-apiserver's requests, with its watches and compactions",
        &[flag(
            "nodes",
            Int,
            "0",
            "simulate this many nodes at their real request rate (0: closed loop)",
        )],
    ),
    spec(LOAD, "list", "Reads ranges of many keys", &[SERIALIZABLE, LIMIT, COUNT_ONLY, KEYS_ONLY]),
    spec(LOAD, "mixed", "Three reads of a key to one put", &[SERIALIZABLE]),
    spec(LOAD, "overwrite", "Writes one key repeatedly", &[]),
    spec(LOAD, "put", "Writes random keys", &[]),
    spec(LOAD, "range", "Reads random keys, one by one", &[SERIALIZABLE]),
    spec(LOAD, "read-all", "Reads all keys once, as kube-apiserver does at its start", &[]),
    spec(LOAD, "snapshot", "Fetches the whole database once", &[]),
    spec(LOAD, "stream", "Reads ranges of many keys in chunks (RangeStream)", &[LIMIT]),
    spec(
        OTHER,
        "strain",
        "Starts each server and measures latency at half its peak throughput, and overload at twice it",
        &[
            NORN,
            ETCD,
            REPORT,
            flag("overload", Time, "60s", "duration of the overload"),
            flag("same-load", Bool, "false", "also give every server the load of the first etcd"),
        ],
    ),
    spec(LOAD, "txn", "One comparison and one put", &[]),
    spec(
        LOAD,
        "watch",
        "Keys watched many times; counts events",
        &[
            flag("watchers", Int, "1000", "watches"),
            flag("streams", Int, "10", "streams they are spread over"),
            flag("watched-keys", Int, "1", "keys they are spread over"),
        ],
    ),
];

fn main() {
    norn_command::program::run("nornbench", "nornbench", |_, args| run_command(args));
}

fn parse_options(line: &CommandLine, kind: WorkloadKind) -> CommandResult<Options> {
    let count = |name: &str| usize::try_from(line.int(name)).unwrap_or(0);
    let text = |name: &str| line.text(name).to_owned();
    // `pidof` separates IDs with spaces.
    let pids = non_empty_values(line, "pid").join(" ");
    let pids: Result<Vec<u32>, _> = pids.split_whitespace().map(str::parse).collect();
    let files = tls::TlsFiles {
        cert: text("cert"),
        key: text("key"),
        cacert: text("cacert"),
        skip_verify: line.bool("insecure-skip-tls-verify"),
    };
    let endpoints = line.list("endpoints");
    let is_tls = endpoints.iter().any(|endpoint| endpoint.starts_with("https://"));
    let options = Options {
        kind,
        endpoints,
        tls: if is_tls { Some(Arc::new(files.connector().or_else(bad_args)?)) } else { None },
        clients: count("clients").max(1),
        conns: count("conns").max(1),
        key_bytes: count("key-bytes"),
        value_bytes: count("value-bytes"),
        keys: count("keys").max(1) as u64,
        limit: line.int("limit"),
        serializable: line.bool("serializable"),
        count_only: line.bool("count-only"),
        keys_only: line.bool("keys-only"),
        duration: line.duration("duration"),
        warmup: line.duration("warmup"),
        rate: count("rate") as u64,
        seed: line.int("seed") as u64,
        pids: pids.or_else(|e| bad_args(format!("bad --pid: {e}")))?,
        nodes: count("nodes") as u64,
        compact_interval: kube::nodes::COMPACT_INTERVAL,
        watchers: count("watchers").max(1),
        streams: count("streams").max(1),
        watched_keys: count("watched-keys").max(1) as u64,
        ttl: line.int("ttl"),
    };
    // A new stream has a 64 KiB flow-control window. This load generator cannot wait for window
    // updates, so messages must fit.
    if options.key_bytes + options.value_bytes > 60_000 {
        return bad_args("keys and values may be 60000 bytes at most");
    }
    Ok(options)
}

/// The non-empty elements of a list flag.
fn non_empty_values(line: &CommandLine, name: &str) -> Vec<String> {
    line.list(name).into_iter().filter(|element| !element.is_empty()).collect()
}

/// Names and binaries of the servers to compare. Norn is the last.
fn binaries(line: &CommandLine) -> CommandResult<Vec<(String, PathBuf)>> {
    let mut all: Vec<(String, PathBuf)> = Vec::new();
    for path in non_empty_values(line, "etcd") {
        all.push((machine::server_name("etcd", Path::new(&path)), path.into()));
    }
    match line.text("norn") {
        "" => return bad_args("--norn is required"),
        path => all.push(("Norn".to_owned(), path.into())),
    }
    Ok(all)
}

fn parse_numbers(line: &CommandLine, name: &str) -> CommandResult<Vec<u64>> {
    let all: Result<Vec<u64>, _> =
        non_empty_values(line, name).iter().map(|text| text.parse()).collect();
    all.or_else(|e| bad_args(format!("bad --{name}: {e}")))
}

fn run_command(args: &[String]) -> CommandResult {
    let grammar = CliSpec {
        program: "nornbench".into(),
        commands: COMMANDS,
        globals: GLOBALS,
        env_prefix: "NORNBENCH_",
        groups: &[LOAD, OTHER],
    };
    let line = match grammar.parse(args, &[])? {
        ParseOutcome::Help(text) => {
            print!("{text}\n{}", grammar.global_options_help());
            return Ok(());
        }
        ParseOutcome::Run(line) => line,
    };
    let name = line.path[0];
    if name == "chart" {
        return print_chart(&line);
    }

    let kind = match name {
        "overwrite" => WorkloadKind::Overwrite,
        "list" => WorkloadKind::List,
        "stream" => WorkloadKind::Stream,
        "range" => WorkloadKind::Range,
        "txn" => WorkloadKind::Txn,
        "mixed" => WorkloadKind::Mixed,
        "kube" if line.int("nodes") > 0 => WorkloadKind::Nodes,
        "kube" => WorkloadKind::Kube,
        "grant" => WorkloadKind::Grant,
        "keepalive" => WorkloadKind::KeepAlive,
        "watch" => WorkloadKind::Watch,
        _ => WorkloadKind::Put,
    };
    let options = parse_options(&line, kind)?;
    if matches!(name, "availability" | "beside" | "compare" | "growth" | "large-store" | "strain") {
        return run_comparison(name, &line, args, options);
    }
    if !live_store::is_read_only(name) && !line.bool("disposable") {
        refuse_live_store(&options)?;
    }
    match name {
        "fill" | "read-all" | "snapshot" | "defrag" | "expire" => {
            let text = block_on(run_one_shot(name, &line, &options)).map_err(error_exit)?;
            print!("{text}");
            Ok(())
        }
        _ => {
            let report = block_on(run::run_workload(&options)).map_err(error_exit)?;
            if line.bool("json") {
                println!("{}", report::json(name, &options, &report));
            } else {
                print!("{}", report::text(&report, !options.pids.is_empty()));
            }
            match report.latency.count() {
                0 => failed("no call succeeded"),
                _ => Ok(()),
            }
        }
    }
}

fn print_chart(line: &CommandLine) -> CommandResult {
    let path = line.text("results");
    if path.is_empty() {
        return bad_args("--results is required");
    }

    let tables = publish::read_tables(Path::new(path));
    let tables = tables.map_err(|error| error_exit(format!("{path}: {error}")))?;
    let tables: Vec<_> = tables.iter().collect();
    print!("{}", chart::bar_chart(line.text("title"), line.text("caption"), &tables));
    Ok(())
}

fn refuse_live_store(options: &Options) -> CommandResult {
    match block_on(live_store::find_foreign_key(options)).map_err(error_exit)? {
        None => Ok(()),
        Some((endpoint, key)) => failed(format!(
            "{endpoint} has data that is not from nornbench, such as the key {}. A benchmark can fill the quota and compact the \
             history: use an empty cluster, or pass --disposable if this data may be lost",
            norn_go::quote(&key)
        )),
    }
}

fn error_exit(problem: impl std::fmt::Display) -> CommandError {
    CommandError::new(exit::ERROR, problem)
}

/// Runs a command that finishes by itself, such as filling a store.
async fn run_one_shot(
    name: &str,
    line: &CommandLine,
    options: &Options,
) -> Result<String, BenchError> {
    Ok(match name {
        "fill" => {
            let took = whole_store::fill(options).await?.as_secs_f64();
            let rate = options.keys as f64 / took;
            format!("{} keys in {took:.2} s, {rate:.0} keys/s\n", options.keys)
        }
        "read-all" => {
            let began = std::time::Instant::now();
            whole_store::read_as_apiserver(options).await?;
            format!("all keys in {:.2} s\n", began.elapsed().as_secs_f64())
        }
        "snapshot" => {
            let saved = whole_store::download_snapshot(options).await?;
            let megabytes = saved.bytes as f64 / 1e6;
            let took = saved.took.as_secs_f64();
            let cpu = saved.server_cpu.as_secs_f64() * 1e3 / megabytes;
            format!("{megabytes:.1} MB in {took:.2} s, server CPU {cpu:.2} ms per MB\n")
        }
        "defrag" => {
            let puts = whole_store::defragment(options).await?;
            let count = puts.count();
            let p50 = puts.quantile_micros(0.5);
            let max = puts.quantile_micros(1.0);
            format!("{count} puts meanwhile: p50 {p50:.0} us, max {max:.0} us\n")
        }
        _ => {
            let leases = line.int("leases").max(1) as u64;
            let expired = lease::measure_expiry(options, leases).await?;
            let cpu = expired.server_cpu.as_secs_f64() * 1e6 / leases as f64;
            let p99 = expired.puts.quantile_micros(0.99);
            let max = expired.puts.quantile_micros(1.0);
            format!(
                "{leases} leases expired {:.2} s after they were due, server CPU {cpu:.1} us each; puts meanwhile: p99 {p99:.0} us, \
                 max {max:.0} us\n",
                expired.took.as_secs_f64()
            )
        }
    })
}

fn run_matrix(
    line: &CommandLine,
    mut plan: availability::Plan,
) -> CommandResult<AvailabilityResults> {
    if plan.binaries.len() != 2 {
        return bad_args("--matrix needs one --etcd");
    }
    if !line.is_set("duration") {
        plan.duration = MATRIX_DURATION;
    }
    let selection =
        matrix::Selection::parse(line.text("matrix"), |flag| non_empty_values(line, flag));
    let programs = matrix::ClientPrograms {
        go: line.text("go-client").into(),
        python: line.text("python").into(),
    };
    Ok(matrix::run(&plan, &selection.or_else(bad_args)?, &programs))
}

/// The plan for the flags that `availability` and `large-store` have in common.
fn scenario_plan(
    line: &CommandLine,
    binaries: Vec<(String, PathBuf)>,
    load: Options,
) -> availability::Plan {
    availability::Plan {
        binaries,
        only: non_empty_values(line, "only"),
        rounds: 1,
        duration: load.duration,
        shrink: line.int("shrink").max(1) as usize,
        memory_cap: u64::MAX,
        load,
    }
}

fn run_availability(
    line: &CommandLine,
    mut plan: availability::Plan,
) -> CommandResult<AvailabilityResults> {
    plan.rounds = line.int("rounds").max(1) as usize;
    plan.memory_cap = (line.int("memory-cap-mb").max(1) as u64).saturating_mul(1_000_000);

    match line.text("matrix") {
        "" => availability::run(&plan).map_err(error_exit),
        _ => run_matrix(line, plan),
    }
}

/// Writes a report into the directory of `--report`, or prints it.
fn write_report(report: &publish::Publication, line: &CommandLine) -> CommandResult {
    let dir = line.text("report");
    if !dir.is_empty() {
        return report.write(Path::new(dir)).map_err(|error| error_exit(format!("{dir}: {error}")));
    }

    if line.bool("json") {
        println!("{}", report.results);
    } else {
        print!("{}", report.markdown);
    }
    Ok(())
}

fn run_comparison(name: &str, line: &CommandLine, args: &[String], base: Options) -> CommandResult {
    let binaries = binaries(line)?;
    if binaries.len() < 2 && name == "compare" {
        return bad_args("--etcd is required");
    }
    if binaries.len() < 2 && name == "strain" && line.bool("same-load") {
        return bad_args("--same-load needs --etcd");
    }
    let mut failures = 0;
    let pages = match name {
        "availability" => {
            let results = run_availability(line, scenario_plan(line, binaries, base))?;
            failures = results.failures;
            publish::availability_report(&results, args)
        }
        "large-store" => {
            let plan = scenario_plan(line, binaries, base);
            let results = availability::run_large_store(&plan).map_err(error_exit)?;
            failures = results.failures;
            publish::large_store_report(&results, args)
        }
        "compare" => {
            let plan = compare::Plan {
                binaries,
                rounds: line.int("rounds").max(1) as usize,
                nodes: line.int("nodes").max(1) as usize,
                has_small_store: !line.bool("skip-small-store"),
                big_keys: line.int("big-keys").max(0) as u64,
                benchmark: Some(line.text("benchmark"))
                    .filter(|path| !path.is_empty())
                    .map(Into::into),
                capacity_interval: line.duration("capacity"),
                base,
            };
            publish::comparison_report(&compare::run(&plan).map_err(error_exit)?, args)
        }
        "beside" => {
            let nodes = line.int("nodes").max(1) as usize;
            let plan = interference::Plan {
                binaries,
                base,
                nodes,
                rounds: line.int("rounds").max(1) as usize,
                only: non_empty_values(line, "only"),
            };
            publish::interference_report(&interference::run(&plan).map_err(error_exit)?, args)
        }
        "growth" => {
            let plan = growth::Plan {
                binaries,
                keys: parse_numbers(line, "key-counts")?,
                revisions: parse_numbers(line, "revision-counts")?,
                base,
            };
            publish::growth_report(&growth::run(&plan).map_err(error_exit)?, args)
        }
        _ => {
            let plan = stress::Plan {
                binaries,
                keys: base.keys,
                overload: line.duration("overload"),
                has_same_load: line.bool("same-load"),
                base,
            };
            publish::stress_report(&stress::run(&plan).map_err(error_exit)?, args)
        }
    };
    write_report(&pages, line)?;
    if failures > 0 { failed(format!("{failures} measurements have failed")) } else { Ok(()) }
}
