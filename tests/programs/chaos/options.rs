//! The command line.

use std::fmt::{self, Display};
use std::ops::Range;
use std::path::PathBuf;

use clap::error::ErrorKind;
use norn_tests::program;

use crate::chaos::members::System;
use crate::chaos::profiles::{Profile, Size};

#[derive(clap::Args)]
pub(crate) struct Flags {
    #[command(flatten)]
    server: program::ServerFlag,
    /// A flag for the server, as in `--flag --name=value`. Repeatable
    #[arg(long, allow_hyphen_values = true)]
    flag: Vec<String>,
    #[arg(long, default_value = "mixed")]
    profile: Profile,
    #[command(flatten)]
    size: Size,
    /// An etcd that runs the same schedules (mixed)
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// A server that the members run first (mixed)
    #[arg(long)]
    upgrade_from: Option<PathBuf>,
    #[arg(long, value_parser = program::parse_range::<u64>)]
    seeds: Option<Range<u64>>,
    #[arg(long)]
    jobs: Option<usize>,
    /// Prints the details of schedules that pass, too
    #[arg(long)]
    verbose: bool,
}

/// In a mixed schedule the members mostly wait, so two cores carry this many. The other profiles
/// run one schedule by default.
const MIXED_JOBS: usize = 4;

pub(crate) struct Options {
    pub profile: Profile,
    pub size: Size,
    pub subject: System,
    /// The etcd that runs the same schedules.
    pub reference: Option<System>,
    pub is_upgrade: bool,
    pub seeds: Range<u64>,
    pub jobs: usize,
    /// Whether the details of schedules that pass are printed, too.
    pub is_verbose: bool,
}

impl Options {
    pub(crate) fn new(given: Flags) -> Result<Options, clap::Error> {
        let Flags { profile, size, etcd, upgrade_from: old_binary, verbose: is_verbose, .. } =
            given;
        let refuse =
            |reason| Err(clap::Error::raw(ErrorKind::ArgumentConflict, format!("{reason}\n")));

        let has_foreign_flag = match profile {
            Profile::Mixed => size.faults.or(size.clients).is_some(),
            _ => etcd.is_some() || old_binary.is_some(),
        };
        if has_foreign_flag || (size.megabytes.is_some() && profile != Profile::Corruption) {
            return refuse("a flag is for another profile: see --help");
        }

        let default_jobs = if profile == Profile::Mixed { MIXED_JOBS } else { 1 };
        let seeds = given.seeds.unwrap_or(1..1 + default_jobs as u64);
        let jobs = given.jobs.unwrap_or(default_jobs);
        if seeds.is_empty() || jobs == 0 || size.clients == Some(0) {
            return refuse("--seeds, --jobs and --clients must each allow at least one");
        }

        let binary = given.server.path();
        let is_upgrade = old_binary.is_some();
        let first_binary = old_binary.unwrap_or_else(|| binary.clone());
        let subject = System { binary, first_binary, flags: given.flag };
        let reference =
            etcd.map(|binary| System { first_binary: binary.clone(), binary, flags: Vec::new() });
        Ok(Options { profile, size, subject, reference, is_upgrade, seeds, jobs, is_verbose })
    }

    /// This program's command line, for one seed.
    pub(crate) fn replay_command(seed: u64) -> String {
        let mut kept = Vec::new();
        let mut arguments = std::env::args();
        while let Some(argument) = arguments.next() {
            if argument == "--seeds" {
                arguments.next();
            } else {
                kept.push(argument);
            }
        }

        format!("{} --seeds {seed}..{}", kept.join(" "), seed + 1)
    }
}

impl Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.subject.binary.display())?;
        if let Some(etcd) = &self.reference {
            write!(f, " beside {}", etcd.binary.display())?;
        }
        write!(f, ", profile {:?}, seeds {:?}", self.profile, self.seeds)
    }
}
