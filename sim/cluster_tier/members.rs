//! The members' machines: starting and crashing processes, and injecting faults.

use std::rc::Rc;
use std::time::Duration;

use madsim::task::spawn_local;
use norn_harness::failure::Failure;
use norn_harness::fault::Fault;
use norn_harness::fault_log::{self, MachineFault, OPEN_ENDED};
use norn_harness::network::Network;
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_server::config::MemberConfig;
use norn_server::config::flags;
use norn_server::log::Log;
use norn_server::platform::runtime::simulated::{self as world, Corruption, CrashKind};
use norn_server::serve::{self, ProcessExit};

use super::fault::ClusterFault;
use super::state::{Event, State, state};
use super::{command_line, rot};
use crate::driver::operator::Task;
use crate::machine::CrashPoint;

/// Of this many partitions, two reject connections instead of dropping packets, and after one the
/// old connections stay dead.
const PARTITION_STYLES: u64 = 6;
/// The longest time after which a leader gives up a snapshot transfer that has gone silent.
const SILENT_TRANSFER_US: u64 = 40_000_000;

/// Runs `nornd` with a command line.
pub(crate) async fn run_nornd(args: Vec<String>) -> Result<ProcessExit, String> {
    let (config, log) = configure(&args)?;
    Ok(serve::serve_member(config, log).await)
}

/// Like [`run_nornd`], for the part of a process that follows the removal of its member.
pub(super) async fn run_removed_nornd(args: Vec<String>) -> Result<ProcessExit, String> {
    let (config, log) = configure(&args)?;
    Ok(serve::serve_removed_member(config, log).await)
}

fn configure(args: &[String]) -> Result<(Rc<MemberConfig>, Rc<Log>), String> {
    let values = flags::parse(args, []).map_err(|refusal| format!("{refusal:?}"))?;
    let log = Log::open(values.text("log-level"), "json", "default", None)
        .map_err(|error| error.to_string())?;
    let config = MemberConfig::from_flags(&values).map_err(|error| error.to_string())?;

    Ok((Rc::new(config), Rc::new(log)))
}

/// Starts `nornd` on a machine, unless it runs already or is no longer part of the cluster.
pub(super) fn start(state: &State, host: usize) {
    let mut members = state.members.borrow_mut();
    let member = &mut members[host];

    let belongs = member.is_member || (member.is_leaving && member.was_open);
    let is_over = state.has_failed() || state.is_over.get();
    if world::is_running(host) || is_over || !belongs || member.is_replaced {
        return;
    }

    member.incarnation += 1;
    member.place = None;
    let incarnation = member.incarnation;

    let boot_syncs = std::mem::take(&mut member.boot_syncs);
    if boot_syncs > 0 && !state.is_healed.get() {
        world::disk_of(host).freeze_at_sync(boot_syncs);
        member.may_end = true;
    }
    drop(members);

    state.raft.borrow_mut().on_host_restart(host);
    state.monitors.borrow_mut().on_start(host);
    state.record(EventKind::Start { node: host, life: incarnation });

    let args = command_line::for_member(state, host);
    world::start(host, &format!("n{}", host + 1), move || async move {
        let how = match run_nornd(args).await {
            Ok(how) => how,
            Err(error) => panic!("the harness' command line was refused: {error}"),
        };
        self::state().push_event(Event::Ended { host, incarnation, how });
    });
}

pub(super) fn start_later(host: usize, after_us: u64) {
    let state = state();
    spawn_local(async move {
        madsim::time::sleep(Duration::from_micros(after_us)).await;
        start(&state, host);
    });
}

/// Kills the process, and restarts it after `down_us`.
pub(super) fn crash(state: &Rc<State>, rng: &mut Rng, host: usize, kind: CrashKind, down_us: u64) {
    let mut members = state.members.borrow_mut();
    state.record(EventKind::Crash { node: host, power: matches!(kind, CrashKind::Power) });
    members[host].crash_in = None;
    members[host].may_end = false;
    members[host].place = None;
    drop(members);

    state.counts.borrow_mut().crashes += 1;
    state.monitors.borrow_mut().overlaps.on_exit(host);
    world::kill(host, kind, rng.next());
    start_later(host, down_us);
}

/// Handles a process that exited by itself.
pub(super) fn on_exit(state: &Rc<State>, rng: &mut Rng, host: usize, how: ProcessExit) {
    let is_frozen = world::disk_of(host).is_frozen();
    let event =
        if is_frozen { EventKind::StartCut { node: host } } else { EventKind::End { node: host } };
    state.record_with_detail(event, || format!("{how:?}"));

    let mut counts = state.counts.borrow_mut();
    counts.ends += 1;
    counts.boot_crashes += u64::from(is_frozen);
    drop(counts);

    // A removed member exits for good.
    let mut members = state.members.borrow_mut();
    if members[host].is_leaving {
        members[host].is_leaving = false;
        drop(members);
        return world::kill(host, CrashKind::Power, rng.next());
    }

    // A member with a corrupt WAL is replaced. It repairs other corruption at its next start.
    if members[host].has_damaged_wal {
        members[host].is_replaced = true;
        members[host].place = None;
        drop(members);
        world::kill(host, CrashKind::Power, rng.next());
        state.counts.borrow_mut().replaced += 1;
        return state.push_event(Event::Operator(Task::Replace { node: host }));
    }

    // Any other exit needs a cause. A joining member exits when it cannot reach the others.
    let is_joining = host >= state.options.nodes && !members[host].was_open;
    // The disk may have space again before a member that stops for lack of it has exited.
    let is_out_of_space =
        |line: &String| line.contains("\"fatal\"") && line.contains("no space left");
    let is_disk_full =
        world::disk_of(host).is_limited() || members[host].log.iter().any(is_out_of_space);
    let has_misfit = State::now_us() < state.misfit_until_us.get();
    let may_end = members[host].may_end
        || members[host].is_rotten
        || is_frozen
        || is_joining
        || is_disk_full
        || has_misfit;
    let last_lines: Vec<_> = members[host].log.iter().rev().take(5).rev().cloned().collect();
    drop(members);

    if may_end {
        // After a failed sync only the process restarts, and finds data in the page cache that is
        // not on disk.
        let kind = if is_frozen || is_disk_full { CrashKind::Power } else { CrashKind::Process };
        return crash(state, rng, host, kind, 100_000);
    }

    let invariant = "A member restarts after every crash, and never exits unexpectedly.";
    let detail = format!("n{}: {how:?}\n{}", host + 1, last_lines.join("\n"));
    state.fail(Failure::new(invariant, detail));
}

/// Cuts links, and heals them after `for_us` unless another partition has started since.
pub(super) fn partition(state: &Rc<State>, links: Vec<(usize, usize)>, for_us: u64) {
    for (from, to) in &links {
        state.record(EventKind::Cut { from: *from, to: *to });
    }
    world::cut(links);
    state.counts.borrow_mut().partitions += 1;

    let count = state.counts.borrow().partitions;
    let state = Rc::clone(state);
    spawn_local(async move {
        madsim::time::sleep(Duration::from_micros(for_us)).await;
        if state.counts.borrow().partitions == count {
            state.record(EventKind::Mend);
            world::heal_links();
        }
    });
}

pub(super) fn inject(state: &Rc<State>, rng: &mut Rng, fault: ClusterFault) {
    let event = EventKind::Fault { kind: fault.kind(), node: fault.node() };
    state.record_with_detail(event, || format!("{fault:?}"));

    let machines = state.options.machines();
    match fault {
        ClusterFault::Shared(fault) => inject_shared(state, rng, fault),
        ClusterFault::Sever { a, b } => {
            state.counts.borrow_mut().severed += 1;
            world::reset_connections(a, b);
        }
        ClusterFault::Deaf { client, draw, for_us } => {
            let mut rng = Rng::new(draw);
            let client = machines + client;

            let both_directions = (0..machines).flat_map(|node| [(client, node), (node, client)]);
            let links = both_directions.filter(|_| rng.chance_permille(600)).collect();

            partition(state, links, for_us);
        }
        ClusterFault::Jump { node, by_us } => {
            let node = state.pick_member(node);
            state.counts.borrow_mut().jumps += 1;
            state.log_fault(node, MachineFault::Clock, 0);
            world::jump_clock(node, Duration::from_micros(by_us));
        }
        ClusterFault::Drift { node, ppm } => world::set_clock_rate(state.pick_member(node), ppm),
        ClusterFault::Nonsense { from, to, draw } => {
            let from = state.pick_member(from);
            let to = state.pick_member(to);
            world::corrupt_next(from, to, Some(Corruption::new(draw)));
        }
        ClusterFault::Rolling { rest_us } => {
            spawn_local(rolling_restart(Rc::clone(state), rest_us));
        }
        ClusterFault::LongPause { node, for_us } => {
            inject_shared(state, rng, Fault::Pause { node, for_us });
        }
        ClusterFault::SlowLinks { draw, by_us, for_us } => {
            state.log_cluster_fault(fault_log::ClusterFault::BadLinks, for_us);
            state.slow_links.borrow_mut().extend(random_links(state, draw, by_us, for_us));
        }
        ClusterFault::NarrowLinks { draw, rate, for_us } => {
            state.log_cluster_fault(fault_log::ClusterFault::BadLinks, for_us);
            state.narrow_links.borrow_mut().extend(random_links(state, draw, rate, for_us));
        }
        ClusterFault::SetBack { node, by_us } => {
            let node = state.pick_member(node);
            state.log_fault(node, MachineFault::Clock, 0);
            world::set_wall_clock_back(node, Duration::from_micros(by_us));
        }
        ClusterFault::SlowTurns { node, turn_us, for_us } => {
            let node = state.pick_member(node);
            let until_us = State::now_us() + for_us;
            state.members.borrow_mut()[node].slow_turns = Some((turn_us, until_us));
        }
    }
}

/// The links of a random partition, each with a parameter and an expiry time.
fn random_links(
    state: &State,
    draw: u64,
    parameter: u64,
    for_us: u64,
) -> impl Iterator<Item = ((usize, usize), (u64, u64))> {
    let nodes = state.options.machines();
    let links = Network::draw_partition(&mut Rng::new(draw), nodes, state.leader());
    let until_us = State::now_us() + for_us;
    links.into_iter().map(move |link| (link, (parameter, until_us)))
}

/// Pauses members for the duration of their slow turns.
pub(super) async fn run_slow_turns(state: Rc<State>) {
    loop {
        state.turn_bell.notified().await;
        for (host, for_us) in std::mem::take(&mut *state.in_turns.borrow_mut()) {
            pause(&state, host, for_us);
        }
    }
}

/// Pauses a member. It resumes when the last of its overlapping pauses ends.
pub(super) fn pause(state: &Rc<State>, host: usize, for_us: u64) {
    state.log_fault(host, MachineFault::Stalled, for_us);

    let until_us = State::now_us() + for_us;
    let mut members = state.members.borrow_mut();
    if members[host].still_until_us >= until_us {
        return;
    }
    members[host].still_until_us = until_us;
    drop(members);

    world::pause(host);
    let state = Rc::clone(state);
    spawn_local(async move {
        madsim::time::sleep(Duration::from_micros(for_us)).await;
        // Another pause may have started, or all may have been ended.
        let is_last = state.members.borrow()[host].still_until_us == until_us;
        if is_last {
            world::resume(host);
        }
    });
}

pub(super) fn limit_disk(host: usize, bytes: u64, for_us: u64) {
    world::disk_of(host).limit_bytes(Some(bytes));
    state().log_fault(host, MachineFault::FullDisk, for_us);
    state().counts.borrow_mut().full_disks += 1;

    spawn_local(async move {
        madsim::time::sleep(Duration::from_micros(for_us)).await;
        world::disk_of(host).limit_bytes(None);
    });
}

/// Sends SIGTERM to a member, which then shuts down gracefully.
fn terminate(state: &State, host: usize) {
    let member = &mut state.members.borrow_mut()[host];
    member.may_end = true;
    member.asked_to_end = Some(member.incarnation);
    state.trace.borrow_mut().faults.on_stop_requested(host, State::now_us());
    world::terminate(host);
}

pub(super) fn crash_kind(power: bool) -> CrashKind {
    if power { CrashKind::Power } else { CrashKind::Process }
}

/// Injects a fault of a kind that the core tier has too.
fn inject_shared(state: &Rc<State>, rng: &mut Rng, fault: Fault) {
    match fault {
        Fault::Crash { node, power, in_batches, sends, down_us, boot_syncs } => {
            let node = state.pick_member(node);
            if !world::is_running(node) {
                return;
            }

            state.members.borrow_mut()[node].boot_syncs = boot_syncs;
            if in_batches == 0 {
                crash(state, rng, node, crash_kind(power), down_us);
            } else {
                let point = CrashPoint { batches: in_batches, power, sends, down_us };
                state.members.borrow_mut()[node].crash_in = Some(point);
            }
        }
        Fault::Blackout { power, down_us } => {
            for node in 0..state.options.machines() {
                if world::is_running(node) {
                    crash(state, rng, node, crash_kind(power), down_us + node as u64 * 1_000);
                }
            }
        }
        Fault::Partition { draw, for_us } => inject_partition(state, draw, for_us),
        Fault::Pause { node, for_us } => {
            let node = state.pick_member(node);
            state.record(EventKind::Pause { node, for_us });
            pause(state, node, for_us);
        }
        Fault::FailSync { node, nth } => {
            let node = state.pick_member(node);
            if world::is_running(node) {
                world::disk_of(node).fail_sync(nth);
                state.log_fault(node, MachineFault::BadDisk, OPEN_ENDED);
                state.members.borrow_mut()[node].may_end = true;
            }
        }
        Fault::Full { node, room_bytes, for_us } => {
            let node = state.pick_member(node);
            limit_disk(node, world::disk_of(node).used_bytes() + room_bytes, for_us);
        }
        Fault::Rot { node, draw, down_us } => {
            let node = state.pick_member(node);
            if rot::may_rot(state, node) {
                crash(state, rng, node, CrashKind::Power, down_us);
                rot::damage_disk(state, node, draw);
            }
        }
        // These do not occur in this tier.
        Fault::Unreadable { .. } | Fault::Stray { .. } | Fault::Upgrade { .. } => {}
        // On SIGTERM, a leader transfers its leadership.
        Fault::Transfer { node } => {
            let node = state.pick_member(node);
            if world::is_running(node) {
                terminate(state, node);
            }
        }
    }
}

fn inject_partition(state: &Rc<State>, draw: u64, for_us: u64) {
    let leader = state.leader();
    let links = Network::draw_partition(&mut Rng::new(draw), state.options.machines(), leader);

    // A firewall that rejects gives members false evidence that their peers are down.
    match norn_harness::rng::mix(draw) % PARTITION_STYLES {
        0 | 1 => world::reject(links.iter().copied()),
        2 => {
            for &(from, to) in &links {
                world::silence_connections(from, to);
            }
        }
        _ => {}
    }
    partition(state, links, for_us);
}

/// Called when a snapshot transfer starts. Breaks it with a chance of 30%, or always if
/// it is to be lost. The connections are reset, or go silent.
pub(super) fn maybe_break_snapshot(state: &Rc<State>, from: usize, to: usize) {
    let mut rng = Rng::new(state.options.seed ^ State::now_us());
    let must_break = state.loses_next_snapshot.take();
    let breaks = must_break || (!state.is_healed.get() && rng.chance_permille(300));
    if !breaks {
        return;
    }

    let after = Duration::from_micros(rng.heavy_tailed(8 * state.options.latency_us));
    let is_silent = rng.chance_permille(400);

    state.log_fault(to, MachineFault::Stalled, if is_silent { SILENT_TRANSFER_US } else { 0 });
    state.log_cluster_fault(fault_log::ClusterFault::BadLinks, after.as_micros() as u64);
    state.counts.borrow_mut().severed += 1;

    spawn_local(async move {
        madsim::time::sleep(after).await;
        if is_silent {
            world::silence_connections(from, to);
        } else {
            world::reset_connections(from, to);
        }
    });
}

/// How often a restarting member is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After this many polls, the next member is restarted regardless.
const POLLS_MAX: usize = 60;

/// Restarts one member after the other.
async fn rolling_restart(state: Rc<State>, rest_us: u64) {
    for host in 0..state.options.machines() {
        if state.is_healed.get() || state.has_failed() {
            return;
        }
        if !world::is_running(host) || !state.members.borrow()[host].is_member {
            continue;
        }

        let old_incarnation = state.members.borrow()[host].incarnation;
        terminate(&state, host);
        for _ in 0..POLLS_MAX {
            madsim::time::sleep(POLL_INTERVAL).await;
            let member = &state.members.borrow()[host];
            if member.incarnation > old_incarnation && member.place.is_some() {
                break;
            }
        }

        madsim::time::sleep(Duration::from_micros(rest_us)).await;
    }
}

pub(super) fn on_crash_point(state: &Rc<State>, rng: &mut Rng, host: usize, point: CrashPoint) {
    if world::is_running(host) {
        crash(state, rng, host, crash_kind(point.power), point.down_us);
    }
}

/// Ends all faults.
pub(super) fn heal(state: &Rc<State>, rng: &mut Rng) {
    state.is_healed.set(true);
    state.record(EventKind::Heal);
    state.record(EventKind::Mend);
    world::heal_links();

    for host in 0..state.options.machines() {
        world::disk_of(host).limit_bytes(None);
        world::disk_of(host).clear_media_faults();
        world::disk_of(host).cancel_sync_failure();

        let mut members = state.members.borrow_mut();
        members[host].crash_in = None;
        members[host].slow_turns = None;
        members[host].still_until_us = 0;
        drop(members);
        world::resume(host);

        for other in 0..state.options.machines() {
            world::corrupt_next(host, other, None);
        }

        start(state, host);
        // A larger quota needs a restart.
        if state.options.quota_bytes > 0 && world::is_running(host) {
            crash(state, rng, host, CrashKind::Process, 1_000);
        }
    }
}
