//! The fate of proposals across elections and snapshots.
//!
//! A case begins with proposals in flight on every member, so the first faults already meet them.

use norn_harness::rng::Rng;

use super::Steps;
use super::faults::{FaultyCluster, draw_size};
use super::writes::Writes;

const STEPS: usize = 80;

pub(super) fn run(mut rng: Rng, steps: &Steps) {
    let size = draw_size(&mut rng, steps, &[3, 3, 3, 5]);
    let faulty = &mut FaultyCluster::start(rng, steps, size, |_, _| {});

    let mut writes = Writes::default();
    for member in faulty.members.clone() {
        writes.put(faulty, member);
    }

    for _ in 0..STEPS {
        if !faulty.keeps_next_step() {
            continue;
        }

        writes.step(faulty);
    }
    writes.check(faulty);
}
