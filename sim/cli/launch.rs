//! Launcher: runs cases in processes of their own. The cluster tier needs a program built with
//! `--cfg madsim`, in a directory beside the others. For the core tier, this program starts itself.

use std::ffi::OsStr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use norn_harness::case_result::CaseResult;
use norn_harness::failure::Failure;
use norn_harness::report::{RunStatus, Stats, parse_invariant};
use norn_harness::tally::EventCounts;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use rustix::time::ClockId;

use crate::event_log::verdict::describe_failure;
use crate::run_plan::case::Case;

const CLUSTER: &str = "norn-sim-cluster";
/// Names a program of the cluster tier that is already built, as in CI.
const CLUSTER_VARIABLE: &str = "NORN_SIM_CLUSTER";
const CORE: &str = "norn-sim";
/// Directory of this package in the checkout that it was built from.
const SIM_DIR: &str = env!("CARGO_MANIFEST_DIR");
/// Build directory of the core tier with mutants.
const MUTANTS_DIR: &str = "planted";
/// Build directory of the core tier with Raft tracing.
const TRACED_DIR: &str = "traced";

/// Command that makes `norn-sim` run one case for another `norn-sim`.
pub(crate) const ONE: &str = "one";

/// CPU time after which a run counts as hung: several times that of the longest seed in a debug
/// build.
const CPU_SECONDS_MAX: u64 = 600;

/// Makes this process end if its case hangs, so that its [`Launcher`] gets a verdict.
pub(crate) fn limit_cpu_time() -> Result<(), String> {
    let limits = getrlimit(Resource::Cpu);
    let current = Some(limits.current.map_or(CPU_SECONDS_MAX, |limit| limit.min(CPU_SECONDS_MAX)));
    setrlimit(Resource::Cpu, Rlimit { current, ..limits })
        .map_err(|error| format!("cannot limit the CPU time: {error}"))
}

/// The CPU time of this process or thread, in microseconds.
pub(crate) fn cpu_us(clock: ClockId) -> u64 {
    let cpu = rustix::time::clock_gettime(clock);
    cpu.tv_sec.cast_unsigned() * 1_000_000 + cpu.tv_nsec.cast_unsigned() / 1000
}

/// A program that runs one case.
#[derive(Debug)]
pub(crate) struct Launcher {
    program: PathBuf,
    subcommand: Option<&'static str>,
}

impl Launcher {
    /// This program itself, for the core tier.
    ///
    /// # Errors
    /// The path of the current executable is unavailable.
    pub(crate) fn own() -> Result<Launcher, String> {
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        Ok(Launcher { program, subcommand: Some(ONE) })
    }

    /// Builds the program of the cluster tier. If `with_mutants` is set, it includes the mutants.
    ///
    /// # Errors
    /// Cargo failed or could not be started.
    pub(crate) fn build(with_mutants: bool) -> Result<Launcher, String> {
        if !with_mutants && let Some(program) = std::env::var_os(CLUSTER_VARIABLE) {
            return Ok(Launcher { subcommand: None, program: program.into() });
        }

        let (sim, dir) = match with_mutants {
            true => (mutated_sim()?, "madsim-planted"),
            false => (SIM_DIR.into(), "madsim"),
        };
        Ok(Launcher { subcommand: None, program: build(&sim, CLUSTER, dir, "--cfg madsim", &[])? })
    }

    /// Builds the core tier with mutants that can be enabled at run time.
    ///
    /// # Errors
    /// Cargo failed or could not be started.
    pub(crate) fn build_planted_core() -> Result<Launcher, String> {
        Ok(Launcher {
            subcommand: Some(ONE),
            program: build(&mutated_sim()?, CORE, MUTANTS_DIR, "", &[])?,
        })
    }

    /// Builds the core tier with Raft tracing.
    ///
    /// # Errors
    /// Cargo failed or could not be started.
    pub(crate) fn build_traced_core() -> Result<Launcher, String> {
        let program = build(SIM_DIR.as_ref(), CORE, TRACED_DIR, "", &["raft-trace"])?;
        Ok(Launcher { subcommand: None, program })
    }

    pub(crate) fn program(&self) -> &Path {
        &self.program
    }

    /// Runs a case. `recording`: file for a record of all its events.
    ///
    /// # Errors
    /// The program cannot be started, or exited without a result.
    pub(crate) fn run(&self, case: &Case, recording: Option<&Path>) -> Result<CaseResult, String> {
        match recording {
            Some(file) => self.run_with(case, &["--recording".as_ref(), file.as_ref()]),
            None => self.run_with(case, &[]),
        }
    }

    pub(super) fn run_with(&self, case: &Case, flags: &[&OsStr]) -> Result<CaseResult, String> {
        let mut command = Command::new(&self.program);
        command.args(self.subcommand).args(case.flags()).args(flags);

        let name = self.program.display();
        let output = command.output().map_err(|error| format!("{name}: {error}"))?;
        let stdout = String::from_utf8_lossy(&output.stdout);

        let mut text = String::new();
        let mut stats = None;
        let mut tally = None;
        let mut invariant = None;
        for line in stdout.lines() {
            if let Some(found) = Stats::parse(line) {
                stats = Some(found);
            } else if let Some(found) = EventCounts::parse(line) {
                tally = Some(found);
            } else {
                invariant = invariant.or(parse_invariant(line).map(str::to_owned));
                text += line;
                text.push('\n');
            }
        }

        if output.status.signal() == Some(Signal::XCPU.as_raw()) {
            return Ok(hung_result(case.seed, text));
        }

        let (Some(stats), Some(tally)) = (stats, tally) else {
            let errors = String::from_utf8_lossy(&output.stderr);
            let seed = case.seed;
            return Err(format!("seed {seed}: no result, {}\n{text}{errors}", output.status));
        };

        let exit = output.status.code().map_or(RunStatus::Harness, RunStatus::from_code);
        Ok(CaseResult { exit, stats, tally, invariant, text })
    }
}

/// The result of a run that has used up its CPU time. `text` is its output until then.
fn hung_result(seed: u64, mut text: String) -> CaseResult {
    let failure = Failure::new(
        "Every run terminates.",
        format!("no verdict after {CPU_SECONDS_MAX} CPU seconds"),
    );
    let exit = describe_failure(seed, Some(&failure), &mut text);

    CaseResult {
        exit,
        stats: Stats::default(),
        tally: EventCounts::default(),
        invariant: Some(failure.invariant.to_owned()),
        text,
    }
}

/// Builds a program with flags and features of its own, in a directory beside the others.
fn build(
    sim: &Path,
    program: &str,
    dir: &str,
    flags: &str,
    features: &[&str],
) -> Result<PathBuf, String> {
    let target = builds()?.join(dir);
    let (profile, out_dir) = profile();

    eprintln!("building {program} (RUSTFLAGS=\"{flags}\")");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let status = Command::new(cargo)
        .args(["build", "--profile", profile, "--bin", program])
        .arg("--manifest-path")
        .arg(sim.join("Cargo.toml"))
        .arg("--features")
        .arg(features.join(","))
        .arg("--target-dir")
        .arg(&target)
        // Cargo prefers this variable to RUSTFLAGS. With a value from the caller, it would build
        // something else, and the program would not be found.
        .env_remove("CARGO_ENCODED_RUSTFLAGS")
        .env("RUSTFLAGS", flags)
        .stdout(Stdio::null())
        .status()
        .map_err(|error| format!("cargo: {error}"))?;

    if !status.success() {
        return Err(format!("building {program}: {status}"));
    }
    Ok(target.join(out_dir).join(program))
}

/// Cargo's profile for these builds, and its output directory. If this program is a debug
/// build, as after `cargo test`, so are they: they build in half the time, which matters more for a
/// short run than speed.
fn profile() -> (&'static str, &'static str) {
    let own = std::env::current_exe().unwrap_or_default();
    let is_debug =
        own.parent().is_some_and(|out_dir| out_dir.ends_with("debug") && is_cargos(out_dir));
    if is_debug { ("dev", "debug") } else { ("sim", "sim") }
}

/// Whether cargo builds programs into this directory.
fn is_cargos(dir: &Path) -> bool {
    dir.join(".cargo-lock").exists()
}

/// Directory for these builds: beside this program's own, or, for an installed program, in the
/// user's cache directory.
fn builds() -> Result<PathBuf, String> {
    let own = std::env::current_exe().map_err(|error| error.to_string())?;
    let profile = own.parent().ok_or("no target directory")?;
    if !is_cargos(profile) {
        let caches = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
        let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache"));
        let caches = caches.or_else(home).ok_or("neither XDG_CACHE_HOME nor HOME is set")?;
        return Ok(caches.join("norn-sim"));
    }

    let target = profile.parent().ok_or("no target directory")?;
    // This program may be one of these builds itself.
    let target = if target.ends_with(MUTANTS_DIR) { target.parent() } else { Some(target) };
    Ok(target.ok_or("no target directory")?.to_owned())
}

/// Updates the mutated copy of the workspace, and returns the directory of this package in it.
fn mutated_sim() -> Result<PathBuf, String> {
    let copy = builds()?.join("mutated-source");
    norn_mutate::write_copy(&copy).map_err(|error| error.to_string())?;
    Ok(copy.join("sim"))
}
