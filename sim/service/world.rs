//! One run: the machines, the clients and the operator, on one queue of events.
//!
//! The steps of the plan come first. Then all faults end, and the group must recover. At last
//! it meets one more fault, in a trial.

mod background;
mod backups;
mod clients;
mod deployment;
mod faults;
mod group_time;
mod machines;
mod monitors;
mod operator;
mod responses;
mod trial;
mod turns;

use std::collections::BTreeMap;

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::network::Network;
use norn_harness::panics;
use norn_harness::record::EventKind;
use norn_harness::recording::{Recording, Setup};
use norn_harness::rng::Rng;
use norn_harness::trace::Trace;
use norn_raft::{Index, NodeId, Term};
use norn_replica::member::Response;
use norn_storage::DiskQueue;

use self::clients::{Clients, Purpose};
use self::group_time::GroupTime;
use self::machines::{Input, Machine, Token};
use self::operator::Operator;
use self::trial::TrialState;
use crate::model::{Model, Releases};
use crate::plan::{Action, HEARTBEAT_US, MACHINES, Plan, Step};
use crate::random::Random;

pub(crate) const NO_PANIC: &str = "Nothing panics.";
const RECOVERS: &str = "Once the faults end, every call completes and every member catches up.";

/// The time from the last step to the end of the faults, and from there to the recovery.
const LAST_FAULTS_US: u64 = 10 * HEARTBEAT_US;
const RECOVERY_US: u64 = 900 * HEARTBEAT_US;
/// The time between the two writes that end a run.
const LAST_PAUSE_US: u64 = 4 * HEARTBEAT_US;

pub(crate) struct World<'a> {
    plan: &'a Plan,
    releases: &'a Releases,
    pub(crate) model: Model<'a>,
    pub(crate) trace: Trace,
    now_us: u64,
    /// Events by their time, and by the order in which they were scheduled.
    events: BTreeMap<(u64, u64), Event>,
    event_count: u64,
    rng: Rng,
    network: Network,
    message_count: u64,
    machines: Vec<Machine>,
    clients: Clients,
    operator: Operator,
    group_time: GroupTime,
    leaders: BTreeMap<Term, NodeId>,
    /// The highest index that any member has committed.
    committed: Index,
    trial: TrialState,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Faults,
    /// `writes` counts the last writes, which show that the group works and that its time advances.
    Recovery {
        until_us: u64,
        writes: u64,
    },
    Trial,
    Done,
}

enum Event {
    Step(Step),
    Arrive {
        node: usize,
        input: Input,
    },
    Turn {
        node: usize,
    },
    Start {
        node: usize,
    },
    DiskDone {
        node: usize,
        life: u64,
        queue: DiskQueue,
    },
    JobDone {
        node: usize,
        life: u64,
        is_in_background: bool,
    },
    PowerLoss {
        node: usize,
    },
    Isolate {
        node: usize,
        for_us: u64,
    },
    Mend,
    Retry(Token),
    Respond(Token, Response),
    Heal,
    /// The operator looks at the group, and the run ends if that has recovered.
    Inspect,
    /// The trial goes on, or ends.
    Trial,
}

impl<'a> World<'a> {
    pub(crate) fn new(plan: &'a Plan, releases: &'a Releases, is_recorded: bool) -> Self {
        let mut rng = Rng::new(plan.seed).fork(1);
        let release = if plan.has_upgrade { 0 } else { releases.newest() };

        World {
            plan,
            releases,
            model: Model::new(releases, release),
            trace: Trace::new(is_recorded),
            now_us: 0,
            events: BTreeMap::new(),
            event_count: 0,
            network: Network::new(plan.links, rng.fork(2)),
            message_count: 0,
            machines: (0..MACHINES).map(|_| Machine::new(release)).collect(),
            clients: Clients::new(plan.clients),
            operator: Operator::default(),
            group_time: GroupTime::default(),
            leaders: BTreeMap::new(),
            committed: Index::ZERO,
            trial: TrialState::default(),
            phase: Phase::Faults,
            rng,
        }
    }

    pub(crate) fn run(&mut self) -> CheckResult {
        let result = panics::catch(|| self.run_events());
        let result = result.unwrap_or_else(|message| Err(Failure::new(NO_PANIC, message)));

        if result.is_err() {
            self.trace.record_violation(self.scaled(self.now_us));
        }
        result
    }

    fn run_events(&mut self) -> CheckResult {
        let subject = &self.releases.subjects[self.model.release()];
        let default = self.releases.programs[self.model.release()].newest().first_state;

        let first_state = subject.draw_first_state(&mut Random(self.rng.fork(3)));
        self.model.begin(first_state.or_else(|| self.plan.is_recovered.then(default)))?;
        self.create_group()?;

        for step in &self.plan.steps {
            self.schedule(step.at_us, Event::Step(*step));
        }
        let last_step_us = self.plan.steps.last().map_or(0, |step| step.at_us);
        self.schedule(last_step_us + LAST_FAULTS_US, Event::Heal);
        self.schedule(HEARTBEAT_US, Event::Inspect);

        while self.phase != Phase::Done {
            let ((at_us, _), event) = self.events.pop_first().expect("an inspection is scheduled");

            self.now_us = at_us;
            self.handle(event)?;
        }
        Ok(())
    }

    fn handle(&mut self, event: Event) -> CheckResult {
        match event {
            Event::Step(Step { action, seed, .. }) => self.take_step(action, Rng::new(seed))?,
            Event::Arrive { node, input } => self.deliver(node, input),
            Event::Turn { node } => self.take_turn(node)?,
            Event::Start { node } => self.start(node)?,
            Event::DiskDone { node, life, queue } => self.complete_write(node, life, queue),
            Event::JobDone { node, life, is_in_background } => {
                self.complete_job(node, life, is_in_background);
            }
            Event::PowerLoss { node } => self.crash(node, true, HEARTBEAT_US),
            Event::Isolate { node, for_us } => self.isolate(node, for_us),
            Event::Mend => self.mend(),
            Event::Retry(token) => self.retry(token),
            Event::Respond(token, response) => self.on_response(token, response)?,
            Event::Heal => {
                self.phase = Phase::Recovery { until_us: self.now_us + RECOVERY_US, writes: 0 };
                self.complete_deployment();
                self.heal();
            }
            Event::Inspect => self.inspect()?,
            Event::Trial => self.continue_trial()?,
        }
        Ok(())
    }

    fn take_step(&mut self, action: Action, rng: Rng) -> CheckResult {
        match action {
            Action::Write => self.begin_write(rng)?,
            Action::Query => self.begin_query(rng, Purpose::Plain)?,
            Action::Wait => self.begin_query(rng, Purpose::Wait(Default::default()))?,
            Action::Backup => self.begin_backup(rng),
            Action::Upgrade => self.deploy(self.releases.newest(), rng),
            Action::Rollback => self.deploy(0, rng),
            Action::Fault(fault) => self.inject(fault, rng),
            Action::Operate(operation) => self.operator.request(operation, rng),
        }
        Ok(())
    }

    fn inspect(&mut self) -> CheckResult {
        let Phase::Recovery { until_us, writes } = self.phase else {
            self.operate();
            self.schedule(HEARTBEAT_US, Event::Inspect);
            return Ok(());
        };

        if let Some(obstacle) = self.obstacle_to_recovery() {
            if self.now_us > until_us {
                return Err(Failure::new(RECOVERS, obstacle + &self.describe_members()));
            }

            self.schedule(HEARTBEAT_US, Event::Inspect);
            return Ok(());
        }

        if writes == 2 {
            self.group_time.check_last_advance()?;
            return self.begin_trial();
        }

        self.phase = Phase::Recovery { until_us, writes: writes + 1 };
        self.schedule(LAST_PAUSE_US, Event::Inspect);
        self.begin_write(Rng::new(self.plan.seed ^ writes))
    }

    fn obstacle_to_recovery(&self) -> Option<String> {
        if let Some(call) = self.clients.first_open_call() {
            return Some(format!("request {call} has no result"));
        }
        if !self.is_settled() {
            return Some("not all members are voters, or know the others".to_owned());
        }

        if self.model.release() != self.releases.newest() {
            return Some("the group has not changed to the new version".to_owned());
        }

        let is_behind = |node: &usize| self.position_of(*node) < Some(self.model.written_at);
        self.member_nodes().find(is_behind).map(|node| format!("n{} is behind", node + 1))
    }

    fn describe_members(&self) -> String {
        let members = self.machines.iter().filter_map(|machine| machine.member());

        members.map(|member| format!("\n{:?}", member.status())).collect()
    }

    fn schedule(&mut self, delay_us: u64, event: Event) {
        self.event_count += 1;
        self.events.insert((self.now_us + delay_us, self.event_count), event);
    }

    /// A time as the members and the report see it.
    fn scaled(&self, us: u64) -> u64 {
        us * u64::from(self.plan.time_scale)
    }

    fn record(&mut self, event: EventKind) {
        self.record_with_detail(event, String::new);
    }

    fn record_with_detail(&mut self, event: EventKind, detail: impl FnOnce() -> String) {
        self.trace.record_with_detail(self.scaled(self.now_us), event, detail);
    }

    pub(crate) fn into_recording(self, failure: &Failure) -> Recording {
        let setup = Setup {
            nodes: self.plan.members,
            machines: MACHINES,
            clients: self.plan.clients + 1,
            watchers: 0,
            options: self.plan.describe(),
        };

        Recording::new(
            setup,
            self.trace.hash,
            Some(failure),
            self.trace.records.unwrap_or_default(),
        )
    }
}
