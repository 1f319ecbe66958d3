//! The controller: it creates the installations, and then restarts, wipes and resizes them at any
//! step.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use madsim::task::spawn_local;
use madsim::time::{sleep, timeout};
use norn_harness::rng::Rng;
use norn_server::platform::runtime::simulated::{self as world, CrashKind, Host};

use super::deployment::{Deployment, Entry, Installation, Spec, VOTERS_MAX};
use super::operator;

const ACTIONS_MAX: u64 = 14;
/// Typical time between two actions, and of a restart, in microseconds.
const ACTION_PAUSE_US: u64 = 1_500_000;
const DOWN_US: u64 = 200_000;
/// Typical time between a pod's step and its interruption, in microseconds.
const STEP_DELAY_US: u64 = 1_000;
/// Longest pause or partition, in microseconds.
const OUTAGE_US_MAX: u64 = 3_000_000;

#[derive(Clone, Copy, Debug)]
enum Action {
    Crash,
    /// A crash at one of the next few syncs, and then one during startup.
    CrashInWrite,
    Terminate,
    Reschedule,
    Wipe,
    WipeAll,
    /// The new pod is then restarted or paused at each step of its way back into the cluster.
    WipeAndInterrupt,
    /// The old process keeps running, as on a node that has lost contact with the controller.
    WipeAndLeaveRunning,
    Grow,
    /// Removes the member, and shortens the list.
    Shrink,
    /// Only shortens the list.
    Unlist,
    /// The same name, on an empty volume with another URL.
    Move,
    SwitchToJoin,
    Partition,
    Pause,
}

const ACTIONS: [Action; 19] = {
    use Action::*;
    [
        Crash,
        Crash,
        CrashInWrite,
        Terminate,
        Reschedule,
        Wipe,
        Wipe,
        Wipe,
        WipeAll,
        WipeAndInterrupt,
        WipeAndLeaveRunning,
        Grow,
        Grow,
        Shrink,
        Unlist,
        Move,
        SwitchToJoin,
        Partition,
        Pause,
    ]
};

/// Creates the installations. Some begin with `new`, and adopt `auto` as their pods are recreated.
pub(super) async fn install(deployment: &Deployment, rng: &mut Rng) {
    let state = *rng.pick(&["auto", "auto", "auto", "auto", "new"]);
    for installation in 0..*rng.pick(&[1, 1, 2]) {
        let spec = Spec { list: Vec::new(), state };
        let records = Default::default();
        deployment.installations.borrow_mut().push(Installation {
            spec,
            records,
            has_left_processes: false,
        });

        let sizes: &[usize] = if installation == 0 { &[1, 2, 3, 3, 3, 3, 5] } else { &[1, 3] };
        grow(deployment, installation, *rng.pick(sizes), rng);
    }

    let has_data = |host: &Host| deployment.volume(&deployment.pod(*host)).is_used;
    while state == "new" && !deployment.hosts(|_| true).iter().all(has_data) {
        sleep(Duration::from_millis(100)).await;
    }

    for installation in deployment.installations.borrow_mut().iter_mut() {
        installation.spec.state = "auto";
    }
}

/// Lengthens the list, and starts the new pods. The others keep their flags.
fn grow(deployment: &Deployment, installation: usize, count: usize, rng: &mut Rng) {
    let mut added = Vec::new();
    {
        let Installation { spec, records, .. } =
            &mut deployment.installations.borrow_mut()[installation];
        for number in (records.len()..).take(count.min(VOTERS_MAX - spec.list.len())) {
            added.push(Entry { name: format!("n{number}"), host_name: format!("h{number}") });
        }
        spec.list.extend(added.iter().cloned());
    }

    for entry in added {
        let host = deployment.create(installation, entry);
        deployment.start_after(host, down_time(rng));
    }
}

fn down_time(rng: &mut Rng) -> Duration {
    Duration::from_micros(rng.heavy_tailed(DOWN_US))
}

/// Runs the fault phase, and ends all faults.
pub(super) async fn run(deployment: &Rc<Deployment>, rng: &mut Rng) {
    // Each seed has only some of the actions, so that the rare ones meet.
    let mut actions: Vec<_> = ACTIONS.into_iter().filter(|_| rng.chance_permille(500)).collect();
    actions.push(Action::Wipe);
    let burst_permille = *rng.pick(&[100, 500, 800]);

    for _ in 0..rng.between(1, ACTIONS_MAX) {
        if !deployment.steps.keeps_next(rng.state()) {
            continue;
        }

        // In a burst, the action follows soon after a pod has made progress.
        let pause = Duration::from_micros(rng.heavy_tailed(ACTION_PAUSE_US));
        if rng.chance_permille(burst_permille) {
            let _ = timeout(pause, deployment.progressed.notified()).await;
            let typical_us = *rng.pick(&[100, 5_000, 200_000]);
            sleep(Duration::from_micros(rng.heavy_tailed(typical_us))).await;
        } else {
            sleep(pause).await;
        }

        // Some actions are aimed at the pod that has made progress last.
        let installations = deployment.installations.borrow().len();
        let listed: Vec<_> =
            (0..installations).flat_map(|installation| deployment.listed(installation)).collect();
        let last = deployment.last_progress.get().host;
        let is_aimed = rng.chance_permille(400) && listed.contains(&last);
        let host = if is_aimed { last } else { *rng.pick(&listed) };
        act(deployment, *rng.pick(&actions), host, rng);
    }

    sleep(Duration::from_micros(rng.heavy_tailed(2 * ACTION_PAUSE_US))).await;
    heal(deployment);
}

fn act(deployment: &Rc<Deployment>, action: Action, host: Host, rng: &mut Rng) {
    deployment.note(host, format!("{action:?}"));

    let pod = deployment.pod(host);
    let kind = *rng.pick(&[CrashKind::Process, CrashKind::Power]);
    let installation = pod.installation;
    let listed = deployment.listed(pod.installation);
    let outage = Duration::from_micros(rng.below(OUTAGE_US_MAX));

    let edit = |change: &dyn Fn(&mut Installation)| {
        change(&mut deployment.installations.borrow_mut()[installation]);
    };
    let mut start = |host| deployment.start_after(host, down_time(rng));

    match action {
        Action::Crash => {
            deployment.kill(host, kind);
            start(host);
        }
        Action::CrashInWrite => world::disk_of(host).freeze_at_sync(rng.between(1, 20)),
        Action::Terminate => world::terminate(host),
        Action::Reschedule => start(deployment.recreate(host, kind, true)),
        Action::Wipe => start(deployment.recreate(host, kind, false)),
        Action::WipeAll => {
            for host in listed {
                start(deployment.recreate(host, kind, false));
            }
        }
        Action::WipeAndInterrupt => {
            let joiner = deployment.recreate(host, kind, false);
            start(joiner);

            spawn_local(interrupt_each_step(Rc::clone(deployment), joiner, Rng::new(rng.next())));
        }
        Action::WipeAndLeaveRunning => {
            edit(&|installation| installation.has_left_processes = true);
            deployment.pods.borrow_mut()[host].is_current = false;
            start(deployment.create(installation, pod.entry));
        }
        Action::Grow => grow(deployment, installation, rng.between(1, 2) as usize, rng),
        Action::Shrink | Action::Unlist if listed.len() == 1 => {}
        Action::Shrink | Action::Unlist => {
            edit(&|installation| installation.spec.list.retain(|entry| *entry != pod.entry));

            if matches!(action, Action::Shrink)
                && let Some(status) = pod.status
            {
                spawn_local(operator::remove(*rng.pick(&listed), status.id));
            }
        }
        Action::Move => {
            deployment.delete(host, kind);

            let host_name =
                format!("h{}", deployment.installations.borrow()[installation].records.len());
            let moved = Entry { host_name, ..pod.entry.clone() };

            edit(&|installation| {
                for entry in &mut installation.spec.list {
                    if *entry == pod.entry {
                        *entry = moved.clone();
                    }
                }
            });

            start(deployment.create(installation, moved));
        }
        Action::SwitchToJoin => edit(&|installation| installation.spec.state = "join"),
        Action::Partition => {
            let others = deployment.hosts(|_| true).into_iter();
            let links = others.flat_map(|other| [(host, other), (other, host)]);
            let cut_links: Vec<_> = links.filter(|_| rng.chance_permille(700)).collect();

            world::cut(cut_links);
            after(outage, world::heal_links);
        }
        Action::Pause => {
            world::pause(host);
            after(outage, move || world::resume(host));
        }
    }
}

/// Interrupts a pod once after each step that it or its cluster logs, until the faults end.
async fn interrupt_each_step(deployment: Rc<Deployment>, joiner: Host, mut rng: Rng) {
    let mut interrupted = BTreeSet::new();

    loop {
        deployment.progressed.notified().await;
        let step = deployment.last_progress.get().step;
        if !interrupted.insert(step) {
            continue;
        }

        // The step may be logged before or after its writes and messages.
        sleep(Duration::from_micros(rng.heavy_tailed(STEP_DELAY_US))).await;
        // A pod that was deleted may have passed its volume to another.
        let pod = deployment.pod(joiner);
        if deployment.is_healed.get() || !pod.is_current || !pod.is_wanted {
            return;
        }

        let action = *rng.pick(&[Action::Crash, Action::Crash, Action::Terminate, Action::Pause]);
        act(&deployment, action, joiner, &mut rng);
    }
}

fn after(delay: Duration, action: impl FnOnce() + 'static) {
    spawn_local(async move {
        sleep(delay).await;
        action();
    });
}

/// Deletes the processes that were left running, and gives every listed pod the current flags.
fn heal(deployment: &Deployment) {
    deployment.is_healed.set(true);
    world::heal_links();
    for host in deployment.hosts(|pod| !pod.is_current) {
        deployment.delete(host, CrashKind::Process);
    }

    let installations = deployment.installations.borrow().len();
    for host in (0..installations).flat_map(|installation| deployment.listed(installation)) {
        let pod = deployment.pod(host);
        if pod.spec != deployment.spec(pod.installation) {
            deployment.recreate(host, CrashKind::Process, true);
        }
    }

    // An unlisted member may lead, and then has to admit the listed ones.
    for host in deployment.hosts(|pod| pod.spec.state == "new") {
        deployment.kill(host, CrashKind::Process);
        deployment.pods.borrow_mut()[host].spec.state = "join";
    }

    for host in deployment.hosts(|_| true) {
        world::resume(host);
        deployment.start(host);
    }
}
