//! The search for a smaller case that violates the same invariant. The caller says what a case
//! consists of, and in which order its parts are tried.
//!
//! Lists are reduced by delta debugging: halves, then quarters, down to single elements.

use std::time::{Duration, Instant};

use crate::case_result::CaseResult;
use crate::report::Stats;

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
    pub best: C,
    /// The statistics of the best case's run.
    pub stats: Stats,
    pub invariant: String,
    pub runs: usize,
    /// Describes a case. If it is set, every gain is printed.
    pub describe: Option<fn(&C, &Stats) -> String>,
}

impl<C: Clone + PartialEq, R: Fn(&C) -> Result<CaseResult, String>> Search<C, R> {
    /// Runs `case`. Returns `None` if it violates no invariant.
    pub fn begin(case: &C, budget: Budget, run: R) -> Result<Option<Search<C, R>>, String> {
        let CaseResult { invariant, stats, .. } = run(case)?;
        let best = case.clone();

        Ok(invariant.map(|invariant| Search {
            run,
            budget,
            best,
            stats,
            invariant,
            runs: 1,
            describe: None,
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

    /// Runs the best case so far with a change. If it violates the same invariant, it becomes the
    /// new best.
    pub fn attempt(&mut self, what: &str, change: impl FnOnce(&mut C)) -> Result<bool, String> {
        let mut case = self.best.clone();
        change(&mut case);
        if case == self.best || !self.budget.spend() {
            return Ok(false);
        }

        self.runs += 1;
        let ran = (self.run)(&case)?;

        // Without some of its steps, a small simulation may fail only in its long recovery.
        let has_grown = ran.stats.small_run.is_some() && ran.stats.events > self.stats.events;
        if ran.invariant.as_ref() != Some(&self.invariant) || has_grown {
            return Ok(false);
        }

        self.best = case;
        self.stats = ran.stats;
        if let Some(describe) = self.describe {
            println!("run {:3}, {what}: {}", self.runs, describe(&self.best, &self.stats));
        }
        Ok(true)
    }
}
