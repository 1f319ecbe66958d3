//! The test of both versions, and of the upgrade between them.

use std::collections::BTreeSet;

use norn_service_sim::{Random, Simulation};

use crate::v1::{self, Query};
use crate::v2;

fn worker(random: &mut Random) -> String {
    format!("worker {}", random.below(4))
}

fn job(random: &mut Random, state: &v1::Scheduler) -> u64 {
    state.submitted.saturating_sub(random.below(5))
}

fn old_command(random: &mut Random, state: &v1::Scheduler) -> v1::Command {
    let worker = worker(random);
    let leased = state.leases.get(&worker).filter(|_| random.chance(70));
    let job = leased.map_or_else(|| job(random, state), |(job, _)| job.id);

    match random.below(8) {
        0..2 => v1::Command::Submit { task: format!("task {}", random.below(100)) },
        2..5 => v1::Command::Offer { worker },
        5..7 => v1::Command::Finish { worker, job, result: "done".to_owned() },
        _ => v1::Command::Delivered { job },
    }
}

fn new_command(random: &mut Random, state: &v2::Scheduler) -> v2::Command {
    match old_command(random, &state.jobs) {
        _ if random.chance(10) => v2::Command::Cancel { job: job(random, &state.jobs) },
        v1::Command::Submit { task } => v2::Command::Submit { task },
        v1::Command::Offer { worker } => v2::Command::Offer { worker },
        v1::Command::Finish { worker, job, result } => v2::Command::Finish { worker, job, result },
        v1::Command::Delivered { job } => v2::Command::Delivered { job },
    }
}

fn query<S>(random: &mut Random, _state: &S) -> Query {
    if random.chance(70) { Query::JobOf { worker: worker(random) } } else { Query::NextResult }
}

/// Every job that is queued, leased or in the outbox, in order.
fn jobs(state: &v1::Scheduler) -> Vec<u64> {
    let unfinished = state.queue.iter().chain(state.leases.values().map(|(job, _)| job));
    let mut ids: Vec<u64> =
        unfinished.map(|job| job.id).chain(state.outbox.keys().copied()).collect();

    ids.sort_unstable();
    ids
}

/// The README shows this test, and the next one adds queries, invariants and seeds.
#[test]
fn upgrade_keeps_every_job() {
    Simulation::new(new_command)
        .upgrade_from(Simulation::new(old_command))
        .upgrade_invariant("The upgrade keeps every job.", |old: &v1::Scheduler, new| {
            jobs(old) == jobs(&new.jobs)
        })
        .seeds(0..20)
        .run();
}

#[test]
fn scheduler_survives_faults_and_its_upgrade() {
    let old = Simulation::new(old_command).queries(query);

    Simulation::new(new_command)
        .queries(query)
        .invariant("A job is in one place.", |state| {
            jobs(&state.jobs).len() == BTreeSet::from_iter(jobs(&state.jobs)).len()
        })
        .command_invariant("Only a worker with the lease finishes a job.", |step| {
            let (v2::Command::Finish { worker, .. }, Some(id)) = (step.command, step.output) else {
                return true;
            };
            let lease = step.before.jobs.leases.get(worker);

            lease.is_some_and(|(job, end)| job.id == *id && step.now < *end)
        })
        .wake_invariant("No job is lost when its lease ends.", |before, after, _now| {
            jobs(&before.jobs) == jobs(&after.jobs)
        })
        .upgrade_from(old)
        .upgrade_invariant("The upgrade keeps every job.", |old: &v1::Scheduler, new| {
            jobs(old) == jobs(&new.jobs)
        })
        .run();
}
