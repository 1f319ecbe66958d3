//! The fault test beside etcd. Each seed draws a schedule, which runs on the server under test
//! and on etcd at the same time, so that both meet the same load of the machine. The verdict
//! compares the two runs.

use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use norn_tests::program::{self, CommandLine, UsageError};

use crate::disk::Capabilities;
use crate::execute::{Outcome, execute};
use crate::members::System;
use crate::report;
use crate::schedule::Schedule;
use crate::verdict::Step;

/// The members mostly wait, so two cores carry this many schedules.
const DEFAULT_JOBS: usize = 4;

pub(crate) struct Options {
    subject: System,
    reference: System,
    is_upgrade: bool,
    seeds: Range<u64>,
    jobs: usize,
    /// Prints the steps of schedules that pass, too.
    is_verbose: bool,
}

impl Options {
    /// `flags` are for the server under test only.
    pub(crate) fn parse(
        args: &mut CommandLine,
        etcd: PathBuf,
        flags: Vec<String>,
    ) -> Result<Options, UsageError> {
        let seeds = args.range("--seeds")?.unwrap_or(1..5);
        let jobs = args.number("--jobs", DEFAULT_JOBS)?;
        let old: Option<PathBuf> = args.value("--upgrade-from")?;
        let is_verbose = args.flag("--verbose");
        let binary = program::server(args)?;
        if seeds.is_empty() || jobs == 0 {
            return Err(UsageError::Rejected(
                "--seeds and --jobs must allow at least one schedule".to_owned(),
            ));
        }
        let is_upgrade = old.is_some();
        let subject = System { first_binary: old.unwrap_or_else(|| binary.clone()), binary, flags };
        let reference = System { first_binary: etcd.clone(), binary: etcd, flags: Vec::new() };
        Ok(Options { subject, reference, is_upgrade, seeds, jobs, is_verbose })
    }

    fn replay_command(&self, seed: u64) -> String {
        let program = std::env::args().next().unwrap_or_default();
        let server = self.subject.binary.display();
        let etcd = self.reference.binary.display();
        let mut words = vec![format!("{program} --server {server} --etcd {etcd}")];
        if self.is_upgrade {
            words.push(format!("--upgrade-from {}", self.subject.first_binary.display()));
        }
        words.extend(self.subject.flags.iter().map(|flag| format!("--flag {flag}")));
        format!("{} --seeds {seed}..{}", words.join(" "), seed + 1)
    }
}

struct SeedResult {
    seed: u64,
    has_failed: bool,
    /// The steps of the server under test, each with etcd's.
    steps: Vec<(Step, Step)>,
}

pub(crate) fn main(options: &Options) -> ExitCode {
    let capabilities = Capabilities::acquire();
    let server = options.subject.binary.display();
    let etcd = options.reference.binary.display();
    println!("norn-chaos: {server} beside {etcd}, seeds {:?}", options.seeds);
    let start = Instant::now();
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

    let failed: Vec<u64> = results.iter().filter(|r| r.has_failed).map(|r| r.seed).collect();
    let count = results.len();
    let steps: Vec<(Step, Step)> = results.into_iter().flat_map(|result| result.steps).collect();
    for line in [report::comparison(&steps)].into_iter().chain(report::failover(&steps)) {
        println!("norn-chaos: {line}");
    }
    let seconds = start.elapsed().as_secs();
    println!("norn-chaos: {count} schedules in {seconds} s, {} failed {failed:?}", failed.len());
    program::exit_code(failed.is_empty())
}

fn run_seed(options: &Options, capabilities: Capabilities, seed: u64) -> SeedResult {
    let mut schedule = Schedule::draw(seed, options.is_upgrade);
    schedule.retain_disk_faults(|state| capabilities.allows(state));
    let start = Instant::now();
    let run = |system| execute(&schedule, system, capabilities.can_mount);
    let (subject, reference) = thread::scope(|scope| {
        let reference = scope.spawn(|| run(&options.reference));
        (run(&options.subject), reference.join().expect("a run catches its panics"))
    });

    let failures = report::failures(&subject, &reference);
    let has_failed = !failures.is_empty();
    let steps: Vec<_> = subject.steps.iter().cloned().zip(reference.steps.clone()).collect();
    let word = if has_failed { "FAILED" } else { "ok" };
    let seconds = start.elapsed().as_secs();
    let mut lines =
        vec![format!("seed {seed}: {word} in {seconds} s: {}", report::comparison(&steps))];
    lines.extend(failures.iter().map(|failure| format!("PROBLEM: seed {seed}: {failure}")));
    lines.extend(report::violations(&reference).iter().map(|line| format!("note: etcd: {line}")));
    if has_failed || options.is_verbose {
        lines.push(format!("schedule: {schedule}"));
        lines.extend(report::step_table(&subject.steps, &reference.steps));
    }
    if has_failed {
        lines.push(format!("replay: {}", options.replay_command(seed)));
        lines.push(save_logs(seed, &subject, &reference));
    }
    // One call, so that the lines of parallel jobs do not interleave.
    println!("{}", lines.join("\n"));
    SeedResult { seed, has_failed, steps }
}

/// Returns a line with the paths.
fn save_logs(seed: u64, subject: &Outcome, reference: &Outcome) -> String {
    let dir = tempfile::Builder::new().prefix(&format!("norn-chaos-{seed}-")).tempdir();
    let dir = dir.expect("a directory for the logs").keep();
    let mut names = Vec::new();
    for (side, outcome) in [("server", subject), ("etcd", reference)] {
        for server in &outcome.servers {
            let name = format!("{side}-{}.log", server.setup.name);
            server.save_log(&dir.join(&name));
            names.push(name);
        }
    }
    format!("logs: {}/{{{}}}", dir.display(), names.join(","))
}
