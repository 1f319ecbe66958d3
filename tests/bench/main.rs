//! `norn-measure`: starts Norn and etcd, and compares them under the load of `nornbench`. The
//! script `measure` writes the manual's tables from its reports.

mod availability;
mod background;
mod chart;
mod commands;
mod compare;
mod error;
mod interference;
mod local_cluster;
mod machine;
mod process;
mod production;
mod publish;
mod stress;
mod table;
mod whole_store;
mod wide;

use std::path::{Path, PathBuf};

use norn_command::exit::{CommandResult, bad_args, failed};
use norn_command::flags::{CommandLine, ParseOutcome};
use norn_load::command_line::{error_exit, non_empty_values, parse_options, refuse_live_store};
use norn_load::options::Options;
use norn_load::run::block_on;

use crate::error::BenchError;

fn main() {
    norn_command::program::run("norn-measure", "norn-measure", |_, args| run_command(args));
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
    if !matches!(name, "defrag" | "read-all" | "snapshot") {
        return run_comparison(name, &line, args, options);
    }

    // Of the commands for a running server, only this one writes.
    if name == "defrag" {
        refuse_live_store(&line, &options)?;
    }

    let summary = block_on(run_on_whole_store(name, &options)).map_err(error_exit)?;
    print!("{summary}");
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

/// Runs one operation on the store of a running server, and returns its summary.
async fn run_on_whole_store(name: &str, options: &Options) -> Result<String, BenchError> {
    Ok(match name {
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
        _ => {
            let puts = whole_store::defragment(options).await?;
            let count = puts.count();
            let p50 = puts.quantile_micros(0.5);
            let max = puts.quantile_micros(1.0);
            format!("{count} puts meanwhile: p50 {p50:.0} us, max {max:.0} us\n")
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
