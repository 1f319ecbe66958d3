//! Finds a smaller case that violates the same invariant.

use std::cell::RefCell;

use norn_harness::case_result::CaseResult;
use norn_harness::failure::Failure;
use norn_harness::recording::Recording;
use norn_harness::report::{RunStatus, Stats};
use norn_harness::shrink::{Budget, Search};

use crate::model::Releases;
use crate::plan::{Case, Plan, Shape};
use crate::world::World;

/// The runs that shrinking may take. A limit on its time would make its result vary.
const RUNS_MAX: usize = 400;
/// The runs in which a failure must recur. One that depends on hash order does so by chance.
const REPETITIONS_MAX: usize = 20;

/// The recording of the shortest run that fails like `failure`. `None` if it does not recur.
pub(crate) fn shrink(
    releases: &Releases,
    shape: Shape,
    seed: u64,
    failure: &Failure,
) -> Option<Recording> {
    // A case may pass when it runs again, so its recording is kept at once.
    let shortest = RefCell::new(None::<Recording>);

    let run = |case: &Case| {
        let plan = Plan::new(case, shape);
        let mut world = World::new(&plan, releases, true);

        let found = world.run().err().filter(|found| found.invariant == failure.invariant);
        let recording = found.map(|found| world.into_recording(&found));
        let events = recording.as_ref().map(|recording| recording.records.len());

        let mut shortest = shortest.borrow_mut();
        let candidates = shortest.take().into_iter().chain(recording);
        *shortest = candidates.min_by_key(|recording| recording.records.len());

        Ok(CaseResult {
            exit: if events.is_some() { RunStatus::Safety } else { RunStatus::Pass },
            stats: Stats { events: events.unwrap_or_default() as u64, ..Stats::default() },
            tally: Default::default(),
            invariant: events.map(|_| failure.invariant.to_owned()),
            text: String::new(),
        })
    };

    let case = Case { seed, ..Case::default() };
    let begin = |_| Search::begin(&case, Budget::new(RUNS_MAX, None), run).ok().flatten();
    let mut search = (0..REPETITIONS_MAX).find_map(begin)?;

    // A simpler group may allow fewer steps, and the other way round. No run returns an error.
    let Plan { members, steps, .. } = Plan::new(&case, shape);
    for _ in 0..2 {
        let _ = search.shrink_number(1, members as u64, "members", |case, members| {
            case.members_max = Some(members as usize);
        });
        let _ = search.attempt("links", |case| case.has_reliable_links = true);
        let _ = search.attempt("time", |case| case.has_normal_time = true);
        let _ = search.shrink_list("steps", |case| &mut case.steps, steps.len());
    }

    shortest.into_inner()
}
