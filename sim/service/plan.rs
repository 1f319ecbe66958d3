//! What a seed decides before its run: the group, the settings, and the steps. Each step has a seed
//! of its own, so that it does the same when shrinking has removed others.

use std::time::Duration;

use norn_harness::network::Links;
use norn_harness::rng::Rng;
use norn_replica::member::Settings;

/// The heartbeat interval. Like all times of a run, it is before the plan's `time_scale`.
pub(crate) const HEARTBEAT_US: u64 = 100_000;
/// The machines that can ever be members.
pub(crate) const MACHINES: usize = 7;
/// A retention after which the results of clients expire while they still wait for them.
const SHORT_RETENTION_TICKS: u64 = 12;

/// A seed, and what shrinking has left of it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Case {
    pub(crate) seed: u64,
    pub(crate) members_max: Option<usize>,
    pub(crate) has_reliable_links: bool,
    pub(crate) has_normal_time: bool,
    /// The positions of the steps that are kept. `None` keeps all.
    pub(crate) steps: Option<Vec<usize>>,
}

/// What a test has chosen for all its runs.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    /// About this many calls, instead of a random number.
    pub(crate) calls: Option<u64>,
    pub(crate) has_previous_version: bool,
    pub(crate) has_first_state: bool,
}

pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// Whether the group begins with the previous version.
    pub(crate) has_upgrade: bool,
    /// Whether it begins by a recovery even if the test has no first state.
    pub(crate) is_recovered: bool,
    /// The members with which the group begins.
    pub(crate) members: usize,
    pub(crate) clients: usize,
    /// Everything takes this many times as long, so that a lease of minutes expires too.
    pub(crate) time_scale: u32,
    pub(crate) links: Links,
    /// The usual times of a write to the disk, of commands or queries, and of a snapshot's
    /// encoding.
    pub(crate) disk_us: u64,
    pub(crate) call_us: u64,
    pub(crate) snapshot_us: u64,
    /// The share of starts during which the power fails, and of votes right after which it does.
    pub(crate) power_cut_permille: u64,
    pub(crate) settings: Settings,
    pub(crate) steps: Vec<Step>,
    pub(crate) trial: Trial,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    pub(crate) at_us: u64,
    pub(crate) action: Action,
    pub(crate) seed: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    Write,
    Query,
    Wait,
    Backup,
    /// One machine gets the new program, or the old one again.
    Upgrade,
    Rollback,
    Fault(Fault),
    Operate(Operation),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    Kill,
    PowerLoss,
    /// The power fails just before one of the next syncs, which tears the write.
    PowerLossInWrite,
    Blackout,
    FailedSync,
    Partition,
    Pause,
    DiskStall,
    FullDisk,
    SlowCall,
    ClockSkew,
    /// A member is asked to stop, as by SIGTERM.
    Stop,
    /// A member of another group takes this one for its peer, as after an address was reused.
    Stranger,
}

/// One fault that a healthy group meets at the end of a run, so that its outcome is certain.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Trial {
    HungDisk,
    SlowCall,
    /// The first entry takes seconds on each link.
    NarrowLinks,
    Stop,
    MissingFiles,
    RolledBackDirectory,
    SilentClients,
    /// Nothing fails, so every wait must be prompt.
    Waits,
    SlowSnapshots,
    /// All disks but one are lost.
    Recovery,
}

const TRIALS: [Trial; 10] = [
    Trial::HungDisk,
    Trial::SlowCall,
    Trial::NarrowLinks,
    Trial::Stop,
    Trial::MissingFiles,
    Trial::RolledBackDirectory,
    Trial::SilentClients,
    Trial::Waits,
    Trial::SlowSnapshots,
    Trial::Recovery,
];

/// A change of the members.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    Add,
    Remove,
    /// A member loses its disk, and joins again.
    Wipe,
}

const DISTURBANCES: [Action; 16] = [
    Action::Fault(Fault::Kill),
    Action::Fault(Fault::PowerLoss),
    Action::Fault(Fault::PowerLossInWrite),
    Action::Fault(Fault::Blackout),
    Action::Fault(Fault::FailedSync),
    Action::Fault(Fault::Partition),
    Action::Fault(Fault::Pause),
    Action::Fault(Fault::DiskStall),
    Action::Fault(Fault::FullDisk),
    Action::Fault(Fault::SlowCall),
    Action::Fault(Fault::ClockSkew),
    Action::Fault(Fault::Stop),
    Action::Fault(Fault::Stranger),
    Action::Operate(Operation::Add),
    Action::Operate(Operation::Remove),
    Action::Operate(Operation::Wipe),
];

impl Plan {
    pub(crate) fn new(case: &Case, shape: Shape) -> Plan {
        let mut rng = Rng::new(case.seed);

        let members = *rng.pick(&[1, 2, 3, 3, 3, 3, 4, 5]);
        let time_scale = *rng.pick(&[1, 1, 1, 10, 100, 1000]);
        let time_scale = if case.has_normal_time { 1 } else { time_scale };

        let mut links = draw_links(&mut rng);
        if case.has_reliable_links {
            links = Links { latency_us: links.latency_us, ..Links::default() };
        }

        let has_upgrade = shape.has_previous_version && rng.chance_permille(750);
        let mut steps = draw_steps(&mut rng, shape.calls, has_upgrade.then_some(members));
        if let Some(kept) = &case.steps {
            steps = kept.iter().map(|position| steps[*position]).collect();
        }

        Plan {
            seed: case.seed,
            has_upgrade,
            is_recovered: rng.chance_permille(150),
            members: case.members_max.map_or(members, |most| most.min(members)),
            clients: rng.between(1, 6) as usize,
            time_scale,
            links,
            disk_us: *rng.pick(&[200, 2_000, 20_000]),
            call_us: *rng.pick(&[10, 500, 20_000]),
            snapshot_us: *rng.pick(&[100, 10_000, 200_000]),
            power_cut_permille: *rng.pick(&[0, 0, 200]),
            settings: draw_settings(&mut rng, time_scale, shape),
            steps,
            trial: *rng.pick(&TRIALS),
        }
    }

    /// Whether no message is late or arrives twice.
    pub(crate) fn has_timely_links(&self) -> bool {
        let Links { duplicate_permille, tail_permille, late_reply_permille, .. } = self.links;

        duplicate_permille + tail_permille + late_reply_permille == 0
    }

    /// Whether the group has room for the sessions of all clients, and keeps them for a whole run.
    pub(crate) fn remembers_all_clients(&self) -> bool {
        self.has_all_sessions() && !self.has_short_retention()
    }

    pub(crate) fn has_all_sessions(&self) -> bool {
        self.settings.clients_max >= self.clients
    }

    pub(crate) fn has_short_retention(&self) -> bool {
        self.settings.retention_ticks == SHORT_RETENTION_TICKS
    }

    pub(crate) fn describe(&self) -> String {
        let Links { loss_permille, duplicate_permille, .. } = self.links;
        let entries = self.settings.replica.snapshot_entries;

        format!(
            "members at first: {}, heartbeat: {:?}, entries between snapshots: {entries}, messages \
             lost: {loss_permille}‰, duplicated: {duplicate_permille}‰",
            self.members, self.settings.heartbeat,
        )
    }
}

fn draw_links(rng: &mut Rng) -> Links {
    let timely = Links {
        latency_us: *rng.pick(&[200, 2_000, 15_000]),
        loss_permille: *rng.pick(&[0, 0, 10, 80]),
        election_us: 10 * HEARTBEAT_US,
        ..Links::default()
    };

    let late = Links {
        duplicate_permille: rng.below(40),
        tail_permille: rng.below(40),
        late_reply_permille: rng.below(60),
        duplicates_proposals: rng.chance_permille(300),
        ..timely
    };
    *rng.pick(&[timely, late])
}

/// The limits are tiny, so that a short run has many snapshots, segments and forgotten clients.
fn draw_settings(rng: &mut Rng, time_scale: u32, shape: Shape) -> Settings {
    let mut settings = Settings::new(0, Duration::from_micros(HEARTBEAT_US) * time_scale);

    settings.retention_ticks = *rng.pick(&[SHORT_RETENTION_TICKS, 100_000]);
    settings.clients_max = *rng.pick(&[2, 100, 100, 100]);
    settings.replica.snapshot_entries = *rng.pick(&[2, 5, 12, 40, 10_000]);
    settings.replica.snapshot_chunk_bytes = *rng.pick(&[64, 512, 65_536]);
    settings.replica.wal.segment_bytes = *rng.pick(&[1_024, 4_096, 32_768]);

    // The state may be large, and would never arrive in tiny pieces.
    if shape.has_first_state || shape.calls.is_some() {
        settings.replica.snapshot_chunk_bytes = 65_536;
    }
    settings
}

/// `upgraded` is the number of machines that get a new program.
fn draw_steps(rng: &mut Rng, calls: Option<u64>, upgraded: Option<usize>) -> Vec<Step> {
    use Action::{Query, Wait, Write};

    // Requests come in bursts of 9/4 on average, so that some share an entry of the log.
    let bursts = calls.map_or(rng.between(10, 60), |calls| (calls * 4).div_ceil(9).max(1));
    let duration_us = rng.between(30, 150) * HEARTBEAT_US * bursts.div_ceil(500);
    let mut steps = Vec::new();

    for _ in 0..bursts {
        let at_us = rng.below(duration_us);

        for _ in 0..*rng.pick(&[1, 1, 2, 5]) {
            let action = *rng.pick(&[Write, Write, Write, Write, Write, Write, Query, Query, Wait]);
            steps.push(Step { at_us: at_us + rng.below(2_000), action, seed: rng.next() });
        }
    }
    let request_times: Vec<u64> = steps.iter().map(|step| step.at_us).collect();

    // A seed has only some kinds of faults, and so has more of each.
    let mut kinds = vec![*rng.pick(&DISTURBANCES)];
    kinds.extend(DISTURBANCES.into_iter().filter(|_| rng.chance_permille(350)));

    // A fault does the most harm while a request is in progress.
    for _ in 0..rng.between(2, 16) {
        let at_us = rng.pick(&request_times) + rng.heavy_tailed(8_000);
        steps.push(Step { at_us, action: *rng.pick(&kinds), seed: rng.next() });
    }

    for _ in 0..rng.below(3) {
        steps.push(Step {
            at_us: rng.below(duration_us),
            action: Action::Backup,
            seed: rng.next(),
        });
    }

    // Calls come before, during and after the upgrade.
    if let Some(machines) = upgraded {
        let rollbacks = rng.below(3) as usize;
        let upgrades = std::iter::repeat_n(Action::Upgrade, machines + rollbacks + 1);

        for action in upgrades.chain(std::iter::repeat_n(Action::Rollback, rollbacks)) {
            let at_us = rng.between(duration_us / 4, duration_us * 2 / 3);
            steps.push(Step { at_us, action, seed: rng.next() });
        }
    }

    steps.sort_by_key(|step| step.at_us);
    steps
}
