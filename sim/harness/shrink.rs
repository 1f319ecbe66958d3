//! The search for a smaller case that violates the same invariant. The caller says what a case
//! consists of, and in which order its parts are tried.
//!
//! Lists are reduced by delta debugging: halves, then quarters, down to single elements.

use std::time::{Duration, Instant};

use crate::case_result::CaseResult;
use crate::report::Stats;

/// A run without a crash or a partition has more events, but is easier to read. So a reduction may
/// exceed the fewest events so far by this part of them.
const GROWTH_DIVISOR: u64 = 10;

/// Limits for the number of runs and for the time.
pub struct Budget {
    runs: usize,
    until: Option<Instant>,
}

impl Budget {
    pub fn new(runs: usize, time: Option<Duration>) -> Budget {
        Budget { runs, until: time.map(|time| Instant::now() + time) }
    }

    fn spend(&mut self) -> bool {
        let is_left = self.runs > 0 && self.until.is_none_or(|until| Instant::now() < until);
        self.runs = self.runs.saturating_sub(1);
        is_left
    }
}

/// The smallest failing case so far. `R` runs a case of type `C`.
pub struct Search<C, R> {
    run: R,
    budget: Budget,
    /// No longer run is accepted. It begins at the original run's events, and never rises.
    events_max: u64,
    pub best: C,
    /// The statistics of the best case's run.
    pub stats: Stats,
    pub invariant: String,
    pub runs: usize,
    pub on_gain: OnGain<C>,
}

/// Is told of each smaller case, with its result, the number of its run and what was reduced.
pub type OnGain<C> = Box<dyn FnMut(&C, &CaseResult, usize, &str) -> Result<(), String>>;

impl<C: Clone + PartialEq, R: Fn(&C) -> Result<CaseResult, String>> Search<C, R> {
    /// Runs `case`. Returns `None` if it violates no invariant.
    pub fn begin(case: &C, budget: Budget, run: R) -> Result<Option<Search<C, R>>, String> {
        let CaseResult { invariant, stats, .. } = run(case)?;
        let best = case.clone();

        Ok(invariant.map(|invariant| Search {
            run,
            budget,
            events_max: stats.events,
            best,
            stats,
            invariant,
            runs: 1,
            on_gain: Box::new(|_, _, _, _| Ok(())),
        }))
    }

    /// Bisects for the smallest number with which the run still fails.
    pub fn shrink_number(
        &mut self,
        least: u64,
        most: u64,
        what: &str,
        set: impl Fn(&mut C, u64),
    ) -> Result<(), String> {
        let mut low = least;
        let mut high = most;

        while low < high {
            let middle = low + (high - low) / 2;
            if self.attempt(what, |case| set(case, middle))? {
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
    pub fn shrink_list(
        &mut self,
        what: &str,
        list: fn(&mut C) -> &mut Option<Vec<usize>>,
        all: usize,
    ) -> Result<(), String> {
        let selected = list(&mut self.best.clone()).clone();
        let mut left = selected.unwrap_or_else(|| (0..all).collect());

        let mut chunk = left.len();
        while chunk > 0 {
            let mut start = 0;
            while start < left.len() {
                let end = (start + chunk).min(left.len());
                let without = [&left[..start], &left[end..]].concat();
                if self.attempt(what, |case| *list(case) = Some(without.clone()))? {
                    left = without;
                } else {
                    start = end;
                }
            }
            chunk = if chunk == 1 { 0 } else { chunk.div_ceil(2) };
        }
        Ok(())
    }

    /// Runs the best case so far with a change. If it violates the same invariant, and has not
    /// grown, it becomes the new best.
    pub fn attempt(&mut self, what: &str, change: impl FnOnce(&mut C)) -> Result<bool, String> {
        let mut case = self.best.clone();
        change(&mut case);
        if case == self.best || !self.budget.spend() {
            return Ok(false);
        }

        self.runs += 1;
        let ran = (self.run)(&case)?;

        // Without some of its parts, a run may fail only much later, as in its recovery.
        let events = ran.stats.events;
        let has_grown = events > self.events_max;
        if ran.invariant.as_ref() != Some(&self.invariant) || has_grown {
            return Ok(false);
        }

        self.events_max = self.events_max.min(events + events / GROWTH_DIVISOR);
        (self.on_gain)(&case, &ran, self.runs, what)?;
        self.best = case;
        self.stats = ran.stats;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::RunStatus;
    use crate::tally::EventCounts;

    /// A case is its number of events, and always fails.
    fn run(events: &u64) -> Result<CaseResult, String> {
        Ok(CaseResult {
            exit: RunStatus::Safety,
            stats: Stats { events: *events, ..Stats::default() },
            tally: EventCounts::default(),
            invariant: Some("Water flows down.".to_owned()),
            text: String::new(),
        })
    }

    #[test]
    fn shrunk_case_is_never_longer_than_the_original_and_does_not_creep_back() {
        let mut search = Search::begin(&1_000, Budget::new(10, None), run).unwrap().unwrap();

        let (gains, reported) = std::sync::mpsc::channel();
        search.on_gain =
            Box::new(move |case, _, _, _| gains.send(*case).map_err(|e| e.to_string()));

        let attempts = [(1_001, false), (500, true), (550, true), (551, false)];
        for (events, is_accepted) in attempts {
            assert_eq!(search.attempt("events", |case| *case = events), Ok(is_accepted));
        }
        assert_eq!(search.best, 550);
        assert!(reported.try_iter().eq([500, 550]));
    }
}
