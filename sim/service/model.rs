//! One service that executes each committed command once. Every member and every response is
//! compared with it.
//!
//! A position is a number of batches. The order of the batches is the order in which the calls take
//! effect, so linearizability needs no search.

mod reference;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use norn_harness::failure::{CheckResult, Failure};
use norn_replica::Bytes;
use norn_replica::member::{Batch, Program, Refusal, State, Write, WriteId, WriteResult};

pub(crate) use self::reference::RESTORABLE;
use self::reference::Reference;
use crate::subject::{Kind, NONDETERMINISM_HINT, Subject};

const SAME_BATCHES: &str = "All members apply the same commands in the same order.";
const EXACTLY_ONCE: &str = "A command is applied exactly once, and its client gets that output.";
const SAME_STATES: &str = "Members that have applied the same commands have the same state.";
const FRESH_QUERIES: &str = "A query sees every command that was committed before it.";
const PURE_QUERIES: &str = "A query's answer depends only on the state and the query.";
const ONLY_KNOWN_COMMANDS: &str = "The log has no command that the group's version cannot decode.";

/// The positions whose states are kept. A member that is further behind is not compared.
const STATES_MAX: usize = 1_000;

/// A version of the service, as the index of its subject. The oldest is 0.
pub(crate) type Release = usize;

/// A service's versions, the oldest first.
pub(crate) struct Releases {
    pub(crate) subjects: Vec<Box<dyn Subject>>,
    pub(crate) programs: Vec<Program>,
}

impl Releases {
    pub(crate) fn new(subjects: Vec<Box<dyn Subject>>) -> Releases {
        Releases { programs: subjects.iter().map(|subject| subject.program()).collect(), subjects }
    }

    pub(crate) fn newest(&self) -> Release {
        self.subjects.len() - 1
    }

    pub(crate) fn version(&self, release: Release) -> u32 {
        self.programs[release].newest().number
    }

    pub(crate) fn with_version(&self, version: u32) -> Release {
        let release = (0..=self.newest()).find(|release| self.version(*release) == version);

        release.expect("a group runs the version of one of its programs")
    }
}

pub(crate) struct Model<'a> {
    releases: &'a Releases,
    reference: Reference<'a>,
    /// The state at each of the last positions.
    states: BTreeMap<u64, (Release, Rc<dyn State>)>,
    /// The last state before the upgrade.
    old_state: Option<Rc<dyn State>>,
    /// The position before the first batch.
    first_position: u64,
    batches: Vec<Bytes>,
    /// The last position with a command, and the time of the last batch.
    pub(crate) written_at: u64,
    pub(crate) time: Duration,
    outputs: BTreeMap<WriteId, (Release, Bytes)>,
    /// The writes that their clients take for never executed.
    ruled_out: BTreeSet<WriteId>,
}

impl<'a> Model<'a> {
    pub(crate) fn new(releases: &'a Releases, release: Release) -> Model<'a> {
        Model {
            releases,
            reference: Reference::new(releases, release),
            states: BTreeMap::new(),
            old_state: None,
            first_position: 0,
            batches: Vec::new(),
            written_at: 0,
            time: Duration::ZERO,
            outputs: BTreeMap::new(),
            ruled_out: BTreeSet::new(),
        }
    }

    /// `first_state` is that of a group which begins by a recovery.
    pub(crate) fn begin(&mut self, first_state: Option<Box<dyn State>>) -> CheckResult {
        self.first_position = u64::from(first_state.is_some());
        self.written_at = self.first_position;
        self.reference.begin(first_state)?;

        self.states.insert(self.first_position, (self.release(), self.reference.shared.clone()));
        Ok(())
    }

    pub(crate) fn release(&self) -> Release {
        self.reference.release
    }

    pub(crate) fn state(&self) -> &dyn State {
        &*self.reference.shared
    }

    pub(crate) fn copy_state(&self) -> Box<dyn State> {
        self.reference.copy()
    }

    pub(crate) fn position(&self) -> u64 {
        self.first_position + self.batches.len() as u64
    }

    /// Checks a batch that a member has applied. Returns whether no member has applied it before.
    pub(crate) fn on_applied(
        &mut self,
        position: u64,
        encoded: &Bytes,
        results: &[(WriteId, WriteResult)],
    ) -> Result<bool, Failure> {
        if position != self.position() + 1 {
            let known = self.batches.get((position - self.first_position - 1) as usize);
            let detail = || format!("the member has applied another batch at position {position}");

            return if known == Some(encoded) {
                Ok(false)
            } else {
                Err(Failure::new(SAME_BATCHES, detail()))
            };
        }

        let batch = Batch::decode(encoded).expect("the member has decoded it");
        self.time = batch.time;
        self.change_release(self.releases.with_version(batch.version))?;
        self.reference.wake_if_due(batch.time)?;

        for (write, (_, result)) in batch.writes.iter().zip(results) {
            self.check_is_known(write.command)?;

            let is_skipped = matches!(result, Err(Refusal::Forgotten | Refusal::Undecodable(_)));
            if !is_skipped && !self.outputs.contains_key(&write.id) {
                let output = self.reference.execute(write.command, batch.time)?;

                self.outputs.insert(write.id, (self.release(), output));
                self.written_at = position;
                self.check_is_not_ruled_out(write.id)?;
            }
        }

        self.batches.push(encoded.clone());
        self.states.insert(position, (self.release(), self.reference.shared.clone()));
        if self.states.len() > STATES_MAX {
            self.states.pop_first();
        }
        Ok(true)
    }

    fn check_is_known(&self, command: &[u8]) -> CheckResult {
        let check = self.releases.programs[self.release()].newest().check_command;

        match check(command) {
            Err(error) if !command.is_empty() => {
                Err(Failure::new(ONLY_KNOWN_COMMANDS, error.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// Notes that a client takes a write for one that is never executed.
    pub(crate) fn rule_out(&mut self, write: &Write) -> CheckResult {
        self.ruled_out.insert(write.id);

        self.check_is_not_ruled_out(write.id)
    }

    fn check_is_not_ruled_out(&self, id: WriteId) -> CheckResult {
        if self.ruled_out.contains(&id) && self.outputs.contains_key(&id) {
            let detail = format!("{id:?} is executed, but its client was told that it is not");
            return Err(Failure::new(EXACTLY_ONCE, detail));
        }
        Ok(())
    }

    /// The state at a position, unless that is long ago. Before the first batch, each member has
    /// the first state of its own program.
    fn state_at(&self, position: u64) -> Result<Option<(&dyn Subject, &dyn State)>, Failure> {
        if position > self.position() {
            let detail = format!("the member is at position {position}, which none has applied");
            return Err(Failure::new(SAME_BATCHES, detail));
        }

        let is_certain = position > 0 || (self.releases.newest() == 0 && self.first_position == 0);
        let kept = self.states.get(&position).filter(|_| is_certain);

        Ok(kept.map(|(release, state)| (&*self.releases.subjects[*release], &**state)))
    }

    pub(crate) fn check_state(&self, state: &dyn State, position: u64) -> CheckResult {
        let expected = self.state_at(position)?;

        match expected.and_then(|(subject, expected)| subject.compare(state, expected)) {
            Some(difference) => {
                let detail = format!("at position {position}: {difference}\n{NONDETERMINISM_HINT}");
                Err(Failure::new(SAME_STATES, detail))
            }
            None => Ok(()),
        }
    }

    /// Checks the response to a write, whose command is `shown`.
    pub(crate) fn check_output(&self, write: &Write, shown: &str, value: &[u8]) -> CheckResult {
        let Some((release, expected)) = self.outputs.get(&write.id) else {
            let detail = format!("{shown} has an output, but is in no committed batch");
            return Err(Failure::new(EXACTLY_ONCE, detail));
        };

        match self.releases.subjects[*release].compare_results(Kind::Output, value, expected) {
            Some(difference) => {
                let detail = format!("the output of {shown} is another: {difference}");
                Err(Failure::new(EXACTLY_ONCE, format!("{detail}\n{NONDETERMINISM_HINT}")))
            }
            None => Ok(()),
        }
    }

    /// Checks a member's answer from `position`, to a query that has reached it when the group was
    /// at `oldest_position`.
    pub(crate) fn check_answer(
        &self,
        (query, shown): (&[u8], &str),
        value: &[u8],
        position: u64,
        oldest_position: u64,
    ) -> CheckResult {
        if position < oldest_position {
            let detail = format!(
                "{shown} was answered from position {position}, but the group had reached \
                 {oldest_position}"
            );
            return Err(Failure::new(FRESH_QUERIES, detail));
        }

        match self.compare_answer(query, value, position)? {
            Some(difference) => {
                let detail = format!("{shown} has two answers in equal states: {difference}");
                Err(Failure::new(PURE_QUERIES, format!("{detail}\n{NONDETERMINISM_HINT}")))
            }
            None => Ok(()),
        }
    }

    /// Where `value` differs from the answer at a position, if it does.
    pub(crate) fn compare_answer(
        &self,
        query: &[u8],
        value: &[u8],
        position: u64,
    ) -> Result<Option<String>, Failure> {
        let Some((subject, state)) = self.state_at(position)? else { return Ok(None) };

        Ok(subject.compare_results(Kind::Answer, value, &subject.answer(state, query)?))
    }

    /// Executes all commands again, as a member does that restarts much later.
    pub(crate) fn check_replay(&self) -> CheckResult {
        self.reference.check_replay()
    }
}
