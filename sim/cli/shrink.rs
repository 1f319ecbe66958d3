//! Shrinking: removes everything that a failing run does not need to violate the same invariant.
//! Time and operations come first, because shorter runs are faster. Then come faults, rates,
//! clients, watchers, members and keys, repeated while it helps.
//!
//! Lists are reduced by delta debugging: halves, then quarters, down to single elements.

use std::fmt;
use std::time::{Duration, Instant};

use crate::cli::runner::CaseResult;
use crate::run_plan::case::{Case, Tier};
use crate::run_plan::options::Options;
use crate::run_plan::reduction_syntax::RATES;
use crate::run_plan::reductions::{
    CLUSTER, COMPONENTS, DISASTERS, KNOBS, OUTAGES, Reductions, SCENARIOS,
};

/// Limits for the number of runs and for the time.
pub(crate) struct Budget {
    runs: usize,
    until: Option<Instant>,
}

impl Budget {
    pub(crate) fn new(runs: usize, time: Option<Duration>) -> Budget {
        Budget { runs, until: time.map(|time| Instant::now() + time) }
    }

    fn spend(&mut self) -> bool {
        let is_left = self.runs > 0 && self.until.is_none_or(|until| Instant::now() < until);
        self.runs = self.runs.saturating_sub(1);
        is_left
    }
}

/// Size of a case, to show how much is left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CaseSize {
    pub nodes: usize,
    pub clients: usize,
    pub watchers: usize,
    pub keys: u64,
    /// Operations that clients make.
    pub ops: u64,
    pub(crate) faults: usize,
    pub(crate) rates: usize,
    pub safety_us: u64,
}

impl fmt::Display for CaseSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CaseSize { nodes, clients, watchers, keys, ops, faults, rates, safety_us } = self;
        let ms = safety_us / 1000;
        write!(
            f,
            "{nodes} members, {clients} clients, {watchers} watchers, {keys} keys, {ops} operations, \
             {faults} faults, {rates} rates, {ms} ms"
        )
    }
}

/// Maximum number of passes. Removing one thing can make another unnecessary.
const ROUNDS: usize = 4;

pub(crate) struct Shrinker<R> {
    run: R,
    budget: Budget,
    best: Case,
    ops: u64,
    drawn: u64,
    faults: usize,
    invariant: String,
    runs: usize,
    /// Whether every step is printed.
    pub(crate) tells: bool,
}

/// Maximum number of operations for delta debugging. Longer runs are only truncated.
const DELTA_OPS_MAX: u64 = 20_000;

type ListSelector = fn(&mut Reductions) -> &mut Option<Vec<usize>>;

impl<R: Fn(&Case) -> Result<CaseResult, String>> Shrinker<R> {
    /// # Errors
    /// The case violates no invariant, or cannot be run.
    pub(crate) fn new(case: &Case, budget: Budget, run: R) -> Result<Shrinker<R>, String> {
        let ran = run(case)?;
        let Some(invariant) = ran.invariant else {
            return Err(format!(
                "nothing to shrink: {} violated no invariant",
                case.command_line()
            ));
        };

        Ok(Shrinker {
            run,
            budget,
            best: case.clone(),
            ops: ran.stats.ops,
            drawn: ran.stats.drawn,
            faults: ran.stats.faults as usize,
            invariant,
            runs: 1,
            tells: false,
        })
    }

    pub(crate) fn invariant(&self) -> &str {
        &self.invariant
    }

    pub(crate) fn runs(&self) -> usize {
        self.runs
    }

    pub(crate) fn size(&self) -> CaseSize {
        let options = self.best.options();
        let less = &self.best.less;
        let left = |list: &Option<Vec<usize>>, all: usize| list.as_ref().map_or(all, Vec::len);
        let rates = RATES.iter().filter(|(_, off)| self.has_rate(*off)).count();

        CaseSize {
            nodes: options.nodes,
            clients: left(&less.clients, options.clients),
            watchers: left(&less.watchers, options.watchers),
            keys: options.keys,
            ops: self.ops,
            faults: left(&less.faults, self.faults),
            rates,
            safety_us: options.safety_us,
        }
    }

    /// # Errors
    /// A case cannot be run.
    pub(crate) fn shrink(&mut self) -> Result<Case, String> {
        // A failure is either in the cluster, or in a component run, which cannot be shrunk.
        let has_cluster = !self.best.less.off.contains(&CLUSTER);
        if !has_cluster || self.attempt(CLUSTER, |less| less.off.push(CLUSTER))? {
            return Ok(self.best.clone());
        }

        let late_parts: &[&str] = match self.best.tier {
            Tier::Core => &[COMPONENTS, OUTAGES],
            Tier::Cluster => &[COMPONENTS, DISASTERS, SCENARIOS, OUTAGES],
        };
        for &part in late_parts {
            if !self.best.less.off.contains(&part) {
                self.attempt(part, |less| less.off.push(part))?;
            }
        }

        for _ in 0..ROUNDS {
            let before = self.best.clone();
            self.shrink_once()?;

            if self.best == before {
                break;
            }
        }
        Ok(self.best.clone())
    }

    /// One pass over everything that can be reduced.
    fn shrink_once(&mut self) -> Result<(), String> {
        let unreduced = self.best.options().unreduced();

        self.shrink_time()?;
        self.shrink_op_count()?;

        self.shrink_list("faults", |less| &mut less.faults, self.faults)?;
        self.shrink_rates()?;
        if self.best.options().tiny_knobs() > 0 {
            self.attempt(KNOBS, |less| less.off.push(KNOBS))?;
        }

        self.shrink_list("clients", |less| &mut less.clients, unreduced.clients)?;
        self.shrink_list("watchers", |less| &mut less.watchers, unreduced.watchers)?;
        let keys = self.best.options().keys;
        self.shrink_number(1, keys, "keys", |less, count| less.keys = Some(count))?;
        if self.drawn <= DELTA_OPS_MAX {
            self.shrink_list("operations", |less| &mut less.asks, self.drawn as usize)?;
        }

        // Members come last. With fewer of them, the whole run differs and may violate another
        // invariant.
        self.shrink_members()
    }

    fn shrink_rates(&mut self) -> Result<(), String> {
        for (name, off) in RATES {
            if !self.best.less.off.contains(&name) && self.has_rate(off) {
                self.attempt(name, |less| less.off.push(name))?;
            }
        }
        Ok(())
    }

    fn shrink_members(&mut self) -> Result<(), String> {
        for nodes in (1..self.best.options().nodes).filter(|nodes| nodes % 2 == 1) {
            if self.attempt("members", |less| less.nodes = Some(nodes))? {
                break;
            }
        }
        Ok(())
    }

    /// Whether the run has this rate, so that turning it off changes something.
    fn has_rate(&self, off: fn(&mut Options)) -> bool {
        let options = self.best.options();
        let mut without = options.clone();
        off(&mut without);
        format!("{without:?}") != format!("{options:?}")
    }

    /// Shortens the fault phase.
    fn shrink_time(&mut self) -> Result<(), String> {
        let most = self.best.options().safety_us / 1000;
        self.shrink_number(1, most, "time", |less, ms| less.safety_us = Some(ms * 1000))
    }

    fn shrink_op_count(&mut self) -> Result<(), String> {
        self.shrink_number(0, self.drawn, "operations", |less, ops| less.ops = Some(ops as usize))
    }

    /// Bisects for the smallest number with which the run still fails.
    fn shrink_number(
        &mut self,
        least: u64,
        most: u64,
        what: &str,
        set: impl Fn(&mut Reductions, u64),
    ) -> Result<(), String> {
        let mut low = least;
        let mut high = most;

        while low < high {
            let middle = low + (high - low) / 2;
            if self.attempt(what, |less| set(less, middle))? {
                high = middle;
            } else {
                low = middle + 1;
            }

            // The last hundredth is not worth the runs that it takes.
            if high - low <= most / 100 {
                break;
            }
        }
        Ok(())
    }

    /// Finds a smallest part of a list with which the run still fails, by delta debugging.
    fn shrink_list(&mut self, what: &str, list: ListSelector, all: usize) -> Result<(), String> {
        let selected = list(&mut self.best.less.clone()).clone();
        let mut left = selected.unwrap_or_else(|| (0..all).collect());

        let mut chunk = left.len();
        while chunk > 0 {
            let mut start = 0;
            while start < left.len() {
                let end = (start + chunk).min(left.len());
                let without = [&left[..start], &left[end..]].concat();
                if self.attempt(what, |less| *list(less) = Some(without.clone()))? {
                    left = without;
                } else {
                    start = end;
                }
            }
            chunk = if chunk == 1 { 0 } else { chunk.div_ceil(2) };
        }
        Ok(())
    }

    /// Runs the best case so far with a change. If it violates the same invariant, it becomes the
    /// new best.
    fn attempt(
        &mut self,
        what: &str,
        change: impl FnOnce(&mut Reductions),
    ) -> Result<bool, String> {
        let mut case = self.best.clone();
        change(&mut case.less);
        if case == self.best || !self.budget.spend() {
            return Ok(false);
        }

        self.runs += 1;
        let ran = (self.run)(&case)?;

        let is_same = ran.invariant.as_ref() == Some(&self.invariant);
        if is_same {
            self.ops = ran.stats.ops;
            self.drawn = ran.stats.drawn;
            self.best = case;
            if self.tells {
                println!("run {:3}, {what}: {}", self.runs, self.size());
            }
        }
        Ok(is_same)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event_log::report::{RunStatus, Stats};
    use crate::event_log::tally::EventCounts;

    /// A case that fails if it has faults 3 and 17, client 1, and at least ten operations.
    fn run(case: &Case) -> Result<CaseResult, String> {
        let has = |list: &Option<Vec<usize>>, at| list.as_ref().is_none_or(|l| l.contains(&at));
        let less = &case.less;
        let ops = less.ops.unwrap_or(500);
        let breaks = has(&less.faults, 3)
            && has(&less.faults, 17)
            && has(&less.clients, 1)
            && ops >= 10
            && !less.off.contains(&CLUSTER);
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
        let mut shrinker = Shrinker::new(&case(), Budget::new(1000, None), run).unwrap();
        let less = shrinker.shrink().unwrap().less;
        assert_eq!(less.faults, Some(vec![3, 17]));
        assert_eq!(less.clients, Some(vec![1]));
        assert_eq!((less.ops, less.keys), (Some(10), Some(1)));
        let size = shrinker.size();
        assert_eq!((size.faults, size.clients, size.nodes, size.watchers), (2, 1, 1, 0));
    }

    #[test]
    fn shrinker_respects_budget() {
        let mut shrinker = Shrinker::new(&case(), Budget::new(7, None), run).unwrap();
        let small = shrinker.shrink().unwrap();
        assert_eq!(shrinker.runs(), 8);
        assert!(run(&small).unwrap().invariant.is_some());
        let whole = Case { less: Reductions { ops: Some(1), ..Reductions::default() }, ..case() };
        assert!(Shrinker::new(&whole, Budget::new(7, None), run).is_err());
    }
}
