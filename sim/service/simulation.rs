//! A test: the workload, and the seeds that it runs with.

use std::num::ParseIntError;
use std::ops::Range;
use std::time::{Duration, Instant};

use norn_harness::failure::Failure;
use norn_harness::panics;

use crate::model::Releases;
use crate::plan::{Case, Plan, Shape};
use crate::random::Random;
use crate::report::{Report, SEEDS_VARIABLE};
use crate::shrink::shrink;
use crate::subject::Subject;
use crate::workload::{Testable, Transition, Workload, typed};
use crate::world::{NO_PANIC, World};

const DEFAULT_SEEDS: Range<u64> = 0..200;
/// The first seeds are replayed at least this much later, so that even a clock which the service
/// reads in whole seconds has moved.
const REPLAY_DELAY: Duration = Duration::from_secs(1);
const REPLAYED_SEEDS: usize = 8;

/// Runs a service in simulated groups of one to seven members, one group for each seed.
///
/// A run has partitions, lost and late messages, crashes, torn writes, failed syncs, pauses, skewed
/// clocks, backups, and members that join, leave or lose their disk. It checks that the members
/// agree, that a snapshot restores an equal state, that each command is applied once, that the
/// calls are linearizable, that the group recovers, and your invariants.
#[must_use = "a simulation does nothing until it is run"]
pub struct Simulation<S: Testable> {
    workload: Workload<S>,
    previous: Option<Box<dyn Subject>>,
    calls: Option<u64>,
    seeds: Range<u64>,
}

#[derive(Debug, thiserror::Error)]
enum SeedsError {
    #[error("it is neither a number nor a range such as 0..1000: {0}")]
    Syntax(#[from] ParseIntError),
    #[error("it has no seed. A range does not include its end")]
    Empty,
}

impl<S: Testable> Simulation<S> {
    /// `commands` draws the next command. It sees the latest state, so that it can name what exists
    /// there, but other commands may come first.
    pub fn new(commands: impl Fn(&mut Random, &S) -> S::Command + 'static) -> Simulation<S> {
        let workload = Workload::new(Box::new(commands));

        Simulation { workload, previous: None, calls: None, seeds: DEFAULT_SEEDS }
    }

    /// Also sends the queries that `queries` draws, waits for some, and checks their answers.
    pub fn queries(mut self, queries: impl Fn(&mut Random, &S) -> S::Query + 'static) -> Self {
        self.workload.queries = Some(Box::new(queries));
        self
    }

    /// Demands that `holds` is true of every state. A report shows `sentence`.
    pub fn invariant(
        mut self,
        sentence: &'static str,
        holds: impl Fn(&S) -> bool + 'static,
    ) -> Self {
        self.workload.invariants.push((sentence, Box::new(holds)));
        self
    }

    /// Demands that `holds` is true of every command.
    pub fn command_invariant(
        mut self,
        sentence: &'static str,
        holds: impl Fn(&Transition<S>) -> bool + 'static,
    ) -> Self {
        self.workload.command_invariants.push((sentence, Box::new(holds)));
        self
    }

    /// Demands that `holds` is true of the states before and after each
    /// [wake](crate::Service::wake), and of its time.
    pub fn wake_invariant(
        mut self,
        sentence: &'static str,
        holds: impl Fn(&S, &S, Duration) -> bool + 'static,
    ) -> Self {
        self.workload.wake_invariants.push((sentence, Box::new(holds)));
        self
    }

    /// Begins most runs with the previous version, and upgrades the members one by one, with
    /// rollbacks in between. Clients of both versions call throughout. The upgrade must change no
    /// answer to the queries of `previous`, whose seeds, calls and own upgrade are not used.
    ///
    /// # Panics
    /// [`Service::upgrade`](crate::Service::upgrade) does not name that version.
    #[track_caller]
    pub fn upgrade_from<P: Testable>(self, previous: Simulation<P>) -> Self {
        let versions: Vec<u32> = self.workload.program().numbers().collect();
        assert!(
            versions.ends_with(&[P::VERSION, S::VERSION]),
            "`Service::upgrade` of version {} does not name version {}",
            S::VERSION,
            P::VERSION,
        );

        Simulation { previous: Some(Box::new(previous.workload)), ..self }
    }

    /// Demands that `holds` is true of the states before and after the upgrade.
    pub fn upgrade_invariant<P: Testable>(
        mut self,
        sentence: &'static str,
        holds: impl Fn(&P, &S) -> bool + 'static,
    ) -> Self {
        let invariants = &mut self.workload.upgrade_invariants;

        invariants.push((sentence, Box::new(move |old, new| holds(typed(old), new))));
        self
    }

    /// Begins each run of this version with a state that `draw` makes, instead of the default.
    pub fn first_state(mut self, draw: impl Fn(&mut Random) -> S + 'static) -> Self {
        self.workload.first_state = Some(Box::new(draw));
        self
    }

    /// Gives each run about this many calls, instead of 20 to 150. Two thirds are commands.
    pub fn calls(self, calls: u64) -> Self {
        Simulation { calls: Some(calls), ..self }
    }

    /// The seeds to run, instead of `0..200`. The variable `NORN_SEEDS` overrides them, with one
    /// seed such as `17`, or a range such as `0..20000`.
    pub fn seeds(self, seeds: Range<u64>) -> Self {
        Simulation { seeds, ..self }
    }

    /// Runs the seeds.
    ///
    /// # Panics
    /// With the [`Report`] of the first seed that fails, and as [`Simulation::try_run`] does.
    #[track_caller]
    pub fn run(self) {
        if let Err(report) = self.try_run() {
            panic!("{report}");
        }
    }

    /// Runs the seeds, and stops at the first that fails.
    ///
    /// # Errors
    /// An invariant was violated.
    ///
    /// # Panics
    /// There is no seed to run, or `NORN_SEEDS` has the wrong form.
    #[track_caller]
    pub fn try_run(self) -> Result<(), Report> {
        let typed = std::env::var_os(SEEDS_VARIABLE).filter(|text| !text.is_empty());
        let seeds = match typed.map(|text| parse_seeds(&text.to_string_lossy())) {
            Some(Ok(seeds)) => seeds,
            Some(Err(error)) => panic!("{SEEDS_VARIABLE}: {error}"),
            None => self.seeds.clone(),
        };
        assert!(!seeds.is_empty(), "the range {seeds:?} has no seed");

        let has_previous_version = self.previous.is_some();
        assert!(
            has_previous_version || self.workload.upgrade_invariants.is_empty(),
            "an invariant of the upgrade is never checked without `upgrade_from`"
        );

        let newest: Box<dyn Subject> = Box::new(self.workload);
        let releases = Releases::new(self.previous.into_iter().chain([newest]).collect());

        let has_first_state = releases.subjects.iter().any(|subject| subject.has_first_state());
        let shape = Shape { calls: self.calls, has_previous_version, has_first_state };

        Sweep { service: std::any::type_name::<S>(), releases, shape }.run(seeds)
    }
}

/// A simulation without the types of its service.
struct Sweep {
    service: &'static str,
    releases: Releases,
    shape: Shape,
}

impl Sweep {
    fn run(&self, seeds: Range<u64>) -> Result<(), Report> {
        let mut plans = seeds.map(|seed| Plan::new(&Case { seed, ..Case::default() }, self.shape));
        let first_plans: Vec<Plan> = plans.by_ref().take(REPLAYED_SEEDS).collect();

        let first_worlds = first_plans.iter().map(|plan| self.run_plan(plan, true));
        let first_worlds = first_worlds.collect::<Result<Vec<_>, _>>()?;
        let replay_at = Instant::now() + REPLAY_DELAY;

        plans.try_for_each(|plan| self.run_plan(&plan, false).map(drop))?;

        std::thread::sleep(replay_at.saturating_duration_since(Instant::now()));
        let mut first_runs = first_plans.iter().zip(first_worlds);
        first_runs.try_for_each(|(plan, world)| self.replay(plan.seed, world))
    }

    fn run_plan<'a>(&'a self, plan: &'a Plan, is_recorded: bool) -> Result<World<'a>, Report> {
        let mut world = World::new(plan, &self.releases, is_recorded);
        let Err(failure) = world.run() else { return Ok(world) };

        let recording = shrink(&self.releases, self.shape, plan.seed, &failure);
        Err(Report::new(self.service, plan.seed, &failure, recording.as_ref()))
    }

    /// A failure here is not shrunk, because each attempt would have to wait for the clock.
    fn replay(&self, seed: u64, world: World) -> Result<(), Report> {
        let result = panics::catch(|| world.model.check_replay());
        let result = result.unwrap_or_else(|message| Err(Failure::new(NO_PANIC, message)));

        result.map_err(|failure| {
            let recording = world.into_recording(&failure);
            Report::new(self.service, seed, &failure, Some(&recording))
        })
    }
}

fn parse_seeds(text: &str) -> Result<Range<u64>, SeedsError> {
    let seeds = match text.split_once("..") {
        Some((start, end)) => start.trim().parse()?..end.trim().parse()?,
        None => {
            let seed: u64 = text.trim().parse()?;
            seed..seed.saturating_add(1)
        }
    };

    if seeds.is_empty() { Err(SeedsError::Empty) } else { Ok(seeds) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_a_number_or_a_range() {
        assert_eq!(parse_seeds(" 17\r").unwrap(), 17..18);
        assert_eq!(parse_seeds("3 .. 9").unwrap(), 3..9);

        assert!(matches!(parse_seeds("9..9"), Err(SeedsError::Empty)));
        assert!(matches!(parse_seeds("1-5"), Err(SeedsError::Syntax(_))));
    }
}
