//! Shrinking: searches for a shorter list of operations that still differs, by removing chunks,
//! largest first, until the budget of runs is spent. Each run needs two new servers.

use crate::differential::Options;
use crate::differential::ops::Op;
use crate::differential::pair::Difference;

pub(crate) async fn shrink(
    options: &Options,
    list: Vec<Op>,
    found: Difference,
) -> (Vec<Op>, Difference) {
    let mut shrinker = Shrinker { options, best: list, difference: found, runs: 0 };
    shrinker.remove_chunks().await;
    while shrinker.simplify_last_operation().await {}

    (shrinker.best, shrinker.difference)
}

struct Shrinker<'a> {
    options: &'a Options,
    /// The shortest list so far, and its difference.
    best: Vec<Op>,
    difference: Difference,
    runs: usize,
}

impl Shrinker<'_> {
    fn has_budget(&self) -> bool {
        self.runs < self.options.shrink_runs
    }

    async fn remove_chunks(&mut self) {
        let mut chunk_len = self.best.len() / 2;
        while chunk_len > 0 {
            let mut at = 0;
            while at < self.best.len() && self.has_budget() {
                let mut candidate = self.best.clone();
                candidate.drain(at..(at + chunk_len).min(self.best.len()));
                if !self.adopt_if_different(candidate).await {
                    at += chunk_len;
                }
            }
            chunk_len /= 2;
        }
    }

    /// Removes one part of the last operation. Returns false if the difference needs all of them.
    async fn simplify_last_operation(&mut self) -> bool {
        let Some(last) = self.best.last().cloned() else { return false };
        for simpler in last.shrink_candidates() {
            if !self.has_budget() {
                break;
            }

            let mut candidate = self.best.clone();
            candidate.pop();
            candidate.push(simpler);
            if self.adopt_if_different(candidate).await {
                return true;
            }
        }
        false
    }

    /// Runs a list, and keeps it up to its first difference, which may be another one than before.
    async fn adopt_if_different(&mut self, mut candidate: Vec<Op>) -> bool {
        self.runs += 1;
        let differences = self.options.compare(&candidate, false).await;
        let Some(difference) = differences.into_iter().next() else { return false };

        candidate.truncate(difference.at + 1);
        self.best = candidate;
        self.difference = difference;
        true
    }
}
