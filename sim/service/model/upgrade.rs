//! What an upgrade must keep, and the states that the clients of each version see.

use std::rc::Rc;

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::Rng;
use norn_replica::member::State;

use super::reference::Reference;
use super::{Model, Release};
use crate::random::Random;
use crate::subject::{Kind, NONDETERMINISM_HINT};

const KEEPS_ANSWERS: &str = "The upgrade changes no answer that an old client gets.";

/// The old queries that are asked on both sides of the upgrade.
const QUERIES: usize = 50;

impl Model<'_> {
    pub(super) fn change_release(&mut self, to: Release) -> CheckResult {
        if to == self.release() {
            return Ok(());
        }

        // The first batch decides the version with which a group begins.
        if self.position() == 0 {
            self.reference = Reference::new(self.releases, to);
            return self.reference.begin(None);
        }

        let (from, old) = (self.release(), self.reference.shared.clone());
        self.reference.upgrade(to, self.time)?;

        self.check_conversion(from, &*old, self.state())?;
        self.old_state = Some(old);
        Ok(())
    }

    fn check_conversion(&self, from: Release, old: &dyn State, new: &dyn State) -> CheckResult {
        let subjects = &self.releases.subjects;
        let (earlier, later) = (&subjects[from], &subjects[from + 1]);

        let failure = |sentence, problem: String| {
            let (old, new) = (earlier.show_state(old), later.show_state(new));
            Failure::new(sentence, format!("{problem}\nbefore: {old}\nafter:  {new}"))
        };

        let violated = later.find_violated_by_upgrade(old, new).or(later.find_violated(new));
        if let Some(sentence) = violated {
            return Err(failure(sentence, format!("The upgrade has run at {:?}.", self.time)));
        }

        let mut random = Random(Rng::new(self.position()));
        for drawn in std::iter::from_fn(|| earlier.draw_query(&mut random, old)).take(QUERIES) {
            let (query, shown) = drawn?;

            // The client that sends such a query reports it.
            if later.show(Kind::Query, &query).is_err() {
                continue;
            }

            let (before, after) = (earlier.answer(old, &query)?, later.answer(new, &query)?);
            if let Some(difference) = earlier.compare_results(Kind::Answer, &after, &before) {
                let problem =
                    format!("After the upgrade, {shown} has another answer: {difference}");
                return Err(failure(
                    KEEPS_ANSWERS,
                    format!("{problem}\nCheck the conversion. {NONDETERMINISM_HINT}"),
                ));
            }
        }
        Ok(())
    }

    /// The latest state that a generator of this release can be shown, if there is one.
    pub(crate) fn state_for(&self, release: Release) -> Option<Rc<dyn State>> {
        match release.cmp(&self.release()) {
            std::cmp::Ordering::Less => self.old_state.clone(),
            std::cmp::Ordering::Equal => Some(self.reference.shared.clone()),
            std::cmp::Ordering::Greater => {
                let state = self.reference.copy();
                Some(self.reference.convert(state, self.release(), release, self.time).into())
            }
        }
    }
}
