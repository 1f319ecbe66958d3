//! Restores from one member's disk, for many seeds.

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
