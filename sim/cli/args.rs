//! The command line.

use std::ops::Range;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::error::ErrorKind;
use clap::{Parser, ValueEnum};
use norn_command::range::parse_range;

use crate::run_plan::case::{Case, parse_seed_file};
use crate::run_plan::choice_syntax::fault_names;

const AFTER_HELP: &str = "\
Without a command, --seed implies run, --file implies bugs, and anything else sweep.
The last line of sweep and bugs is `passed N of M`, that of mutants `caught N of M`.
Exit status: 0 passed, 2 safety, 3 liveness, 4 panic, 5 not deterministic, 6 simulator error.
A build that lacks a required check or mutant prints an error and exits with 6.
shrink and report exit with 0 once their output is written; replay exits like the run it replays,
and so with 0 after a fix.";

/// Limit for a range of seeds, because each seed is an element of a list.
const SEEDS_MAX: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Command {
    /// --seed N: run one seed, and describe its setup and result
    Run,
    /// --seeds A..B: run a range of seeds
    Sweep,
    /// --seeds A..B: list what these seeds never reach, send, receive or overlap
    Coverage,
    /// --seed N or FILE: write the smallest run that violates the same invariant
    Shrink,
    /// FILE: rerun a saved failure; its trace must match
    Replay,
    /// --seed N or FILE, and --out PAGE.html: write a run's timeline as an HTML page
    Report,
    /// rerun the regression seeds of --file. With --plant: rerun that mutant's case with its bug
    Bugs,
    /// mutation testing: every mutant, or that of --plant, must be detected. With a FILE: replace
    /// its regression cases that no longer fail with their mutant
    Mutants,
    /// DIR...: replay recordings of `nornd --flight-recorder`, one directory per member
    Flight,
    /// One mutation-testing trial, run for a parent `norn-sim`.
    #[value(hide = true)]
    Hunt,
    /// One case, run for a parent `norn-sim`.
    #[value(hide = true)]
    One,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Text,
    /// one object on a line for each seed, and nothing else
    Json,
}

/// Runs whole clusters of Norn in a deterministic simulation
#[derive(Debug, Parser)]
#[command(name = "norn-sim", args_override_self = true, after_help = AFTER_HELP)]
pub(crate) struct Args {
    #[arg(value_name = "COMMAND")]
    named_command: Option<Command>,
    /// A saved failure, a file of regression cases, or the directories of recordings
    #[arg(value_name = "PATH")]
    pub(crate) paths: Vec<String>,
    /// Cases to run. `replay` takes a file instead, and `shrink` and `report` may.
    #[arg(skip)]
    pub(crate) cases: Vec<Case>,

    /// The seeds to run (sweep, coverage; 0..100)
    #[arg(long, value_name = "A..B", value_parser = parse_range::<u64>, help_heading = "What to run")]
    seeds: Option<Range<u64>>,
    /// The regression cases (bugs; sim/seeds.txt)
    #[arg(long = "file", value_name = "FILE", help_heading = "What to run")]
    seed_file: Option<String>,
    /// Run only the seeds whose index is I-1 modulo N (sweep, bugs)
    #[arg(long, value_name = "I/N", value_parser = parse_shard, help_heading = "What to run")]
    shard: Option<(usize, usize)>,

    /// Number of processes or threads (sweep, bugs)
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = positive())]
    pub(crate) jobs: usize,
    /// Start no run after this time (sweep, coverage, shrink)
    #[arg(long, value_name = "SECONDS", value_parser = |text: &str| text.parse().map(Duration::from_secs))]
    pub(crate) time: Option<Duration>,
    /// Save a file for every failure (sweep, bugs)
    #[arg(long, value_name = "DIR")]
    pub(crate) keep: Option<String>,
    /// Continue after a failure (sweep, bugs)
    #[arg(long = "keep-going")]
    pub(crate) keeps_going: bool,
    /// Maximum number of runs (shrink)
    #[arg(long, value_name = "N", default_value_t = 1000)]
    pub(crate) runs: usize,
    /// The file to write (shrink, report, flight)
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<String>,
    /// Write every event as a line (run, replay, flight)
    #[arg(long, value_name = "FILE")]
    pub(crate) trace: Option<String>,
    /// Only write Raft traces for TLA+ validation (run, sweep; core tier)
    #[arg(long, value_name = "DIR")]
    pub(crate) tla: Option<String>,
    /// Start of the time window to show, in seconds from the first start (flight)
    #[arg(long = "from", value_name = "S", default_value_t = 0.0, allow_negative_numbers = true)]
    pub(crate) from_s: f64,
    /// End of that window (flight)
    #[arg(long = "until", value_name = "S", default_value_t = f64::INFINITY)]
    pub(crate) until_s: f64,
    /// Trials per mutant, each with its own seeds (mutants)
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = positive())]
    pub(crate) starts: usize,
    /// CPU seconds per trial (mutants)
    #[arg(long, value_name = "N", default_value_t = 300)]
    pub(crate) budget_s: u64,
    /// How to print the result of each seed (run, sweep, bugs)
    #[arg(long, value_enum, default_value_t = Format::Text)]
    pub(crate) format: Format,
    /// Also write the results as JUnit XML (run, sweep, bugs)
    #[arg(long, value_name = "FILE")]
    pub(crate) junit: Option<String>,
    /// Print only failures and totals
    #[arg(long = "quiet")]
    pub(crate) is_quiet: bool,
    /// Print every option that the seed decides, instead of a summary (run)
    #[arg(long = "details")]
    pub(crate) has_details: bool,
    /// The file to write the run's recording to, for a parent `norn-sim`.
    #[arg(long, hide = true)]
    pub(crate) recording: Option<String>,

    #[command(flatten)]
    case: CaseFlags,
}

// The flags that describe a case. A doc comment would replace the description of the program.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "What to run")]
pub(crate) struct CaseFlags {
    /// The seed of one run
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// core: nodes in one thread (default). cluster: whole servers under madsim
    #[arg(long)]
    tier: Option<String>,
    /// swarm: a random subset of the fault kinds (default)
    /// calm: no faults
    /// storm: every kind of fault of the seed's focus
    /// ruin: more faults than a cluster can survive
    /// client: like storm, with requests made by norn-client
    /// busy: no faults, and clients that never pause
    #[arg(long, value_name = "NAME", verbatim_doc_comment)]
    profile: Option<String>,
    /// The number of members: 1 to 7
    #[arg(long, value_name = "N")]
    members: Option<String>,
    #[arg(long, value_name = "LIST", help = format!("The only kinds of faults: {}", fault_names()))]
    faults: Option<String>,
    /// The simulated time with faults, such as 10m: 1s to 1h. The recovery follows
    #[arg(long, value_name = "TIME")]
    duration: Option<String>,
    /// Inject a bug into the harness, so that some seeds fail (core tier)
    #[arg(long, value_name = "NAME")]
    bug: Option<String>,
    /// Enable a mutant: see docs/internals/simulator/mutants.md
    #[arg(long, value_name = "NAME")]
    plant: Option<String>,
    /// What to omit, in the syntax of a shrunk case; off=cluster leaves the component runs
    #[arg(long, value_name = "WHAT")]
    less: Option<String>,
}

impl CaseFlags {
    pub(crate) fn to_case(&self) -> Result<Case, String> {
        let mut case = Case::default();

        for (flag, value) in self.given() {
            case.apply_flag(flag, || Ok(value))?;
        }
        Ok(case)
    }

    /// The flags on the command line, with their values.
    fn given(&self) -> Vec<(&'static str, String)> {
        let CaseFlags { seed, tier, profile, members, faults, duration, bug, plant, less } = self;
        let seed = seed.map(|seed| seed.to_string());

        let all = [
            ("--seed", &seed),
            ("--tier", tier),
            ("--profile", profile),
            ("--members", members),
            ("--faults", faults),
            ("--duration", duration),
            ("--bug", bug),
            ("--plant", plant),
            ("--less", less),
        ];
        all.into_iter().filter_map(|(flag, value)| Some((flag, value.clone()?))).collect()
    }
}

impl Args {
    /// Parses a command line that begins with the program's name.
    pub(crate) fn read(words: impl IntoIterator<Item = String>) -> Result<Args, clap::Error> {
        let mut args = Args::try_parse_from(words)?;

        let cases =
            args.check_paths().and_then(|()| args.check_flags()).and_then(|()| args.select_cases());
        let usage_error =
            |text| clap::Error::raw(ErrorKind::ValueValidation, format!("{text}\nsee --help\n"));
        args.cases = cases.map_err(usage_error)?;
        Ok(args)
    }

    pub(crate) fn command(&self) -> Command {
        self.named_command.unwrap_or(match (&self.seed_file, self.case.seed) {
            (Some(_), _) => Command::Bugs,
            (None, Some(_)) => Command::Run,
            (None, None) => Command::Sweep,
        })
    }

    /// The file after the command.
    pub(crate) fn file(&self) -> Option<&String> {
        self.paths.first()
    }

    /// The mutant that `--plant` names.
    pub(crate) fn mutant(&self) -> Option<&str> {
        self.case.plant.as_deref()
    }

    /// Whether `--tier`, if it is given, names the tier of a regression case.
    pub(crate) fn selects_tier_of(&self, case: &Case) -> bool {
        self.case.tier.as_ref().is_none_or(|tier| tier == case.tier.name())
    }

    fn command_name(&self) -> String {
        format!("{:?}", self.command()).to_lowercase()
    }

    fn check_paths(&self) -> Result<(), String> {
        use Command::{Flight, Mutants, Replay, Report, Shrink};

        match (self.command(), &self.paths[..]) {
            (Flight, []) => Err("flight requires the directories of the recordings".to_owned()),
            (Replay, []) => Err("replay requires a file".to_owned()),
            (Report, _) if self.out.is_none() => Err("report requires --out FILE".to_owned()),
            (Report, _) if self.out.as_ref() == self.file() => {
                Err("--out would overwrite the case; name an HTML file".to_owned())
            }
            (Flight, _) | (_, []) | (Replay | Shrink | Report | Mutants, [_]) => Ok(()),
            (_, [.., extra]) => Err(format!("{} does not take {extra}", self.command_name())),
        }
    }

    /// Whether a program reads the results.
    pub(crate) fn has_result_format(&self) -> bool {
        self.format != Format::Text || self.junit.is_some()
    }

    /// Refuses flags that the command would ignore.
    fn check_flags(&self) -> Result<(), String> {
        use Command::{Bugs, Coverage, Run, Sweep};

        let command = self.command();
        let name = self.command_name();
        let has_range = matches!(command, Sweep | Coverage);

        if let Some(flag) = self.ignored_case_flag() {
            Err(format!("{name} runs given cases, so it takes no {flag}"))
        } else if let Some((flag, commands)) = self.ignored_output_flag() {
            Err(format!("{name} takes no {flag}: use {commands}"))
        } else if self.seeds.is_some() && !has_range {
            Err(format!("{name} takes no --seeds: use sweep"))
        } else if self.seeds.is_some() && self.case.seed.is_some() {
            Err("give either --seed or --seeds".to_owned())
        } else if self.shard.is_some() && !has_range && command != Bugs {
            Err(format!("{name} takes no --shard: use sweep or bugs"))
        } else if self.seed_file.is_some() && command != Bugs {
            Err(format!("{name} takes no --file: use bugs"))
        } else if self.has_result_format() && !matches!(command, Run | Sweep | Bugs) {
            Err(format!("{name} takes neither --format json nor --junit"))
        } else if self.has_result_format() && (self.trace.is_some() || self.tla.is_some()) {
            Err("--trace and --tla need a run without --format json and --junit".to_owned())
        } else {
            Ok(())
        }
    }

    /// A flag that names an output which the command does not write, and the commands that do.
    fn ignored_output_flag(&self) -> Option<(&'static str, &'static str)> {
        use Command::{Bugs, Flight, Replay, Report, Run, Shrink, Sweep};

        let command = self.command();
        // A run whose result a program reads is a sweep of one seed.
        let is_sweep = matches!(command, Sweep | Bugs) || self.has_result_format();

        if self.out.is_some() && !matches!(command, Shrink | Report | Flight) {
            Some(("--out", "shrink, report or flight"))
        } else if self.trace.is_some() && !matches!(command, Run | Replay | Flight) {
            Some(("--trace", "run, replay or flight"))
        } else if self.tla.is_some() && !matches!(command, Run | Sweep) {
            Some(("--tla", "run or sweep"))
        } else if self.keep.is_some() && !is_sweep {
            Some(("--keep", "sweep or bugs"))
        } else {
            None
        }
    }

    /// A flag that describes a case, although the command has its cases from elsewhere.
    fn ignored_case_flag(&self) -> Option<&'static str> {
        let has_file = self.file().is_some();
        let honoured: &[&str] = match self.command() {
            Command::Bugs => &["--tier", "--plant"],
            Command::Mutants if has_file => &["--tier", "--plant"],
            Command::Mutants | Command::Flight => &["--plant"],
            _ if has_file => &[],
            _ => return None,
        };

        let mut given = self.case.given().into_iter().map(|(flag, _)| flag);
        given.find(|flag| !honoured.contains(flag))
    }

    fn select_cases(&self) -> Result<Vec<Case>, String> {
        let case = self.case.to_case()?;
        let has_seed = self.case.seed.is_some();

        let cases = match self.command() {
            Command::Bugs => self.regression_cases()?,
            Command::Sweep | Command::Coverage => {
                let default =
                    if has_seed { case.seed..case.seed.saturating_add(1) } else { 0..100 };
                let seeds = self.seeds.clone().unwrap_or(default);
                if seeds.end.saturating_sub(seeds.start) > SEEDS_MAX {
                    return Err(format!("--seeds {seeds:?}: over {SEEDS_MAX}"));
                }

                let cases: Vec<Case> = seeds.map(|seed| Case { seed, ..case.clone() }).collect();
                cases.iter().try_for_each(Case::check)?;
                cases
            }
            Command::Mutants | Command::Flight => return Ok(vec![case]),
            _ if self.file().is_some() => return Ok(Vec::new()),
            // A parent has checked the case, or has read it from a file.
            Command::One | Command::Hunt if has_seed => return Ok(vec![case]),
            _ if has_seed => return case.check().map(|()| vec![case]),
            Command::Run if !case.choices.is_empty() => return case.check().map(|()| vec![case]),
            _ => return Err(format!("{} requires --seed N", self.command_name())),
        };

        // A sweep that runs no seed must not pass for success.
        let (index, count) = self.shard.unwrap_or((0, 1));
        let cases: Vec<Case> = cases.into_iter().skip(index).step_by(count).collect();
        if cases.is_empty() { Err("no seeds to run".to_owned()) } else { Ok(cases) }
    }

    /// The cases of `--file`. With `--tier`, only those of that tier. With `--plant`, only those of
    /// that mutant, which stays enabled so that they show its bug.
    fn regression_cases(&self) -> Result<Vec<Case>, String> {
        let file = self.seed_file.as_deref().unwrap_or("sim/seeds.txt");
        let text = norn_go::text::read_file(file).map_err(|error| format!("{file}: {error}"))?;

        let mut cases = parse_seed_file(&text)?;
        cases.retain(|case| self.selects_tier_of(case));

        if let Some(name) = self.mutant() {
            cases.retain(|case| case.mutant.as_deref() == Some(name));
            if cases.is_empty() {
                return Err(format!("{file}: no case has @plant={name}; use mutants --plant"));
            }
            return Ok(cases);
        }

        // Regression cases must pass, so they run without their mutants.
        Ok(cases.into_iter().map(|case| Case { mutant: None, ..case }).collect())
    }
}

fn positive() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..)
}

/// Parses `I/N`, where `I` counts from 1, into (index, count), where the index counts from 0.
fn parse_shard(text: &str) -> Result<(usize, usize), &'static str> {
    let numbers = text.split_once('/').and_then(|(i, n)| Some((i.parse().ok()?, n.parse().ok()?)));
    match numbers {
        Some((part, of)) if (1..=of).contains(&part) => Ok((part - 1, of)),
        _ => Err("not I/N with I from 1 to N"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run_plan::case::Tier;

    /// Cargo runs the tests in the package's directory.
    const SEED_FILE: &str = "seeds.txt";

    fn parsed(line: &str) -> Result<Args, clap::Error> {
        Args::read(format!("norn-sim {line}").split_whitespace().map(str::to_owned))
    }

    #[test]
    fn parses_explicit_and_implied_subcommands() {
        let args = parsed("--seed 7").unwrap();
        assert_eq!(args.command(), Command::Run);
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
        assert_eq!(parsed("replay x.case").unwrap().paths, ["x.case"]);
    }

    #[test]
    fn scenario_that_cannot_be_honoured_is_refused() {
        for (wrong, remedy) in [
            ("run --members 8", "1 to 7"),
            ("run --duration 600", "with a unit"),
            ("run --duration 2h", "1s to 1h"),
            ("run --faults partitions", "clock-skew, partition"),
            ("run --faults partition,", "is none of"),
            ("run --faults none,crash", "cannot be combined"),
            ("run --faults partition --members 1", "at least 2 members"),
            ("sweep --faults rolling-restart", "--tier cluster"),
            ("sweep --faults crash --profile calm", "has no faults"),
            ("sweep --faults disk-corruption,membership-change", "choose"),
            ("run --seed 1 --less nodes=7", "use --members"),
            ("sweep --less us=600000000", "use --members and --duration"),
            ("run --members 3 --less off=cluster", "need the cluster"),
            ("replay x.case --members 3", "takes no --members"),
            ("shrink --seed 1 --format json", "neither"),
            ("run --seed 1 --less run=999", "has the small simulations 0 to"),
        ] {
            let error = parsed(wrong).unwrap_err().to_string();
            assert!(error.contains(remedy), "{wrong}: {error}");
        }
    }

    #[test]
    fn flag_that_the_command_would_ignore_is_refused() {
        for (wrong, remedy) in [
            ("replay x.case --plant VoteTwice", "takes no --plant"),
            ("shrink x.case --tier cluster", "takes no --tier"),
            ("report x.case --out x.html --seed 2", "takes no --seed"),
            ("bugs --profile storm", "takes no --profile"),
            ("mutants --tier cluster", "takes no --tier"),
            ("run --members 3 --seeds 0..10", "use sweep"),
            ("sweep --seed 3 --seeds 0..10", "either"),
            ("run --seed 1 --shard 1/2", "takes no --shard"),
            ("sweep --file x.txt", "use bugs"),
        ] {
            let error = parsed(wrong).unwrap_err().to_string();
            assert!(error.contains(remedy), "{wrong}: {error}");
        }
    }

    #[test]
    fn output_that_the_command_would_not_write_is_refused() {
        for (wrong, remedy) in [
            ("run --seed 1 --out x.html", "takes no --out: use shrink, report"),
            ("replay x.case --tla traces", "takes no --tla: use run or sweep"),
            ("shrink x.case --trace x.txt", "takes no --trace: use run, replay"),
            ("sweep --trace x.txt", "takes no --trace"),
            ("run --seed 1 --keep failures", "takes no --keep: use sweep"),
        ] {
            let error = parsed(wrong).unwrap_err().to_string();
            assert!(error.contains(remedy), "{wrong}: {error}");
        }

        assert!(parsed("run --seed 1 --format json --keep failures").is_ok());
    }

    #[test]
    fn tier_selects_among_regression_cases() {
        let cluster = Case { tier: Tier::Cluster, ..Case::default() };
        let is_selected = |line: &str| parsed(line).unwrap().selects_tier_of(&cluster);

        assert!(is_selected("mutants seeds.txt"));
        assert!(is_selected("mutants seeds.txt --tier cluster"));
        assert!(!is_selected("mutants seeds.txt --tier core"));
    }

    #[test]
    fn regression_case_keeps_its_mutant_only_on_request() {
        let all = parsed(&format!("bugs --file {SEED_FILE}")).unwrap();
        assert!(all.cases.iter().all(|case| case.mutant.is_none()));

        let error = parsed(&format!("bugs --file {SEED_FILE} --plant Unknown")).unwrap_err();
        assert!(error.to_string().contains("no case has @plant=Unknown"), "{error}");
    }

    #[test]
    fn every_bug_of_the_manual_has_a_regression_case() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/internals/simulator/bugs.md");
        let page = std::fs::read_to_string(path).unwrap();

        let commands = page.split("`cargo sim bugs --plant ").skip(1);
        let names: Vec<&str> = commands.filter_map(|rest| rest.split('`').next()).collect();
        assert_eq!(names.len(), 10, "{names:?}");

        for name in names {
            let args = parsed(&format!("bugs --file {SEED_FILE} --plant {name}")).unwrap();
            assert!(args.cases.iter().all(|case| case.mutant.as_deref() == Some(name)), "{name}");
        }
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
