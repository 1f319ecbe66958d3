//! The command line.

use std::time::Duration;

use crate::run_plan::case::{Case, parse_seed_file};

pub const USAGE: &str = "\
usage: norn-sim run --seed N             run one seed, and describe its setup and result
       norn-sim sweep --seeds A..B       run a range of seeds
       norn-sim shrink --seed N | FILE   write the smallest run that violates the same invariant
       norn-sim replay FILE              rerun a saved failure; its trace must match
       norn-sim report --seed N | FILE --out PAGE.html
                                         write a run's timeline as an HTML page
       norn-sim bugs [--file FILE]       rerun the regression seeds (sim/seeds.txt)
       norn-sim mutants [--plant NAME]   mutation testing: every mutant must be detected
       norn-sim mutants FILE             replace the regression cases that no longer fail with their mutant

       norn-sim flight DIR...            replay `nornd --flight-recorder` recordings, one directory per member

What to run:
  --tier core|cluster         nodes in one thread (default), or whole servers under madsim
  --profile NAME              swarm: a random subset of the fault kinds (default)
                              calm: no faults
                              storm: every kind of fault
                              ruin: more faults than a cluster can survive
                              client: like storm, with requests made by norn-client
                              busy: no faults, and clients that never pause
  --bug NAME                  inject a bug into the harness, so that some seeds fail (core tier)
  --plant NAME                enable a mutant (docs/simulator/mutants.md), so that some seeds fail
  --less WHAT                 what to omit, in the syntax of a shrunk case
How:
  --jobs N                    number of processes or threads (sweep, bugs)
  --shard I/N                 run only the seeds whose index is I-1 modulo N (sweep, bugs)
  --time SECONDS              start no run after this time (sweep, shrink)
  --keep DIR                  save a file for every failure (sweep, bugs)
  --keep-going                continue after a failure (sweep, bugs)
  --runs N                    maximum number of runs (shrink; 1000)
  --out FILE                  (shrink, report, flight)
  --trace FILE                write every event as a line (run, replay, flight)
  --tla DIR                   only write Raft traces for TLA+ validation (run, sweep; core tier)
  --from S, --until S         the time window to show, in seconds from the first start (flight)
  --starts N                  trials per mutant, each with its own seeds (mutants; 5)
  --budget-s N                CPU seconds per trial (mutants; 300)
  --quiet                     print only failures and totals
  --details                   print every option that the seed decides, instead of a summary (run)

Without a subcommand, --seed implies run, --file implies bugs, and anything else sweep.
The last line of sweep and bugs is `passed N of M`, that of mutants `caught N of M`.
Exit status: 0 passed, 2 safety, 3 liveness, 4 panic, 5 not deterministic, 6 simulator error.
A build that lacks a required check or mutant prints an error and exits with 6.
shrink and report exit with 0 once their output is written; replay exits like the run it replays.";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    Run,
    Sweep,
    Shrink,
    Replay,
    Report,
    Bugs,
    Mutants,
    Flight,
    /// One mutation-testing trial, run for a parent `norn-sim`.
    Hunt,
    /// One case, run for a parent `norn-sim`.
    One,
}

#[derive(Debug)]
pub struct Args {
    pub command: Command,
    /// Cases to run. `replay` takes a file instead, and `shrink` and `report` may.
    pub cases: Vec<Case>,
    /// Argument that is neither a flag nor a flag's value.
    pub file: Option<String>,
    /// Directories with recordings of members.
    pub dirs: Vec<String>,
    /// Start of the time window to show, in seconds since the first start. `until_s` is its end.
    pub from_s: f64,
    pub until_s: f64,
    pub trace: Option<String>,
    /// Directory for traces that raft's TLA+ specification can check.
    pub tla: Option<String>,
    pub out: Option<String>,
    pub recording: Option<String>,
    pub keep: Option<String>,
    pub time: Option<Duration>,
    pub runs: usize,
    pub jobs: usize,
    pub keeps_going: bool,
    pub is_quiet: bool,
    pub has_details: bool,
    /// Mutation testing: the number of trials per mutant. `budget_s`: CPU seconds per trial.
    pub starts: usize,
    pub budget_s: u64,
}

/// Limit for a range of seeds, because each seed is an element of a list.
const SEEDS_MAX: u64 = 1_000_000;

fn parse_command(subcommand: &str) -> Option<Command> {
    Some(match subcommand {
        "run" => Command::Run,
        "sweep" => Command::Sweep,
        "shrink" => Command::Shrink,
        "replay" => Command::Replay,
        "report" => Command::Report,
        "bugs" => Command::Bugs,
        "mutants" => Command::Mutants,
        "flight" => Command::Flight,
        "hunt" => Command::Hunt,
        crate::cli::launch::ONE => Command::One,
        _ => return None,
    })
}

/// Parses the command line. The error is a message for the user.
pub fn parse(args: impl Iterator<Item = String>) -> Result<Args, String> {
    let mut args = args.peekable();
    let subcommand = args.peek().and_then(|subcommand| parse_command(subcommand));
    if subcommand.is_some() {
        args.next();
    }
    let mut parsed = Args {
        command: subcommand.unwrap_or(Command::Sweep),
        cases: Vec::new(),
        file: None,
        dirs: Vec::new(),
        from_s: 0.0,
        until_s: f64::INFINITY,
        trace: None,
        tla: None,
        out: None,
        recording: None,
        keep: None,
        time: None,
        runs: 1000,
        jobs: 1,
        keeps_going: false,
        is_quiet: false,
        has_details: false,
        starts: 5,
        budget_s: 300,
    };
    let (mut case, mut seeds, mut seed_file, mut shard) = (Case::default(), None, None, None);
    let (mut has_seed, mut tier) = (false, None);
    let number = |text: &str| text.parse::<u64>().map_err(|e| format!("{text}: {e}"));
    let seconds = |text: &str| text.parse::<f64>().map_err(|e| format!("{text}: {e}"));
    while let Some(flag) = args.next() {
        let mut value = || args.next().ok_or(format!("{flag} requires a value"));
        if case.apply_flag(&flag, &mut value)? {
            has_seed |= flag == "--seed";
            tier = if flag == "--tier" { Some(case.tier) } else { tier };
            continue;
        }
        match flag.as_str() {
            "--seeds" => {
                let text = value()?;
                let (a, b) = text.split_once("..").ok_or("--seeds requires A..B")?;
                let (a, b) = (number(a)?, number(b)?);
                if b.saturating_sub(a) > SEEDS_MAX {
                    return Err(format!("--seeds {text}: over {SEEDS_MAX}"));
                }
                seeds = Some(a..b);
            }
            "--file" => seed_file = Some(value()?),
            "--shard" => shard = Some(self::parse_shard(&value()?)?),
            "--time" => parsed.time = Some(Duration::from_secs(number(&value()?)?)),
            "--from" => parsed.from_s = seconds(&value()?)?,
            "--until" => parsed.until_s = seconds(&value()?)?,
            "--keep" => parsed.keep = Some(value()?),
            "--trace" => parsed.trace = Some(value()?),
            "--tla" => parsed.tla = Some(value()?),
            "--out" => parsed.out = Some(value()?),
            "--recording" => parsed.recording = Some(value()?),
            "--runs" => parsed.runs = number(&value()?)? as usize,
            "--jobs" => parsed.jobs = number(&value()?)?.max(1) as usize,
            "--starts" => parsed.starts = number(&value()?)?.max(1) as usize,
            "--budget-s" => parsed.budget_s = number(&value()?)?,
            "--keep-going" => parsed.keeps_going = true,
            "--quiet" => parsed.is_quiet = true,
            "--details" => parsed.has_details = true,
            _ if parsed.command == Command::Flight && !flag.starts_with('-') => {
                parsed.dirs.push(flag);
            }
            _ if flag.starts_with('-') || parsed.file.is_some() => {
                return Err(format!("unknown flag {flag}"));
            }
            _ => parsed.file = Some(flag),
        }
    }
    if subcommand.is_none() {
        if let Some(word) = &parsed.file {
            return Err(format!("unknown subcommand {word}"));
        }
        parsed.command = match (&seed_file, has_seed) {
            (Some(_), _) => Command::Bugs,
            (None, true) => Command::Run,
            (None, false) => Command::Sweep,
        };
    }
    parsed.cases = match parsed.command {
        Command::Mutants => vec![case],
        Command::Flight if parsed.dirs.is_empty() => {
            return Err("flight requires the directories of the recordings".to_owned());
        }
        Command::Flight => vec![case],
        Command::Bugs => {
            let file = seed_file.unwrap_or_else(|| "sim/seeds.txt".to_owned());
            let text = std::fs::read_to_string(&file).map_err(|e| format!("{file}: {e}"))?;
            let all = parse_seed_file(&text)?;
            let cases = all.into_iter().filter(|case| tier.is_none_or(|tier| tier == case.tier));
            cases.map(|case| Case { plant: None, ..case }).collect()
        }
        Command::Sweep => {
            let seeds = seeds.unwrap_or(if has_seed { case.seed..case.seed + 1 } else { 0..100 });
            seeds.map(|seed| Case { seed, ..case.clone() }).collect()
        }
        Command::Replay => match parsed.file {
            Some(_) => Vec::new(),
            None => return Err("replay requires a file".to_owned()),
        },
        Command::Shrink | Command::Report if parsed.file.is_some() && !has_seed => Vec::new(),
        _ if !has_seed => {
            return Err(format!("{} requires --seed N", command_name(parsed.command)));
        }
        _ => vec![case],
    };
    if let Some((part, of)) = shard {
        let cases = std::mem::take(&mut parsed.cases).into_iter().enumerate();
        parsed.cases = cases.filter(|(at, _)| at % of == part).map(|(_, case)| case).collect();
    }
    // A sweep that runs no seed must not pass for success.
    if parsed.cases.is_empty() && matches!(parsed.command, Command::Sweep | Command::Bugs) {
        return Err("no seeds to run".to_owned());
    }
    if parsed.out.is_none() && parsed.command == Command::Report {
        return Err("report requires --out FILE".to_owned());
    }
    if parsed.command == Command::Report && parsed.out == parsed.file {
        return Err("--out would overwrite the case; name an HTML file".to_owned());
    }
    if parsed.file.is_some()
        && !matches!(
            parsed.command,
            Command::Replay | Command::Shrink | Command::Report | Command::Mutants
        )
    {
        return Err(format!("{} takes no file", command_name(parsed.command)));
    }
    Ok(parsed)
}

fn command_name(command: Command) -> String {
    format!("{command:?}").to_lowercase()
}

/// Parses `I/N`, where `I` counts from 1, into (index, count), where the index counts from 0.
fn parse_shard(text: &str) -> Result<(usize, usize), String> {
    let numbers = text.split_once('/').and_then(|(i, n)| Some((i.parse().ok()?, n.parse().ok()?)));
    match numbers {
        Some((part, of)) if (1..=of).contains(&part) => Ok((part - 1, of)),
        _ => Err(format!("--shard {text}: not I/N with I from 1 to N")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run_plan::case::Tier;

    fn parsed(line: &str) -> Result<Args, String> {
        parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn parses_explicit_and_implied_subcommands() {
        let args = parsed("--seed 7").unwrap();
        assert_eq!(args.command, Command::Run);
        assert_eq!(args.cases, [Case { seed: 7, ..Case::default() }]);
        let args = parsed("sweep --seeds 1..3 --tier cluster").unwrap();
        let case = |seed| Case { tier: Tier::Cluster, seed, ..Case::default() };
        assert_eq!(args.cases, [case(1), case(2)]);
        for wrong in [
            "run",
            "replay",
            "shrink",
            "report --seed 1",
            "run x --seed 1",
            "--moon",
            "swep",
            "report a --out a",
        ] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
        assert_eq!(parsed("replay x.case").unwrap().file.as_deref(), Some("x.case"));
    }

    #[test]
    fn shards_partition_seeds_and_empty_shards_fail() {
        let seeds = |line: &str| -> Vec<u64> {
            parsed(line).unwrap().cases.iter().map(|case| case.seed).collect()
        };
        assert_eq!(seeds("sweep --seeds 10..15 --shard 1/2"), [10, 12, 14]);
        assert_eq!(seeds("sweep --seeds 10..15 --shard 2/2"), [11, 13]);
        for wrong in ["--seeds 5..5", "--seeds 1..2 --shard 2/2", "--shard 0/2", "--shard 3/2"] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }
}
