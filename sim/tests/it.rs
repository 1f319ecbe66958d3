//! Tests of the simulator: a few seeds, the same seed twice, past failures, and planted
//! bugs that must be found.

#[cfg(madsim)]
#[path = "it/clocks.rs"]
mod clocks;
#[path = "it/failures.rs"]
mod failures;
#[cfg(not(madsim))]
#[path = "it/playground.rs"]
mod playground;

#[path = "it/restore.rs"]
mod restore;
#[path = "it/small_runs.rs"]
mod small_runs;

use std::ops::Range;

use norn_files::{DataDirPaths, LayeredDisk};
use norn_harness::disk::SimDisk;
use norn_sim::flight::disk::RecordedDisk;
use norn_sim::run_plan::case::{Tier, parse_seed_file};
use norn_sim::{BUGS, HarnessMutant, Options, Profile, Report, run};
use norn_storage::{Disk, contract};

/// The components depend only on the seed, so one test covers them for all profiles.
fn cluster_options(seed: u64, profile: Profile, bug: Option<HarnessMutant>) -> Options {
    let mut options = Options::draw(seed, profile, bug);
    options.less.off.push("components");
    options
}

fn assert_passed(report: &Report) {
    if let Some(failure) = &report.failure {
        let invariant = failure.invariant;
        let detail = &failure.detail;
        panic!("{invariant}\n{detail}\nreplay: {}", report.options.replay_command());
    }
}

#[test]
fn simulated_disks_satisfy_the_disk_contract() {
    let open = || SimDisk::new(false);
    contract::check_operations(open);
    contract::check_batches(open, |disk| disk.poll().unwrap());

    let mut dirs = Vec::new();
    let mut open = || {
        dirs.push(tempfile::tempdir().unwrap());
        let paths = DataDirPaths::new(dirs.last().unwrap().path());
        RecordedDisk::new(LayeredDisk::plain(paths))
    };
    // This disk's batches complete as recorded, so they are not tested here.
    contract::check_operations(&mut open);
}

/// Fixed seeds find nothing new after their first run, so a few are enough. `.ci/run` tries other
/// seeds at each commit.
const SEEDS: Range<u64> = 0..4;

#[test]
fn seeds_of_each_profile_pass() {
    for profile in [Profile::Swarm, Profile::Storm, Profile::Ruin, Profile::Calm] {
        for seed in SEEDS {
            assert_passed(&run(cluster_options(seed, profile, None), false));
        }
    }
}

#[test]
fn component_seeds_pass() {
    for seed in SEEDS {
        let mut options = Options::draw(seed, Profile::Swarm, None);
        options.less.off.push("cluster");

        assert_passed(&run(options, false));
    }
}

#[test]
fn regression_seeds_pass() {
    // Past failures of the cluster tier run with `cargo sim bugs`.
    let cases = parse_seed_file(include_str!("../seeds.txt")).expect("seeds");
    for case in cases.into_iter().filter(|case| case.tier == Tier::Core) {
        assert_passed(&run(case.options(), false));
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    let run_storm = |seed| run(Options::draw(seed, Profile::Storm, None), false);

    for seed in [3, 10] {
        let first = run_storm(seed);
        let second = run_storm(seed);

        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed}");
        assert_ne!(first.trace_hash, run_storm(seed + 1).trace_hash);
    }
}

#[test]
fn resuming_from_an_image_gives_the_same_trace() {
    let mut images = 0;
    for seed in 0..8 {
        // An image does not include the cache, so the disk reads differ and disk faults would hit
        // at other times. A run with reductions would draw its faults from the seed again.
        let options = Options::draw(seed, Profile::Storm, None);
        let options = Options {
            unreadable_every_us: 0,
            rot_every_us: 0,
            sync_failure_every_us: 0,
            stray_every_us: 0,
            ..options
        };

        let plain = run(Options { image_every_turns: 0, ..options.clone() }, false);
        let imaged = run(Options { image_every_turns: 101, ..options }, false);

        assert_passed(&imaged);
        assert_eq!(plain.trace_hash, imaged.trace_hash, "seed {seed}");
        images += imaged.counts.images;
    }

    assert!(images > 200, "{images}");
}

/// Each planted bug must be found within thirty seeds, half of which are short overlaps. A check
/// that finds nothing cannot be trusted.
#[test]
fn planted_bugs_are_caught() {
    for (name, bug) in BUGS {
        let mut runs = (0..30).map(|seed| cluster_options(seed, Profile::Swarm, Some(bug)));
        let is_caught = runs.any(|options| run(options, false).failure.is_some());

        assert!(is_caught, "{name} went unnoticed");
    }
}
