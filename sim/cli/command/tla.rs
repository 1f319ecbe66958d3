//! `--tla DIR`: writes raft's events of each seed to a file that the TLA+ specification of
//! etcd-io/raft can check.

use std::path::Path;
use std::process::Command;

use norn_harness::report::RunStatus;

use crate::cli::args::Args;
use crate::cli::launch::Launcher;
use crate::run_plan::case::Tier;

/// Limit for the events in one trace. The time to check a trace grows with the square of its
/// length, so many short traces are better.
#[cfg(feature = "raft-trace")]
const EVENTS_MAX: usize = 300;
/// Faults that the specification does not model, in the syntax of `--less`.
#[cfg(feature = "raft-trace")]
const UNMODELED_FAULTS: &str = "off=pre-votes,duplicates,late-replies";

/// # Errors
/// The build that writes traces cannot be made, or a file cannot be written.
pub(super) fn write(args: &Args, dir: &str) -> Result<RunStatus, String> {
    if args.cases.iter().any(|case| case.tier != Tier::Core) {
        return Err("--tla is for the core tier".to_owned());
    }

    if !cfg!(feature = "raft-trace") {
        // The other build runs this function again, and goes past this point.
        let launcher = Launcher::build_traced_core()?;
        let program = launcher.program();

        let status = Command::new(program).args(std::env::args_os().skip(1)).status();
        let status = status.map_err(|error| format!("{}: {error}", program.display()))?;
        return Ok(status.code().map_or(RunStatus::Harness, RunStatus::from_code));
    }

    std::fs::create_dir_all(dir).map_err(|error| format!("{dir}: {error}"))?;
    write_all(args, Path::new(dir))
}

#[cfg(not(feature = "raft-trace"))]
fn write_all(_: &Args, _: &Path) -> Result<RunStatus, String> {
    unreachable!("only the build with raft-trace writes traces")
}

#[cfg(feature = "raft-trace")]
fn write_all(args: &Args, dir: &Path) -> Result<RunStatus, String> {
    use crate::core_tier::world::World;
    use crate::run_plan::reductions::Reductions;

    let mut events = 0;
    for case in &args.cases {
        let mut options = case.options();
        Reductions::parse(UNMODELED_FAULTS)?.apply(&mut options);
        let until_us = options.safety_us;

        norn_raft::trace::start(EVENTS_MAX);
        let mut world = World::new(options, false);
        while world.now < until_us && world.failure.is_none() && !norn_raft::trace::is_over() {
            world.run_until(world.now + 100_000);
        }

        let lines = norn_raft::trace::finish();
        events += lines.len();

        let file = dir.join(format!("seed-{}.ndjson", case.seed));
        std::fs::write(&file, lines.join("\n") + "\n")
            .map_err(|error| format!("{}: {error}", file.display()))?;
    }

    println!("{} traces with {events} events in {}", args.cases.len(), dir.display());
    Ok(RunStatus::Pass)
}
