//! The subsystems of the node. A case takes a few milliseconds, so a sweep tries thousands of them.

mod catch_up;
mod faults;
mod hashes;
mod histories;
mod key_history;
mod leases;
mod proposals;
mod restarts;
mod survivors;
// The cluster is that of the node's tests, which use more of it.
#[allow(dead_code)]
#[path = "../../src/node/tests/it/world.rs"]
mod test_cluster;
mod tokens;
mod tracing;
mod transactions;
mod transfers;
mod watch_clients;
mod watchers;
mod writes;

use norn_harness::rng::{Rng, mix};
use norn_harness::small_runs::{SmallRuns, Steps};

/// Of 256 knobs, so many are tiny. A case is too short to reach most production values.
const TINY_KNOBS: [u8; 4] = [64, 128, 192, 255];

struct Subsystem {
    name: &'static str,
    invariant: &'static str,
    cases_per_seed: u64,
    /// Runs one case, and panics if it violates the invariant.
    run: fn(Rng, &Steps),
}

const SUBSYSTEMS: [Subsystem; 9] = [
    Subsystem {
        name: "histories",
        invariant: "Responses, events and stores agree with one order of the transactions.",
        cases_per_seed: 8,
        run: histories::run,
    },
    Subsystem {
        name: "proposals",
        invariant: "A write is applied once if it is acknowledged, and never if it is refused.",
        cases_per_seed: 3,
        run: proposals::run,
    },
    Subsystem {
        name: "catch-up",
        invariant: "A lagging member gets the entries that were committed.",
        cases_per_seed: 2,
        run: catch_up::run,
    },
    Subsystem {
        name: "leases",
        invariant: "A lease lasts for its TTL after each renewal, and then expires.",
        cases_per_seed: 3,
        run: leases::run,
    },
    Subsystem {
        name: "watchers",
        invariant: "A watcher gets each of its events once and in order, or learns of a compaction.",
        cases_per_seed: 8,
        run: watchers::run,
    },
    Subsystem {
        name: "restarts",
        invariant: "A start on damaged files is refused, or has all that the member has promised.",
        cases_per_seed: 2,
        run: restarts::run,
    },
    Subsystem {
        name: "transfers",
        invariant: "A transfer resumes if its part is intact, and stores exactly what was sent.",
        cases_per_seed: 16,
        run: transfers::run,
    },
    Subsystem {
        name: "survivors",
        invariant: "After a disaster, no decision or advice gives up the newest log.",
        cases_per_seed: 24,
        run: survivors::run,
    },
    Subsystem {
        name: "tokens",
        invariant: "A token lasts for its TTL after each use, also on an open stream, and no longer.",
        cases_per_seed: 1,
        run: tokens::run,
    },
];

/// Runs the cases of a seed.
pub(crate) fn run_all(seed: u64, has_knobs: bool, runs: &mut SmallRuns) {
    for Subsystem { name, invariant, cases_per_seed, run } in SUBSYSTEMS {
        // A change to one subsystem leaves the cases of the others as they are.
        let mut rng = Rng::new(name.bytes().fold(seed, |seed, byte| mix(seed ^ u64::from(byte))));

        for number in 0..cases_per_seed {
            // Each case has its own knobs, so that a few seeds try many combinations.
            let tiny_knobs = if has_knobs { *rng.pick(&TINY_KNOBS) } else { 0 };
            let knob_seed = rng.next();
            let rng = rng.fork(number);

            runs.run(name, invariant, |steps| {
                let _knobs = norn_knobs::randomize(knob_seed, tiny_knobs);
                run(rng.clone(), steps);
                Ok(())
            });
        }
    }
}
