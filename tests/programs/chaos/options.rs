//! The command line.

use std::fmt::{self, Display};
use std::ops::Range;
use std::path::PathBuf;

use norn_tests::program::{self, CommandLine, UsageError};

use crate::members::System;
use crate::profiles::{Profile, Size};

pub(crate) const USAGE: &str = "\
usage: norn-chaos [COMMON] [--etcd PATH] [--upgrade-from PATH]
       norn-chaos [COMMON] --profile heavy|auto|kubernetes [--faults N] [--clients N]
       norn-chaos [COMMON] --profile corruption [--faults N] [--clients N] [--megabytes N]
COMMON: [--server PATH] [--seeds A..B] [--jobs N] [--verbose] [--flag --SERVER-FLAG=V]...";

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
    pub(crate) fn parse(args: &mut CommandLine) -> Result<Options, UsageError> {
        let flags = args.values("--flag")?;
        let profile = args.value_with("--profile", Profile::parse)?.unwrap_or(Profile::Mixed);
        let is_verbose = args.flag("--verbose");

        let default_jobs = if profile == Profile::Mixed { MIXED_JOBS } else { 1 };
        let seeds = args.range("--seeds")?.unwrap_or(1..1 + default_jobs as u64);
        let jobs = args.number("--jobs", default_jobs)?;

        // A flag that the profile does not have stays unconsumed, and is rejected as unknown.
        let mut size = Size::default();
        let mut etcd: Option<PathBuf> = None;
        let mut old_binary: Option<PathBuf> = None;
        if profile == Profile::Mixed {
            etcd = args.value("--etcd")?;
            old_binary = args.value("--upgrade-from")?;
        } else {
            size.faults = args.value("--faults")?;
            size.clients = args.value("--clients")?;
        }
        if profile == Profile::Corruption {
            size.megabytes = args.value("--megabytes")?;
        }

        if seeds.is_empty() || jobs == 0 || size.clients == Some(0) {
            let reason = "--seeds, --jobs and --clients must each allow at least one";
            return Err(UsageError::Rejected(reason.to_owned()));
        }

        let binary = program::server(args)?;
        let is_upgrade = old_binary.is_some();
        let first_binary = old_binary.unwrap_or_else(|| binary.clone());
        let subject = System { binary, first_binary, flags };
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
