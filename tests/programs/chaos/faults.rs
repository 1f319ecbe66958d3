//! Injects the faults of processes, links and disks, and ends them.

use std::time::{Duration, Instant};

use norn_tests::req::put;
use rustix::process::Signal;
use tokio::time::sleep;

use crate::chaos::disk::ActiveFault;
use crate::chaos::problem::Problem;
use crate::chaos::profiles::Profile;
use crate::chaos::run::Run;
use crate::chaos::schedule::{DiskFault, DiskState, ELECTION_TIMEOUT, Load, Targets, minority};
use crate::chaos::verdict::Impact;

/// Writes at the start of a disk fault, without which an idle cluster would not notice it. They
/// exceed the free pages of etcd's database, and are below every `--max-request-bytes`.
const BALLAST_WRITES: usize = 3;
const BALLAST_BYTES: usize = 100 << 10;
/// Time for which a proxy resets large requests: a member's start, and a few attempts to send it a
/// snapshot.
const RESETS_LENGTH: Duration = Duration::from_millis(1_500);
/// A hiccup that a loaded machine has prolonged to this is a slow disk.
const SLOW_DISK_MIN: Duration = Duration::from_secs(2);

/// Whether a majority is faulty if the targets are, too.
fn loses_quorum(run: &Run, targets: Targets) -> bool {
    run.impaired.len() + targets.count() > minority(run.members.count())
}

/// The impact of stopping the targets.
pub(crate) fn stop_impact(run: &Run, targets: Targets) -> Impact {
    match (loses_quorum(run, targets), targets.leader) {
        (true, _) => Impact::QuorumLoss,
        (false, true) => Impact::LeaderFault,
        (false, false) => Impact::None,
    }
}

/// The impact of silencing the targets for `length`.
fn silence_impact(run: &Run, targets: Targets, length: Duration) -> Impact {
    match stop_impact(run, targets) {
        Impact::None => Impact::None,
        impact if length >= ELECTION_TIMEOUT => impact,
        _ => Impact::Silent(length),
    }
}

/// Kills a minority, and waits until the others serve. Returns the killed members.
pub(crate) async fn kill_minority(run: &mut Run, targets: Targets) -> Result<Vec<usize>, Problem> {
    run.down = run.resolve(targets);
    let start = Instant::now();
    run.members.kill(&run.down).await;

    let is_timed = targets.leader && run.load == Load::Writes && run.impaired.is_empty();
    let failover = if is_timed {
        Some(run.probe.clone().time_failover(run.healthy_client(), start).await)
    } else {
        None
    };
    for member in &run.down {
        run.members.server(*member).kill();
    }
    run.end_step("kill", stop_impact(run, targets)).await?.failover = failover;
    Ok(run.down.clone())
}

pub(crate) async fn kill(
    run: &mut Run,
    targets: Targets,
    down: Duration,
    resets: bool,
) -> Result<(), Problem> {
    // Under heavy load, `down` counts from the kill, so a leader may return during the election.
    let waits_for_others = !loses_quorum(run, targets) && run.profile != Profile::Heavy;
    let (members, impact) = if waits_for_others {
        (kill_minority(run, targets).await?, Impact::None)
    } else {
        let members = run.resolve(targets);
        run.members.kill(&members).await;
        (members, stop_impact(run, targets))
    };
    sleep(down).await;

    // A member that the quorum needs must be able to catch up.
    let resets = resets && impact == Impact::None;
    for member in &members {
        if resets {
            run.members.proxies[*member].reset_large_requests(true);
        }
        run.start(*member).await?;
    }
    if resets {
        sleep(RESETS_LENGTH).await;
        run.members.proxies.iter().for_each(|proxy| proxy.reset_large_requests(false));
    }
    run.end_step("start", impact).await.map(drop)
}

pub(crate) async fn pause(
    run: &mut Run,
    targets: Targets,
    length: Duration,
) -> Result<(), Problem> {
    let members = run.resolve(targets);
    let start = Instant::now();
    run.members.signal(&members, Signal::STOP);
    sleep(length).await;
    run.members.signal(&members, Signal::CONT);
    run.end_step("pause", silence_impact(run, targets, start.elapsed())).await.map(drop)
}

pub(crate) async fn partition(
    run: &mut Run,
    targets: Targets,
    length: Duration,
) -> Result<(), Problem> {
    let start = Instant::now();
    run.members.isolate(&run.resolve(targets));
    sleep(length).await;
    run.members.isolate(&[]);
    run.end_step("partition", silence_impact(run, targets, start.elapsed())).await.map(drop)
}

/// The members keep running, and the connections that they have dialled stay open.
pub(crate) async fn restart_proxies(
    run: &mut Run,
    targets: Targets,
    down: Duration,
) -> Result<(), Problem> {
    let members = run.resolve(targets);
    let start = Instant::now();
    for member in &members {
        run.members.proxies[*member].relay.stop_listening();
        run.members.proxies[*member].relay.close_connections();
    }
    sleep(down).await;
    for member in &members {
        run.members.proxies[*member].relay.listen().map_err(Problem::io("restart a proxy"))?;
    }
    run.end_step("proxy restart", silence_impact(run, targets, start.elapsed())).await.map(drop)
}

/// Injects a disk fault, and waits for its length. It lasts until [`end_disk_fault`].
pub(crate) async fn begin_disk_fault(run: &mut Run, fault: DiskFault) -> Result<BadDisks, Problem> {
    let disks = inject_disk_fault(run, fault, run.resolve(fault.targets)).await?;
    if !matches!(fault.state, DiskState::Hiccup(_)) {
        run.end_step("disk fault", Impact::None).await?;
    }
    Ok(disks)
}

/// Like [`begin_disk_fault`], but does not wait for the cluster to serve.
pub(crate) async fn inject_disk_fault(
    run: &mut Run,
    fault: DiskFault,
    members: Vec<usize>,
) -> Result<BadDisks, Problem> {
    let mut disks = BadDisks { fault, start: Instant::now(), active: Vec::new() };
    for member in &members {
        let server = run.members.server(*member);
        let active = ActiveFault::inject(fault.state, server.dir(), server.pid());
        disks.active.push(active.map_err(Problem::io("inject a disk fault"))?);
    }
    if !matches!(fault.state, DiskState::Hiccup(_)) {
        run.impaired = members;
    }

    let client = run.healthy_client();
    tokio::spawn(async move {
        for _ in 0..BALLAST_WRITES {
            drop(client.put(put("ballast", &"b".repeat(BALLAST_BYTES))).await);
        }
    });
    sleep(fault.length).await;
    Ok(disks)
}

pub(crate) struct BadDisks {
    fault: DiskFault,
    start: Instant,
    active: Vec<ActiveFault>,
}

pub(crate) async fn end_disk_fault(run: &mut Run, disks: BadDisks) -> Result<(), Problem> {
    let BadDisks { fault, start, active } = disks;
    drop(active);
    let impaired = std::mem::take(&mut run.impaired);

    let was_leader_affected = match fault.state {
        DiskState::Hiccup(_) => fault.targets.leader && start.elapsed() >= SLOW_DISK_MIN,
        _ => impaired.contains(&run.leadership.leader),
    };

    for member in impaired {
        // etcd exits on a full disk. Its operator frees space and starts it again.
        if fault.state == DiskState::Full && !run.members.server(member).is_running() {
            run.start(member).await?;
        }
    }
    let impact = if was_leader_affected { Impact::LeaderFault } else { Impact::None };
    run.end_step("end of the disk fault", impact).await.map(drop)
}
