//! norn-check chaos: real processes under load and faults.
//!
//! ```text
//! norn-check chaos --server /path/to/nornd --etcd /path/to/etcd --seeds 1..101 --jobs 4
//! norn-check chaos --server /path/to/nornd --profile heavy --faults 12
//! ```
//!
//! Each seed draws a [`schedule`] of one of the [`profiles`]. [`mod@execute`] runs it on a cluster
//! ([`members`]) under load ([`clients`]), and ends with the [`check`] of every member's history.
//! With `--etcd`, the schedule also runs on etcd at the same time, so that both meet the same load
//! of the machine, and the [`verdict`] compares the two runs.
//!
//! The seed determines the faults, but not their interleaving with the work of the processes.

mod auto;
mod check;
mod clients;
mod corruption;
mod damage;
mod disk;
mod execute;
mod faults;
mod leftovers;
mod members;
mod options;
mod overlap;
mod problem;
mod procedures;
mod profiles;
mod proxy;
mod report;
mod run;
mod schedule;
mod stalls;
mod tool;
mod verdict;

use std::process::ExitCode;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use norn_tests::program;

use disk::Capabilities;
use execute::{Outcome, execute};
pub(crate) use options::Flags;
use options::Options;
use profiles::Profile;
use verdict::Step;

struct SeedResult {
    seed: u64,
    has_failed: bool,
    /// The steps of the server under test, each with etcd's.
    steps: Vec<(Step, Step)>,
}

pub(crate) fn main(flags: Flags) -> ExitCode {
    let options = Options::new(flags).unwrap_or_else(|error| error.exit());
    let capabilities = match options.profile {
        Profile::Mixed => Capabilities::acquire(),
        _ => Capabilities::NONE,
    };
    println!("norn-check chaos: {options}");

    let start = Instant::now();
    let results = run_seeds(&options, capabilities);
    let count = results.len();
    let failures = results.iter().filter(|result| result.has_failed);
    let failed: Vec<u64> = failures.map(|result| result.seed).collect();

    if options.reference.is_some() {
        let steps: Vec<_> = results.into_iter().flat_map(|result| result.steps).collect();
        println!("norn-check chaos: {}", report::comparison(&steps));
        if let Some(line) = report::failover(&steps) {
            println!("norn-check chaos: {line}");
        }
    }

    let seconds = start.elapsed().as_secs();
    println!(
        "norn-check chaos: {count} schedules in {seconds} s, {} failed {failed:?}",
        failed.len()
    );
    program::exit_code(failed.is_empty())
}

/// Returns the results in the order of the seeds.
fn run_seeds(options: &Options, capabilities: Capabilities) -> Vec<SeedResult> {
    let seeds = Mutex::new(options.seeds.clone());
    let next_seed = || seeds.lock().expect("no holder of the seeds panics").next();
    let job = || -> Vec<SeedResult> {
        std::iter::from_fn(next_seed).map(|seed| run_seed(options, capabilities, seed)).collect()
    };

    let mut results: Vec<SeedResult> = thread::scope(|scope| {
        let jobs: Vec<_> = (0..options.jobs).map(|_| scope.spawn(job)).collect();
        jobs.into_iter().flat_map(|job| job.join().expect("a job does not panic")).collect()
    });
    results.sort_by_key(|result| result.seed);
    results
}

fn run_seed(options: &Options, capabilities: Capabilities, seed: u64) -> SeedResult {
    let mut schedule = options.profile.draw(seed, options.size, options.is_upgrade);
    schedule.retain_disk_faults(|state| capabilities.allows(state));

    let start = Instant::now();
    let run = |system| execute(&schedule, system, capabilities.can_mount);
    let (subject, reference) = thread::scope(|scope| {
        let reference = options.reference.as_ref().map(|etcd| scope.spawn(move || run(etcd)));
        let subject = run(&options.subject);
        (subject, reference.map(|thread| thread.join().expect("a run catches its panics")))
    });
    let seconds = start.elapsed().as_secs();

    let failures = report::failures(&subject, reference.as_ref());
    let has_failed = !failures.is_empty();
    let reference_steps = reference.as_ref().map_or(&[][..], |etcd| &etcd.steps);
    let steps: Vec<_> = subject.steps.iter().cloned().zip(reference_steps.to_vec()).collect();

    let status = if has_failed { "FAILED" } else { "ok" };
    let mut lines = vec![format!("seed {seed}: {status} in {seconds} s")];
    if let Some(etcd) = &reference {
        lines[0] += &format!(": {}", report::comparison(&steps));
        lines.extend(report::violations(etcd).iter().map(|line| format!("note: etcd: {line}")));
    }
    lines.extend(subject.summary.iter().cloned());
    lines.extend(failures.iter().map(|failure| format!("PROBLEM: seed {seed}: {failure}")));

    if has_failed || options.is_verbose {
        lines.push(format!("schedule: {schedule}"));
        lines.extend(subject.details.iter().cloned());
        if reference.is_some() {
            lines.extend(report::step_table(&subject.steps, reference_steps));
        }
    }
    if has_failed {
        lines.push(format!("replay: {}", Options::replay_command(seed)));
        lines.push(save_logs(seed, &subject, reference.as_ref()));
    }

    // With one call, the lines of parallel jobs do not interleave.
    println!("{}", lines.join("\n"));
    SeedResult { seed, has_failed, steps }
}

/// Returns a line with the paths.
fn save_logs(seed: u64, subject: &Outcome, reference: Option<&Outcome>) -> String {
    let dir = tempfile::Builder::new().prefix(&format!("norn-check chaos-{seed}-")).tempdir();
    let dir = dir.expect("a directory for the logs").keep();

    let mut names = Vec::new();
    for (side, outcome) in [("server", Some(subject)), ("etcd", reference)] {
        for server in outcome.iter().flat_map(|outcome| &outcome.servers) {
            let name = format!("{side}-{}.log", server.setup.name);
            server.save_log(&dir.join(&name));
            names.push(name);
        }
    }
    format!("logs: {}/{{{}}}", dir.display(), names.join(","))
}
