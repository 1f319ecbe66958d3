//! Restores from one member's disk, for many seeds.

use norn_sim::core_tier::damaged_copies::{self, Outcomes};
use norn_sim::core_tier::restored::restore;

#[test]
fn a_cluster_is_restored_from_any_disk_that_lost_power() {
    let mut keys = 0;
    for seed in 0..12 {
        match restore(seed) {
            Ok(count) => keys += count,
            Err(failure) => panic!("seed {seed}: {}\n{}", failure.invariant, failure.detail),
        }
    }
    assert!(keys > 30, "{keys}");
}

/// `NORN_DAMAGE_SEEDS` sets the number of seeds.
#[test]
fn salvage_and_import_of_damaged_copies_agree_with_the_model() {
    let seeds = std::env::var("NORN_DAMAGE_SEEDS").map_or(8, |count| count.parse().unwrap());

    let mut outcomes = Outcomes::default();
    for seed in 0..seeds {
        if let Err(failure) = damaged_copies::check(seed, &mut outcomes) {
            panic!("seed {seed}: {}\n{}", failure.invariant, failure.detail);
        }
    }

    println!("{outcomes:?}");
    let Outcomes { salvaged_whole, salvaged_with_gaps, imports_refused } = outcomes;
    assert!(salvaged_whole > 0 && salvaged_with_gaps > 0 && imports_refused > 0);
}
