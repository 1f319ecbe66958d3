//! `cargo score`: measures how many mechanically generated mutants the simulator finds.

mod build_copy;
mod candidates;
mod sample;
mod trial;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::Parser;
use norn_command::range::parse_range;

use crate::sample::{CRATES, DRAWN_PER_CRATE, Mutant};
use crate::trial::{Trials, Verdict};

/// Distance between the first seeds of two samples.
const SEEDS_PER_SAMPLE: u64 = 1_000_000;

/// Measures how many mechanically generated mutants the simulator finds
#[derive(Parser)]
#[command(bin_name = "cargo score")]
struct Args {
    /// Selects the mutants and the seeds; another sample needs another build
    #[arg(long, default_value_t = 1)]
    sample: u32,
    /// Which mutants of each crate to try, of the 200 that a build has
    #[arg(long, default_value = "0..20", value_parser = parse_range::<usize>)]
    ranks: Range<usize>,
    /// Try the mutants with these IDs instead
    #[arg(long, value_delimiter = ',')]
    only: Option<Vec<usize>>,
    /// CPU seconds per mutant
    #[arg(long, default_value_t = 40)]
    budget_s: u32,
    /// Number of concurrent trials
    #[arg(long, default_value_t = 2, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    jobs: usize,
}

/// Root of the checkout that this program was built from.
fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is in sim/mutate")
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();

    let target =
        std::env::var_os("CARGO_TARGET_DIR").map_or(workspace().join("target"), PathBuf::from);
    let mut mutants = sample::draw(workspace(), args.sample.into())?;
    eprintln!("building the simulator with {} mutants", mutants.len());
    let programs = build_copy::build(&std::path::absolute(target.join("score"))?, &mut mutants)?;

    mutants.retain(|mutant| match &args.only {
        Some(ids) => ids.contains(&mutant.id),
        None => args.ranks.contains(&(mutant.id % DRAWN_PER_CRATE)),
    });

    let trials = Trials::new(
        programs.path().to_owned(),
        u64::from(args.sample) * SEEDS_PER_SAMPLE,
        args.budget_s.into(),
    );

    let verdicts = run_trials(&trials, &mutants, args.jobs)?;
    print_totals(&verdicts);
    Ok(())
}

/// Runs the trials on `jobs` threads. Returns each verdict with its mutant's crate.
fn run_trials(
    trials: &Trials,
    mutants: &[Mutant],
    jobs: usize,
) -> anyhow::Result<Vec<(&'static str, Verdict)>> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut verdicts = Vec::new();
        while let Some(mutant) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
            let (verdict, cpu_us) = trials.run(mutant)?;
            print_verdict(mutant, &verdict, cpu_us);
            verdicts.push((mutant.krate, verdict));
        }
        anyhow::Ok(verdicts)
    };

    let verdicts = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        let results = threads.into_iter().map(|thread| thread.join().expect("no panic"));
        results.collect::<anyhow::Result<Vec<_>>>()
    })?;
    Ok(verdicts.concat())
}

fn print_verdict(mutant: &Mutant, verdict: &Verdict, cpu_us: u64) {
    let result = match verdict {
        Verdict::Found { invariant, case } => {
            format!("found after {:.1} s ({case}): {invariant}", cpu_us as f64 / 1e6)
        }
        Verdict::NotReached => "NOT REACHED".to_owned(),
        Verdict::Survived { reached, changed } => {
            format!("SURVIVED {reached} runs, and changed {changed}")
        }
    };
    println!("{} {} | {result}", mutant.id, mutant.describe());
}

fn print_totals(verdicts: &[(&str, Verdict)]) {
    println!("\n| crate | mutants | found | not reached | survived |\n|---|---|---|---|---|");

    for name in CRATES.into_iter().chain(["all"]) {
        let own = || verdicts.iter().filter(|(krate, _)| [*krate, "all"].contains(&name));
        let found = own().filter(|(_, verdict)| matches!(verdict, Verdict::Found { .. })).count();
        let unreached = own().filter(|(_, verdict)| *verdict == Verdict::NotReached).count();
        let all = own().count();
        let survived = all - found - unreached;

        println!("| {name} | {all} | {found} | {unreached} | {survived} |");
    }
}
