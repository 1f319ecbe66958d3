//! Runs the commands of `nornbench`.

use norn_command::exit::{CommandResult, failed};
use norn_command::flags::{CommandLine, ParseOutcome};

use crate::command_line::{error_exit, parse_options, refuse_live_store};
use crate::options::Options;
use crate::run::{self, block_on};
use crate::{commands, fill, lease, live_store, report};

/// Runs the command that `args` name, and prints its report.
pub fn run_command(args: &[String]) -> CommandResult {
    let grammar = commands::grammar();
    let line = match grammar.parse(args, &[])? {
        ParseOutcome::Help(text) => {
            print!("{text}");
            return Ok(());
        }
        ParseOutcome::Run(line) => line,
    };

    let name = line.path[0];
    let options = parse_options(&line)?;
    if !live_store::is_read_only(name) {
        refuse_live_store(&line, &options)?;
    }

    match name {
        "fill" => run_fill(&options),
        "expire" => run_expiry(&line, &options),
        _ => run_load(name, &line, &options),
    }
}

fn run_fill(options: &Options) -> CommandResult {
    let took = block_on(fill::fill(options)).map_err(error_exit)?.as_secs_f64();

    let rate = options.keys as f64 / took;
    println!("{} keys in {took:.2} s, {rate:.0} keys/s", options.keys);
    Ok(())
}

fn run_expiry(line: &CommandLine, options: &Options) -> CommandResult {
    let leases = line.int("leases").max(1) as u64;
    let expired = block_on(lease::measure_expiry(options, leases)).map_err(error_exit)?;

    let took = expired.took.as_secs_f64();
    let cpu = expired.server_cpu.as_secs_f64() * 1e6 / leases as f64;
    let p99 = expired.puts.quantile_micros(0.99);
    let max = expired.puts.quantile_micros(1.0);
    println!(
        "{leases} leases expired {took:.2} s after they were due, server CPU {cpu:.1} us each; \
         puts meanwhile: p99 {p99:.0} us, max {max:.0} us"
    );
    Ok(())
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
