//! The order in which a failing run is reduced. Time and operations come first, because shorter
//! runs are faster. Then come faults, rates, clients, watchers, keys, calls and members, repeated
//! while it helps. A small simulation has only steps.

use norn_harness::case_result::CaseResult;
use norn_harness::report::Stats;
use norn_harness::shrink::Search;

use crate::run_plan::case::{Case, Tier};
use crate::run_plan::options::Options;
use crate::run_plan::reduction_syntax::RATES;
use crate::run_plan::reductions::{
    ACCIDENTS, COMPONENTS, CONTROLLER, DISASTERS, EPISODES, KNOBS, OUTAGES, SCENARIOS,
};

/// Maximum number of passes. Removing one thing can make another unnecessary.
const ROUNDS: usize = 4;
/// Maximum number of operations for delta debugging. Longer runs are only truncated.
const DELTA_OPS_MAX: u64 = 20_000;
/// The same for generated calls. A case that lists its calls has none of the later ones.
const DELTA_CALLS_MAX: u64 = 4_096;

/// Runs a case.
pub(crate) trait Run: Fn(&Case) -> Result<CaseResult, String> {}

impl<R: Fn(&Case) -> Result<CaseResult, String>> Run for R {}

/// How much of a case is left.
pub(crate) fn describe_size(case: &Case, stats: &Stats) -> String {
    let options = case.options();
    let less = &case.less;
    let left = |list: &Option<Vec<usize>>, all: usize| list.as_ref().map_or(all, Vec::len);

    if stats.small_run.is_some() {
        return format!(
            "{} steps, {} events",
            left(&less.steps, stats.drawn as usize),
            stats.events
        );
    }

    format!(
        "{} members, {} clients, {} watchers, {} keys, {} operations, {} faults, {} rates, {} ms, \
         {} events",
        options.nodes,
        left(&less.clients, options.clients),
        left(&less.watchers, options.watchers),
        options.keys,
        stats.ops,
        left(&less.faults, stats.faults as usize),
        RATES.iter().filter(|(_, off)| has_rate(&options, *off)).count(),
        options.safety_us / 1000,
        stats.events,
    )
}

/// Makes the best case of the search as small as its budget allows.
///
/// # Errors
/// A case cannot be run.
pub(crate) fn shrink(search: &mut Search<Case, impl Run>) -> Result<(), String> {
    if let Some(number) = search.stats.small_run {
        return shrink_small_run(search, number);
    }

    let late_parts: &[&str] = match search.best.tier {
        Tier::Core => &[COMPONENTS, OUTAGES, EPISODES],
        Tier::Cluster => {
            &[COMPONENTS, CONTROLLER, ACCIDENTS, DISASTERS, SCENARIOS, OUTAGES, EPISODES]
        }
    };
    for part in late_parts {
        turn_off(search, part)?;
    }

    repeat(search, shrink_cluster)
}

fn shrink_small_run(search: &mut Search<Case, impl Run>, number: usize) -> Result<(), String> {
    search.attempt("other simulations", |case| case.less.small_run = Some(number))?;
    let confirmed = search.best.clone();

    // Alone, whole servers wake their tasks in another order. The run may then pass or be longer,
    // and still fail without some of its steps.
    search.best.less.small_run = Some(number);
    repeat(search, |search| {
        search.shrink_list("steps", |case| &mut case.less.steps, search.stats.drawn as usize)
    })?;

    if search.best.less.steps.is_none() {
        search.best = confirmed;
    }
    Ok(())
}

fn repeat<R: Run>(
    search: &mut Search<Case, R>,
    pass: impl Fn(&mut Search<Case, R>) -> Result<(), String>,
) -> Result<(), String> {
    for _ in 0..ROUNDS {
        let before = search.best.clone();
        pass(search)?;

        if search.best == before {
            break;
        }
    }
    Ok(())
}

/// One pass over everything that a cluster's run consists of.
fn shrink_cluster(search: &mut Search<Case, impl Run>) -> Result<(), String> {
    let whole = search.best.options().unreduced();

    let safety_ms = search.best.options().safety_us / 1000;
    search.shrink_number(1, safety_ms, "time", |case, ms| case.less.safety_us = Some(ms * 1000))?;
    search.shrink_number(0, search.stats.drawn, "operations", |case, ops| {
        case.less.ops = Some(ops as usize);
    })?;

    search.shrink_list("faults", |case| &mut case.less.faults, search.stats.faults as usize)?;
    for (name, off) in RATES {
        if has_rate(&search.best.options(), off) {
            turn_off(search, name)?;
        }
    }
    if search.best.options().tiny_knobs() > 0 {
        turn_off(search, KNOBS)?;
    }

    search.shrink_list("clients", |case| &mut case.less.clients, whole.clients)?;
    search.shrink_list("watchers", |case| &mut case.less.watchers, whole.watchers)?;

    let keys = search.best.options().keys;
    search.shrink_number(1, keys, "keys", |case, count| case.less.keys = Some(count))?;
    if search.stats.drawn <= DELTA_OPS_MAX {
        search.shrink_list(
            "operations",
            |case| &mut case.less.asks,
            search.stats.drawn as usize,
        )?;
    }

    shrink_calls(search)?;

    // Members come last. With fewer of them, the whole run differs and may violate another
    // invariant.
    for nodes in (1..search.best.options().nodes).step_by(2) {
        if search.attempt("members", |case| case.less.nodes = Some(nodes))? {
            break;
        }
    }
    Ok(())
}

fn shrink_calls(search: &mut Search<Case, impl Run>) -> Result<(), String> {
    // Each generated call is at least one event.
    let count = search.stats.events.min(DELTA_CALLS_MAX) as usize;
    let list_all = |case: &mut Case| case.less.calls = Some((0..count).collect());

    // If the failure needs a call beyond the list, thousands of runs would pass in vain.
    let is_listed = search.best.less.calls.is_some() || search.attempt("calls", list_all)?;
    if is_listed {
        search.shrink_list("calls", |case| &mut case.less.calls, count)?;
    }
    Ok(())
}

/// Returns whether the run still fails without a part that it has had so far.
fn turn_off(search: &mut Search<Case, impl Run>, part: &'static str) -> Result<bool, String> {
    let is_off = search.best.options().less.off.contains(&part);

    Ok(!is_off && search.attempt(part, |case| case.less.off.push(part))?)
}

/// Whether the run has this rate, so that turning it off changes something.
fn has_rate(options: &Options, off: fn(&mut Options)) -> bool {
    let mut without = options.clone();
    off(&mut without);

    format!("{without:?}") != format!("{options:?}")
}

#[cfg(test)]
mod tests {
    use norn_harness::report::RunStatus;
    use norn_harness::shrink::Budget;
    use norn_harness::tally::EventCounts;

    use super::*;
    use crate::run_plan::reductions::Reductions;

    /// A case that fails if it has faults 3 and 17, client 1, and at least ten operations.
    fn run(case: &Case) -> Result<CaseResult, String> {
        let has = |list: &Option<Vec<usize>>, at| list.as_ref().is_none_or(|l| l.contains(&at));
        let less = &case.less;
        let ops = less.ops.unwrap_or(500);
        let breaks =
            has(&less.faults, 3) && has(&less.faults, 17) && has(&less.clients, 1) && ops >= 10;
        Ok(CaseResult {
            exit: if breaks { RunStatus::Safety } else { RunStatus::Pass },
            stats: Stats { ops: ops as u64, drawn: ops as u64, faults: 40, ..Stats::default() },
            tally: EventCounts::default(),
            invariant: breaks.then(|| "Water flows down.".to_owned()),
            text: String::new(),
        })
    }

    fn case() -> Case {
        Case { seed: 3, ..Case::default() }
    }

    #[test]
    fn shrinker_minimizes_a_failing_case() {
        let mut search = Search::begin(&case(), Budget::new(1000, None), run).unwrap().unwrap();
        shrink(&mut search).unwrap();

        let less = &search.best.less;
        assert_eq!(less.faults, Some(vec![3, 17]));
        assert_eq!(less.clients, Some(vec![1]));
        assert_eq!((less.ops, less.keys), (Some(10), Some(1)));
        assert_eq!(search.best.options().nodes, 1);
    }

    #[test]
    fn small_simulation_that_passes_alone_stays_in_its_seed() {
        let run = |case: &Case| {
            let mut ran = run(case)?;
            ran.stats = Stats { small_run: Some(7), drawn: 4, ..Stats::default() };
            ran.invariant = ran.invariant.filter(|_| case.less.small_run.is_none());
            Ok(ran)
        };

        let mut search = Search::begin(&case(), Budget::new(100, None), run).unwrap().unwrap();
        shrink(&mut search).unwrap();
        assert_eq!(search.best, case());
    }

    #[test]
    fn failure_that_needs_a_late_call_still_loses_its_members() {
        let run = |case: &Case| {
            let mut ran = run(case)?;
            ran.stats.events = 100_000;
            ran.invariant = ran.invariant.filter(|_| case.less.keeps_call(50_000));
            Ok(ran)
        };

        let mut search = Search::begin(&case(), Budget::new(1000, None), run).unwrap().unwrap();
        assert!(search.best.options().nodes > 1);

        shrink(&mut search).unwrap();
        assert_eq!(search.best.options().nodes, 1);
    }

    #[test]
    fn shrinker_respects_budget() {
        let mut search = Search::begin(&case(), Budget::new(7, None), run).unwrap().unwrap();
        shrink(&mut search).unwrap();
        assert_eq!(search.runs, 8);
        assert!(run(&search.best).unwrap().invariant.is_some());

        let whole = Case { less: Reductions { ops: Some(1), ..Reductions::default() }, ..case() };
        assert!(Search::begin(&whole, Budget::new(7, None), run).unwrap().is_none());
    }
}
