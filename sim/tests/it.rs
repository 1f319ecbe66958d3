//! Tests of the simulator: a few hundred seeds, the same seed twice, past failures, and planted
//! bugs that must be found.

#[cfg(not(madsim))]
#[path = "it/api.rs"]
mod api;
#[path = "it/failures.rs"]
mod failures;
#[cfg(not(madsim))]
#[path = "it/restore.rs"]
mod restore;

use norn_files::{LayeredDisk, Place};
use norn_sim::case::{Tier, cases};
use norn_sim::flight::disk::RecordedDisk;
use norn_sim::running::disk::SimDisk;
use norn_sim::{BUGS, Bug, Options, Profile, Report, run};
use norn_storage::{Disk, contract};

fn seed(seed: u64, profile: Profile, bug: Option<Bug>) -> Report {
    run(Options::draw(seed, profile, bug), false)
}

fn must_hold(report: &Report) {
    if let Some(failure) = &report.failure {
        let (promise, detail) = (failure.promise, &failure.detail);
        panic!("{promise}\n{detail}\nreplay: {}", report.options.replay());
    }
}

#[test]
fn its_disks_do_what_every_disk_does() {
    let open = || SimDisk::new(false);
    contract::operations(open);
    contract::batches(open, |disk| disk.poll().unwrap());
    let mut dirs = Vec::new();
    let mut open = || {
        dirs.push(tempfile::tempdir().unwrap());
        let place = Place::new(dirs.last().unwrap().path());
        RecordedDisk::new(LayeredDisk::plain(place))
    };
    // This disk's batches complete as recorded, so they are not tested here.
    contract::operations(&mut open);
}

#[test]
fn seeds_hold() {
    for n in 0..50 {
        must_hold(&seed(n, Profile::Swarm, None));
    }
}

#[test]
fn stormy_seeds_hold() {
    for n in 0..50 {
        must_hold(&seed(n, Profile::Storm, None));
    }
}

#[test]
fn what_ruined_clusters_say_holds() {
    for n in 0..50 {
        must_hold(&seed(n, Profile::Ruin, None));
    }
}

#[test]
fn calm_seeds_hold() {
    for n in 0..30 {
        must_hold(&seed(n, Profile::Calm, None));
    }
}

#[test]
fn past_failures_hold() {
    // Past failures of the cluster tier run with `cargo sim bugs`.
    let cases = cases(include_str!("../seeds.txt")).expect("seeds");
    for case in cases.into_iter().filter(|case| case.tier == Tier::Core) {
        must_hold(&seed(case.seed, case.profile, None));
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    for n in [3, 7, 10, 21, 34] {
        let (a, b) = (seed(n, Profile::Storm, None), seed(n, Profile::Storm, None));
        assert_eq!(a.trace_hash, b.trace_hash, "seed {n}");
        assert_ne!(a.trace_hash, seed(n + 1, Profile::Storm, None).trace_hash);
    }
}

#[test]
fn a_member_goes_on_from_its_image_as_if_nothing_had_happened() {
    let mut images = 0;
    for n in 0..8 {
        // An image does not include the cache, so the disk reads differ and disk faults would hit
        // at other times.
        let options = Options::draw(n, Profile::Storm, None);
        let options = Options {
            unreadable_every_us: 0,
            rot_every_us: 0,
            sync_failure_every_us: 0,
            stray_every_us: 0,
            ..options
        };
        let plain = run(Options { image_every_turns: 0, ..options.clone() }, false);
        let imaged = run(Options { image_every_turns: 101, ..options }, false);
        must_hold(&imaged);
        assert_eq!(plain.trace_hash, imaged.trace_hash, "seed {n}");
        images += imaged.counts.images;
    }
    assert!(images > 200, "{images}");
}

/// Each planted bug must be found within ten seeds. A check that finds nothing cannot be trusted.
#[test]
fn planted_bugs_are_caught() {
    for (name, bug) in BUGS {
        let caught = (0..10).find(|n| seed(*n, Profile::Swarm, Some(bug)).failure.is_some());
        assert!(caught.is_some(), "{name} went unnoticed");
    }
}
