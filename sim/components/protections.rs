//! The mechanisms by which a server stops, repairs or refuses a member, each under the faults with
//! which it could harm a sound one. Every episode has a world of whole servers.
//!
//! | episode | what it generates |
//! |---|---|
//! | [`one_way_links`] | authentication is enabled while some members cannot be dialled |
//! | [`imports`] | members take over from etcd, and one of them has a wrong value |
//! | [`added_again`] | a start script removes a member, and adds it again |
//! | [`encodings`] | responses of every size, in every encoding |

mod added_again;
mod cluster;
mod encodings;
mod imports;
mod one_way_links;

use std::pin::Pin;

use norn_harness::rng::Rng;
use norn_harness::small_runs::{SmallRuns, Steps};

use crate::components::protocols::{Check, run_episode};
use crate::run_plan::options::Options;
use crate::run_plan::reductions::{COMPONENTS, KNOBS};

type Running = Pin<Box<dyn Future<Output = Check>>>;

struct Episode {
    name: &'static str,
    invariant: &'static str,
    run: fn(Rng, Steps) -> Running,
}

const EPISODES: [Episode; 4] =
    [one_way_links::EPISODE, imports::EPISODE, added_again::EPISODE, encodings::EPISODE];

/// Runs the episodes of a seed. Call it outside of a simulation.
pub(crate) fn run(options: &Options, runs: &mut SmallRuns) {
    if !options.less.keeps_small_runs(COMPONENTS) {
        return runs.skip(EPISODES.len());
    }

    for Episode { name, invariant, run } in EPISODES {
        let mut rng = options.rng_for(name);

        // Of 256 knobs, so many are tiny. Some faults need the sizes of production.
        let tiny_knobs = if options.less.off.contains(&KNOBS) { 0 } else { *rng.pick(&[0, 128]) };
        let knob_seed = rng.next();

        runs.run(name, invariant, |steps| {
            run_episode(options, invariant, || async {
                let _knobs = norn_knobs::randomize(knob_seed, tiny_knobs);
                run(rng.clone(), steps.clone()).await
            })
        });
    }
}
