//! Advances simulated time and handles the machines' events.

use std::rc::Rc;
use std::time::Duration;

use norn_harness::rng::Rng;

use norn_server::platform::runtime::simulated as world;

use super::members;
use super::state::{Event, State};
use crate::driver::{operator, rules};

/// The cluster, as the drivers that both tiers share see it.
pub(super) struct DrivenCluster<'a> {
    pub state: &'a Rc<State>,
    pub rng: &'a mut Rng,
}

fn handle_event(state: &Rc<State>, rng: &mut Rng, event: Event) {
    match event {
        Event::Ended { host, incarnation, how } => {
            // A fault may have killed the process since it exited.
            let is_current = state.members.borrow()[host].incarnation == incarnation;
            if is_current && world::is_running(host) {
                members::on_exit(state, rng, host, how);
            }
        }
        Event::CrashPoint { host, point } => members::on_crash_point(state, rng, host, point),
        Event::Joined { host } => members::start_later(host, 100_000),
        Event::SendsDatabase { from, to } => members::maybe_break_snapshot(state, from, to),
        Event::Fault(_) if state.is_healed.get() => {}
        Event::Fault(fault) => members::inject(state, rng, fault),
        Event::Operator(_) if state.is_over.get() => {}
        Event::Operator(task) => operator::run(&mut DrivenCluster { state, rng }, task),
        Event::ScenarioEnded => {
            world::kill(state.scenario_host.get(), world::CrashKind::Process, 0);
            state.scenario_link.take();
            state.is_scenario_running.set(false);
        }
        Event::RuleFired(due) if due.step.after_us > 0 => {
            state.push_event_later(due.step.after_us, Event::RuleStep(due));
        }
        Event::RuleFired(due) | Event::RuleStep(due) => {
            if !state.is_healed.get() {
                rules::execute(&mut DrivenCluster { state, rng }, due);
            }
        }
    }
}

/// Advances time until `until_us` or a failure, handling the machines' events meanwhile.
pub(super) async fn run_until(state: &Rc<State>, rng: &mut Rng, until_us: u64) {
    loop {
        let events = std::mem::take(&mut *state.events.borrow_mut());
        for event in events {
            handle_event(state, rng, event);
        }

        // This also frees finished tasks.
        let _ = madsim::runtime::Handle::current().metrics().num_tasks();

        let now = State::now_us();
        if state.has_failed() || now >= until_us {
            return;
        }

        let left = Duration::from_micros((until_us - now).min(1_000_000));
        tokio::select! {
            biased;
            () = state.bell.notified() => {}
            () = madsim::time::sleep(left) => {}
        }
    }
}
