//! The command line.

use std::ops::Range;
use std::time::Duration;

use norn_command::command_line::{CommandLine, UsageError};

use crate::run_plan::case::{Case, Tier, parse_seed_file};

pub const USAGE: &str = "\
usage: norn-sim run --seed N             run one seed, and describe its setup and result
       norn-sim sweep --seeds A..B       run a range of seeds
       norn-sim coverage --seeds A..B    list what these seeds never reach, send, receive or overlap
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
                              storm: every kind of fault of the seed's focus
                              ruin: more faults than a cluster can survive
                              client: like storm, with requests made by norn-client
                              busy: no faults, and clients that never pause
  --bug NAME                  inject a bug into the harness, so that some seeds fail (core tier)
  --plant NAME                enable a mutant: see docs/internals/simulator/mutants.md
  --less WHAT                 what to omit, in the syntax of a shrunk case; off=cluster leaves the component runs
How:
  --jobs N                    number of processes or threads (sweep, bugs)
  --shard I/N                 run only the seeds whose index is I-1 modulo N (sweep, bugs)
  --time SECONDS              start no run after this time (sweep, coverage, shrink)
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
pub fn parse(words: impl Iterator<Item = String>) -> Result<Args, String> {
    read(CommandLine::new(words)).map_err(|error| error.to_string())
}

impl Args {
    /// The mutant that `--plant` names.
    pub(crate) fn mutant(&self) -> Option<&str> {
        self.cases.first()?.mutant.as_deref()
    }
}

/// Consumes the flags that describe a case.
pub(crate) fn read_case(line: &mut CommandLine) -> Result<Case, UsageError> {
    let mut case = Case::default();

    for flag in ["--seed", "--tier", "--profile", "--bug", "--plant", "--less"] {
        for value in line.values(flag)? {
            case.apply_flag(flag, || Ok(value)).map_err(UsageError::Rejected)?;
        }
    }
    Ok(case)
}

fn reject<T>(message: impl Into<String>) -> Result<T, UsageError> {
    Err(UsageError::Rejected(message.into()))
}

fn read(mut line: CommandLine) -> Result<Args, UsageError> {
    let subcommand = line.subcommand(parse_command);
    let selection = Selection::read(&mut line)?;
    let implied = match (&selection.seed_file, selection.has_seed) {
        (Some(_), _) => Command::Bugs,
        (None, true) => Command::Run,
        (None, false) => Command::Sweep,
    };

    let mut args = Args {
        command: subcommand.unwrap_or(implied),
        cases: Vec::new(),
        file: None,
        dirs: Vec::new(),
        from_s: line.number("--from", 0.0)?,
        until_s: line.number("--until", f64::INFINITY)?,
        trace: line.value("--trace")?,
        tla: line.value("--tla")?,
        out: line.value("--out")?,
        recording: line.value("--recording")?,
        keep: line.value("--keep")?,
        time: line.value("--time")?.map(Duration::from_secs),
        runs: line.number("--runs", 1000)?,
        jobs: line.number::<usize>("--jobs", 1)?.max(1),
        starts: line.number::<usize>("--starts", 5)?.max(1),
        budget_s: line.number("--budget-s", 300)?,
        keeps_going: line.flag("--keep-going"),
        is_quiet: line.flag("--quiet"),
        has_details: line.flag("--details"),
    };

    let operands = line.into_operands()?;
    match (args.command, &operands[..]) {
        (Command::Flight, []) => {
            return reject("flight requires the directories of the recordings");
        }
        (Command::Flight, dirs) => args.dirs = dirs.to_vec(),
        (_, []) => {}
        (_, [word, ..]) if subcommand.is_none() => {
            return reject(format!("unknown subcommand {word}"));
        }
        (_, [_, extra, ..]) => return Err(UsageError::UnknownFlag(extra.clone())),
        (Command::Replay | Command::Shrink | Command::Report | Command::Mutants, [file]) => {
            args.file = Some(file.clone());
        }
        (command, [_]) => return reject(format!("{} takes no file", command_name(command))),
    }

    args.cases = selection.into_cases(args.command, args.file.is_some())?;

    if args.command == Command::Report && args.out.is_none() {
        return reject("report requires --out FILE");
    }
    if args.command == Command::Report && args.out == args.file {
        return reject("--out would overwrite the case; name an HTML file");
    }
    Ok(args)
}

/// The flags that select the cases to run.
struct Selection {
    case: Case,
    has_seed: bool,
    /// The tier, if one is given.
    tier: Option<Tier>,
    seeds: Option<Range<u64>>,
    seed_file: Option<String>,
    shard: Option<(usize, usize)>,
}

impl Selection {
    fn read(line: &mut CommandLine) -> Result<Selection, UsageError> {
        let has_seed = line.has("--seed");
        let has_tier = line.has("--tier");
        let case = read_case(line)?;

        let seeds = line.range::<u64>("--seeds")?;
        if let Some(seeds) = &seeds
            && seeds.end.saturating_sub(seeds.start) > SEEDS_MAX
        {
            return reject(format!("--seeds {seeds:?}: over {SEEDS_MAX}"));
        }

        let tier = has_tier.then_some(case.tier);
        let seed_file = line.value("--file")?;
        let shard = line.value::<String>("--shard")?.as_deref().map(parse_shard).transpose()?;
        Ok(Selection { case, has_seed, tier, seeds, seed_file, shard })
    }

    fn into_cases(self, command: Command, has_file: bool) -> Result<Vec<Case>, UsageError> {
        let Selection { case, has_seed, tier, seeds, seed_file, shard } = self;

        let cases = match command {
            Command::Mutants | Command::Flight => vec![case],
            Command::Bugs => {
                let file = seed_file.unwrap_or_else(|| "sim/seeds.txt".to_owned());
                let text = norn_go::text::read_file(&file)
                    .or_else(|error| reject(format!("{file}: {error}")))?;
                let all = parse_seed_file(&text).map_err(UsageError::Rejected)?;

                // Regression cases must pass, so they run without their mutants.
                let cases = all.into_iter().map(|case| Case { mutant: None, ..case });
                cases.filter(|case| tier.is_none_or(|tier| tier == case.tier)).collect()
            }
            Command::Sweep => {
                let seeds =
                    seeds.unwrap_or(if has_seed { case.seed..case.seed + 1 } else { 0..100 });
                seeds.map(|seed| Case { seed, ..case.clone() }).collect()
            }
            Command::Replay if has_file => Vec::new(),
            Command::Replay => return reject("replay requires a file"),
            Command::Shrink | Command::Report if has_file && !has_seed => Vec::new(),
            _ if !has_seed => {
                return reject(format!("{} requires --seed N", command_name(command)));
            }
            _ => vec![case],
        };

        let (index, count) = shard.unwrap_or((0, 1));
        let cases: Vec<Case> = cases.into_iter().skip(index).step_by(count).collect();
        // A sweep that runs no seed must not pass for success.
        if cases.is_empty() && matches!(command, Command::Sweep | Command::Bugs) {
            return reject("no seeds to run");
        }
        Ok(cases)
    }
}

fn command_name(command: Command) -> String {
    format!("{command:?}").to_lowercase()
}

/// Parses `I/N`, where `I` counts from 1, into (index, count), where the index counts from 0.
fn parse_shard(text: &str) -> Result<(usize, usize), UsageError> {
    let numbers = text.split_once('/').and_then(|(i, n)| Some((i.parse().ok()?, n.parse().ok()?)));
    match numbers {
        Some((part, of)) if (1..=of).contains(&part) => Ok((part - 1, of)),
        _ => reject(format!("--shard {text}: not I/N with I from 1 to N")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
