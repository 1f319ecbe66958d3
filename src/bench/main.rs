//! `nornbench`: a load generator for any etcd-compatible endpoint. It reports what the load costs
//! the server, and itself uses only a fraction of that.

mod availability;
mod chart;
mod commands;
mod compare;
mod error;
mod fan_out;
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
mod wide;
mod wire;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use error::BenchError;
use norn_command::exit::{self, CommandError, CommandResult, bad_args, failed};
use norn_command::flags::{CommandLine, ParseOutcome};
use norn_ctl::tls;
use options::{Options, WorkloadKind};
use run::block_on;

fn main() {
    norn_command::program::run("nornbench", "nornbench", |_, args| run_command(args));
}

fn workload_kind(line: &CommandLine) -> WorkloadKind {
    match line.path[0] {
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
    }
}

fn tls_connector(line: &CommandLine) -> CommandResult<Arc<tls::Tls>> {
    let files = tls::TlsFiles {
        cert: line.text("cert").to_owned(),
        key: line.text("key").to_owned(),
        cacert: line.text("cacert").to_owned(),
        skip_verify: line.bool("insecure-skip-tls-verify"),
    };

    Ok(Arc::new(files.connector().or_else(bad_args)?))
}

fn parse_pids(line: &CommandLine) -> CommandResult<Vec<u32>> {
    // `pidof` separates IDs with spaces.
    let text = non_empty_values(line, "pid").join(" ");
    let pids: Result<Vec<u32>, _> = text.split_whitespace().map(str::parse).collect();

    pids.or_else(|error| bad_args(format!("bad --pid: {error}")))
}

fn parse_options(line: &CommandLine) -> CommandResult<Options> {
    let count = |name: &str| usize::try_from(line.int(name)).unwrap_or(0);
    let endpoints = line.list("endpoints");
    let is_tls = endpoints.iter().any(|endpoint| endpoint.starts_with("https://"));

    let options = Options {
        kind: workload_kind(line),
        endpoints,
        tls: if is_tls { Some(tls_connector(line)?) } else { None },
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
        pids: parse_pids(line)?,
        nodes: count("nodes") as u64,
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
    let norn = line.text("norn");
    if norn.is_empty() {
        return bad_args("--norn is required");
    }

    let mut binaries = Vec::new();
    for path in non_empty_values(line, "etcd") {
        binaries.push((machine::server_name("etcd", Path::new(&path)), path.into()));
    }
    binaries.push(("Norn".to_owned(), norn.into()));
    Ok(binaries)
}

fn run_command(args: &[String]) -> CommandResult {
    let grammar = commands::grammar();
    let line = match grammar.parse(args, &[])? {
        ParseOutcome::Help(text) => {
            print!("{text}");
            return Ok(());
        }
        ParseOutcome::Run(line) => line,
    };

    let name = line.path[0];
    if name == "chart" {
        return print_chart(&line);
    }

    let options = parse_options(&line)?;
    if matches!(name, "availability" | "beside" | "compare" | "large-store" | "strain" | "wide") {
        return run_comparison(name, &line, args, options);
    }

    if !live_store::is_read_only(name) && !line.bool("disposable") {
        refuse_live_store(&options)?;
    }
    if matches!(name, "fill" | "read-all" | "snapshot" | "defrag" | "expire") {
        let summary = block_on(run_one_shot(name, &line, &options)).map_err(error_exit)?;
        print!("{summary}");
        return Ok(());
    }
    run_load(name, &line, &options)
}

fn run_load(name: &str, line: &CommandLine, options: &Options) -> CommandResult {
    let report = block_on(run::run_workload(options)).map_err(error_exit)?;
    if line.bool("json") {
        println!("{}", report::json(name, options, &report));
    } else {
        print!("{}", report::text(&report, !options.pids.is_empty()));
    }

    if report.latency.count() == 0 {
        return failed("no call succeeded");
    }
    Ok(())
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

fn availability_plan(
    line: &CommandLine,
    binaries: Vec<(String, PathBuf)>,
    load: Options,
) -> availability::Plan {
    availability::Plan {
        rounds: line.int("rounds").max(1) as usize,
        memory_cap: (line.int("memory-cap-mb").max(1) as u64).saturating_mul(1_000_000),
        ..scenario_plan(line, binaries, load)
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
    let report = match name {
        "availability" => {
            let plan = availability_plan(line, binaries, base);
            let results = availability::run(&plan).map_err(error_exit)?;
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
            let results = compare::run(&compare_plan(line, binaries, base)).map_err(error_exit)?;
            publish::comparison_report(&results, args)
        }
        "beside" => {
            let plan = interference_plan(line, binaries, base);
            let table = interference::run(&plan).map_err(error_exit)?;
            publish::interference_report(&table, args)
        }
        "wide" => {
            let results = wide::run(&wide_plan(line, binaries)).map_err(error_exit)?;
            failures = results.failures.len();
            publish::wide_report(&results, args)
        }
        _ => {
            let table = stress::run(&stress_plan(line, binaries, base)).map_err(error_exit)?;
            publish::stress_report(&table, args)
        }
    };
    write_report(&report, line)?;

    if failures > 0 {
        return failed(format!("{failures} measurements have failed"));
    }
    Ok(())
}

fn compare_plan(
    line: &CommandLine,
    binaries: Vec<(String, PathBuf)>,
    base: Options,
) -> compare::Plan {
    let benchmark = line.text("benchmark");

    compare::Plan {
        binaries,
        rounds: line.int("rounds").max(1) as usize,
        nodes: line.int("nodes").max(1) as usize,
        has_small_store: !line.bool("skip-small-store"),
        big_keys: line.int("big-keys").max(0) as u64,
        benchmark: (!benchmark.is_empty()).then(|| benchmark.into()),
        base,
    }
}

fn interference_plan(
    line: &CommandLine,
    binaries: Vec<(String, PathBuf)>,
    base: Options,
) -> interference::Plan {
    interference::Plan {
        binaries,
        base,
        nodes: line.int("nodes").max(1) as usize,
        rounds: line.int("rounds").max(1) as usize,
        only: non_empty_values(line, "only"),
    }
}

fn wide_plan(line: &CommandLine, binaries: Vec<(String, PathBuf)>) -> wide::Plan {
    wide::Plan {
        binaries,
        only: non_empty_values(line, "only"),
        rounds: line.int("rounds").max(1) as usize,
        shrink: line.int("shrink").max(1) as usize,
    }
}

fn stress_plan(
    line: &CommandLine,
    binaries: Vec<(String, PathBuf)>,
    base: Options,
) -> stress::Plan {
    stress::Plan {
        binaries,
        keys: base.keys,
        overload: line.duration("overload"),
        has_same_load: line.bool("same-load"),
        base,
    }
}
