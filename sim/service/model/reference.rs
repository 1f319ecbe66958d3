//! The state of a member that has never restarted. Each step also runs on a copy that has just been
//! restored from a snapshot, and must do the same there.

use std::rc::{Rc, Weak};
use std::time::Duration;

use norn_harness::failure::{CheckResult, Failure};
use norn_replica::Bytes;
use norn_replica::member::{Format, Out, Pieces, State};

use super::{Release, Releases};
use crate::subject::{DETERMINISTIC, Kind, NONDETERMINISM_HINT, Subject};

pub(crate) const RESTORABLE: &str = "A snapshot restores an equal state.";

pub(super) struct Reference<'a> {
    releases: &'a Releases,
    pub(super) release: Release,
    state: Box<dyn State>,
    /// An equal state that no step changes.
    pub(super) shared: Rc<dyn State>,
    /// The snapshot of the state, and the copy for the next step.
    snapshot: Vec<u8>,
    restored: Box<dyn State>,
    /// The first state as a snapshot, and all steps since. Each has its resulting state for as
    /// long as the model keeps that, because a later step may hide a difference.
    first: (Release, Vec<u8>),
    steps: Vec<(Duration, Step, Weak<dyn State>)>,
}

enum Step {
    Command { command: Bytes, output: Bytes },
    Wake,
    Upgrade(Release),
}

impl<'a> Reference<'a> {
    pub(super) fn new(releases: &'a Releases, release: Release) -> Reference<'a> {
        let default = releases.programs[release].newest().first_state;

        Reference {
            releases,
            release,
            state: default(),
            shared: default().into(),
            snapshot: Vec::new(),
            restored: default(),
            first: (release, Vec::new()),
            steps: Vec::new(),
        }
    }

    /// Checks the first state, which is the default unless one is `given`.
    pub(super) fn begin(&mut self, given: Option<Box<dyn State>>) -> CheckResult {
        if let Some(difference) = self.subject().compare(&*self.restored, &*self.state) {
            let detail = format!("`Default::default` has given two states: {difference}");
            return Err(Failure::new(DETERMINISTIC, detail));
        }

        if let Some(given) = given {
            self.state = given;
        }
        self.save(|| "At first".to_owned())?;

        self.shared = self.copy().into();
        self.first.1 = self.snapshot.clone();
        Ok(())
    }

    fn subject(&self) -> &'a dyn Subject {
        &*self.releases.subjects[self.release]
    }

    fn restore(&self, release: Release, snapshot: &[u8]) -> Result<Box<dyn State>, String> {
        let restore = self.releases.programs[release].newest().restore;

        restore(&mut Pieces::whole(snapshot.to_vec().into()), Format::Second)
            .map_err(|error| error.to_string())
    }

    pub(super) fn copy(&self) -> Box<dyn State> {
        self.restore(self.release, &self.snapshot).expect("it has been restored before")
    }

    /// Checks the state after a step. Returns the copy on which that step has run too.
    fn save(&mut self, moment: impl Fn() -> String) -> Result<Box<dyn State>, Failure> {
        let subject = self.subject();
        let failure = |problem| Failure::new(RESTORABLE, format!("{}, {problem}", moment()));

        if let Some(sentence) = subject.find_violated(&*self.state) {
            let detail = format!("{}, the state is {}", moment(), subject.show_state(&*self.state));
            return Err(Failure::new(sentence, detail));
        }

        self.snapshot.clear();
        let saved = self
            .state
            .write_to(Some(&mut Out::whole(&mut self.snapshot)))
            .map_err(|error| error.to_string());

        let restored = saved.and_then(|_| self.restore(self.release, &self.snapshot));
        let restored = restored
            .map_err(|error| failure(format!("the state cannot be saved and restored: {error}")))?;

        if let Some(difference) = subject.compare(&*restored, &*self.state) {
            return Err(failure(format!(
                "the restored state is another: {difference}\nLook for `#[serde(skip)]`, or for an \
                 untagged enum."
            )));
        }
        Ok(std::mem::replace(&mut self.restored, restored))
    }

    fn check_copy(&self, step: &str) -> CheckResult {
        match self.subject().compare(&*self.restored, &*self.state) {
            Some(difference) => {
                let detail = format!("In equal states, {step} has given two states: {difference}");
                Err(Failure::new(DETERMINISTIC, format!("{detail}\n{NONDETERMINISM_HINT}")))
            }
            None => Ok(()),
        }
    }

    pub(super) fn execute(&mut self, command: &[u8], now: Duration) -> Result<Bytes, Failure> {
        let subject = self.subject();

        let states = [&mut *self.state, &mut *self.restored];
        let output = subject.execute_twice(&*self.shared, states, command, now)?;

        let shown = || subject.show(Kind::Command, command).expect("it has been executed");
        self.shared = self.save(|| format!("After {} at {now:?}", shown()))?.into();

        let step = Step::Command { command: command.to_vec().into(), output: output.clone() };
        self.steps.push((now, step, Rc::downgrade(&self.shared)));
        Ok(output)
    }

    pub(super) fn wake_if_due(&mut self, now: Duration) -> CheckResult {
        let subject = self.subject();

        let have_woken = [self.state.wake_if_due(now), self.restored.wake_if_due(now)];
        if have_woken == [false; 2] {
            return Ok(());
        }
        self.check_copy("`wake`")?;

        let (before, after) = (&*self.shared, &*self.state);
        if let Some(sentence) = subject.find_violated_by_wake(before, after, now) {
            let (before, after) = (subject.show_state(before), subject.show_state(after));
            let detail = format!("`wake` has run at {now:?}.\nbefore: {before}\nafter:  {after}");
            return Err(Failure::new(sentence, detail));
        }

        self.shared = self.save(|| format!("After `wake` at {now:?}"))?.into();
        self.steps.push((now, Step::Wake, Rc::downgrade(&self.shared)));
        Ok(())
    }

    pub(super) fn convert(
        &self,
        state: Box<dyn State>,
        from: Release,
        to: Release,
        now: Duration,
    ) -> Box<dyn State> {
        let releases = self.releases;

        releases.programs[to].convert(state, releases.version(from), releases.version(to), now)
    }

    pub(super) fn upgrade(&mut self, to: Release, now: Duration) -> CheckResult {
        let placeholder = (self.releases.programs[to].newest().first_state)();
        let state = std::mem::replace(&mut self.state, placeholder);

        self.state = self.convert(state, self.release, to, now);
        self.restored = self.convert(self.copy(), self.release, to, now);
        self.release = to;
        self.check_copy("the upgrade")?;

        self.shared = self.save(|| format!("After the upgrade at {now:?}"))?.into();
        self.steps.push((now, Step::Upgrade(to), Rc::downgrade(&self.shared)));
        Ok(())
    }

    pub(super) fn check_replay(&self) -> CheckResult {
        let failure =
            |detail| Failure::new(DETERMINISTIC, format!("{detail}\n{NONDETERMINISM_HINT}"));

        let mut release = self.first.0;
        let mut state = self.restore(release, &self.first.1).expect("it has been restored before");

        for (now, step, result) in &self.steps {
            match step {
                Step::Wake => _ = state.wake_if_due(*now),
                Step::Upgrade(to) => {
                    state = self.convert(state, release, *to, *now);
                    release = *to;
                }
                Step::Command { command, output } => {
                    let subject = &self.releases.subjects[release];
                    let replayed = state.execute(command, Format::Second, *now);
                    let replayed = replayed.ok().and_then(Result::ok).unwrap_or_default().0;

                    if let Some(text) = subject.compare_results(Kind::Output, &replayed, output) {
                        let shown = subject.show(Kind::Command, command).unwrap_or_default();
                        return Err(failure(format!(
                            "In a later replay, {shown} has another output: {text}"
                        )));
                    }
                }
            }

            let compare =
                |result: Rc<_>| self.releases.subjects[release].compare(&*state, &*result);
            if let Some(text) = result.upgrade().and_then(compare) {
                return Err(failure(format!(
                    "In a later replay, the commands give another state: {text}"
                )));
            }
        }
        Ok(())
    }
}
