//! What a seed determines: topology, sizes, workload and fault mix. Everything is drawn here, and
//! can be printed.

use norn_harness::fault::FaultPlan;
use norn_harness::network::Links;
use norn_harness::recording::Setup;
use norn_harness::rng::{Rng, mix};
use norn_node::{Limits, WatchLimits};

use crate::run_plan::choices::Choices;
use crate::run_plan::draw_fault_rate;
use crate::run_plan::fault_rates::FaultRates;
use crate::run_plan::profile::Profile;
use crate::run_plan::reductions::{KNOBS, Reductions};
use crate::run_plan::setting::Deployment;

/// A mutant in the harness, to test that the checkers notice it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HarnessMutant {
    /// Disks that report a sync as done and do nothing.
    SyncIgnored,
    /// A write that timed out is reported as acknowledged.
    LostWriteAcked,
    /// A crashed node comes back with an empty disk and its old identity.
    DiskForgotten,
    /// A linearizable read is served from the member's local state.
    StaleRead,
    /// Watch responses are occasionally dropped.
    WatchResponseLost,
    /// Forwarded proposals arrive twice.
    ProposalTwice,
}

pub const BUGS: [(&str, HarnessMutant); 6] = [
    ("sync-ignored", HarnessMutant::SyncIgnored),
    ("lost-write-acked", HarnessMutant::LostWriteAcked),
    ("disk-forgotten", HarnessMutant::DiskForgotten),
    ("stale-read", HarnessMutant::StaleRead),
    ("watch-response-lost", HarnessMutant::WatchResponseLost),
    ("proposal-twice", HarnessMutant::ProposalTwice),
];

/// Enough extra watchers that many share a member, with overlapping ranges.
pub(crate) const MANY_WATCHERS: usize = 16;
/// TTL of an auth token, in seconds. It is short, so that tokens expire during a run.
pub(crate) const TOKEN_TTL_S: u64 = 2;
/// The prefix of the generated bulk keys, and the end of its range. Some runs limit its keys.
pub(crate) const LIMITED_PREFIX: (&str, &str) = ("c/", "c0");
const SPARE_MACHINES: usize = 4;
/// The worst clock drift that lock holders must be safe from. Bad real clocks drift by 1,000 ppm.
const CLIENT_DRIFT_PPM: u64 = 20_000;

/// The parameters of a run. Times are in microseconds unless the name says otherwise; probabilities
/// are per mille.
#[derive(Clone, Debug)]
pub struct Options {
    pub seed: u64,
    pub profile: Profile,
    pub bug: Option<HarnessMutant>,
    pub nodes: usize,
    pub safety_us: u64,

    pub tick_ms: u64,
    pub election_ticks: u32,
    pub pre_vote: bool,
    pub snapshot_count: u64,
    pub catch_up_entries: u64,
    pub wal_segment_bytes: u64,
    pub wal_spare_pieces: u64,
    pub revlog_segment_bytes: u64,
    pub cache_bytes: usize,
    pub lease_checkpoint: bool,
    pub watch_progress_ms: u64,

    pub clients: usize,
    pub keys: u64,
    pub value_bytes: u64,
    pub think_us: u64,
    /// Operations after which clients slow down: many short histories find more than a few long
    /// ones.
    pub ops_max: usize,
    pub deadline_us: u64,
    /// Weights of put, get, delete, compare-and-put, range, lease calls, compaction and
    /// serializable read.
    pub weights: [u64; 8],
    /// Weights of the workloads: single keys, transactions, bank, append, pods, locks and
    /// elections.
    pub stories: [u64; 7],
    pub watchers: usize,
    pub slow_watcher_permille: u64,
    /// Core tier: the number of clients with restricted permissions. 0: authentication is off.
    pub non_root_users: usize,
    /// Whether an operator enables and cancels downgrades.
    pub goes_back: bool,
    /// Core tier: whether an inspector makes the calls that clients do not, and writes hundreds of
    /// keys at once.
    pub has_inspector: bool,
    /// Whether the run has rules, episodes on the idle cluster, and outages.
    pub has_drills: bool,
    /// Whether the inspector's keys have long values, so that watch responses are fragmented.
    pub has_long_values: bool,
    /// Core tier: every this many turns, a member is serialized and replaced by one restored from
    /// that image, which must make no difference. 0: never.
    pub image_every_turns: u64,

    pub latency_us: u64,
    pub loss_permille: u64,
    pub duplicate_permille: u64,
    pub tail_permille: u64,
    pub disk_us: u64,
    pub slow_disk_permille: u64,
    pub drift_ppm: u64,
    /// Mean time between faults of this kind. 0: never.
    pub crash_every_us: u64,
    pub power_off_permille: u64,
    pub crash_point_permille: u64,
    pub boot_crash_permille: u64,
    pub partition_every_us: u64,
    pub pause_every_us: u64,
    pub sync_failure_every_us: u64,
    pub blackout_every_us: u64,
    pub transfer_every_us: u64,
    /// Mean time between membership changes. 0: none.
    pub member_every_us: u64,
    /// Whether members reject changes that a member that has not started could block.
    pub strict_reconfig: bool,
    /// The storage quota. 0: large enough never to be reached.
    pub quota_bytes: u64,
    /// Mean time between full disks. 0: never.
    pub full_every_us: u64,
    /// Mean time between disk corruptions. 0: never.
    pub rot_every_us: u64,
    /// Mean time between read errors. 0: never.
    pub unreadable_every_us: u64,
    /// Mean time between misdirected writes. 0: never.
    pub stray_every_us: u64,
    /// Whether members have different configurations, and some run an older version for a while.
    pub is_heterogeneous: bool,
    /// Share of peer messages that arrive corrupted, and are rejected.
    pub garble_permille: u64,
    /// Minimum replay debt that triggers an index image. `u64::MAX`: never.
    pub image_debt_bytes: u64,
    pub image_step_bytes: usize,
    /// Records per compaction step, and the pause between steps.
    pub compact_records: usize,
    pub compact_pause_ms: u64,
    /// The pause between steps of other background work.
    pub work_pause_ms: u64,

    /// Mean time between faults triggered by an election, and between leader pauses.
    pub election_fault_every_us: u64,
    pub leader_pause_every_us: u64,
    /// At the very end, the leader pauses for this long, and renews a lease as soon as it resumes.
    /// 0: it does not.
    pub last_pause_us: u64,
    /// A received snapshot is followed by a crash.
    pub snapshot_crash_permille: u64,
    /// Share of peer responses that are delivered again, late.
    pub late_reply_permille: u64,
    /// Maximum size of an append message. With a small limit, each carries one entry.
    pub message_bytes: u64,
    /// Share of snapshots whose acknowledgement is lost: the snapshot is received, but reported as
    /// failed.
    pub lost_answer_permille: u64,
    /// Small values make rare cases common: logs compacted past what a follower needs, and watchers
    /// that fall behind.
    pub memory_entries: u64,
    pub watch_responses: usize,
    pub watch_revisions: usize,
    /// The members' resource limits.
    pub limits: Limits,
    /// Cluster tier only.
    pub hardships: FaultRates,
    pub setting: Deployment,
    /// What the user has asked for. It is applied to the above.
    pub choices: Choices,
    /// What this run omits of the above.
    pub less: Reductions,
}

/// Minimum interval between checkpoints, in milliseconds. Members meant to checkpoint very often
/// have none. For the others, a checkpoint may become due while nothing else happens.
pub(crate) fn checkpoint_interval_ms(snapshot_count: u64) -> u64 {
    match snapshot_count {
        ..60 => 0,
        60..200 => 300,
        _ => 1_000,
    }
}

/// Limits for watchers. The limits in bytes are smallest where the others are of middle size. With
/// the smallest values of the others, small events would never reach a limit in bytes.
pub(crate) fn watch_limits(responses: usize, revisions: usize) -> WatchLimits {
    let limits = WatchLimits {
        responses_in_flight: responses,
        catch_up_revisions: revisions,
        ..WatchLimits::default()
    };
    WatchLimits {
        bytes_in_flight: match responses {
            // A large event fits into the cache of split events, but a revision of them does not.
            1 => 6_000,
            4 => 300,
            _ => limits.bytes_in_flight,
        },
        catch_up_bytes: if revisions == 10 { 300 } else { limits.catch_up_bytes },
        ..limits
    }
}

impl Options {
    pub fn draw(seed: u64, profile: Profile, bug: Option<HarnessMutant>) -> Options {
        Options::draw_with(seed, profile, bug, &Choices::default())
    }

    /// Draws what the user has not chosen.
    pub(crate) fn draw_with(
        seed: u64,
        profile: Profile,
        bug: Option<HarnessMutant>,
        choices: &Choices,
    ) -> Options {
        let is_calmed = choices.has_faults() && !profile.is_fault_free();
        let mut options =
            Options::draw_all(seed, if is_calmed { Profile::Calm } else { profile }, bug);

        options.profile = profile;
        options.setting = Deployment::draw(profile, &mut Rng::new(seed ^ 0x0053_6574_7570));
        options.choices = choices.clone();

        options.narrow_to_focus();
        choices.apply(&mut options);
        options
    }

    fn draw_all(seed: u64, profile: Profile, bug: Option<HarnessMutant>) -> Options {
        let mut options = Options::draw_base(seed, profile, bug);
        let has_faults = !profile.is_fault_free();

        options.draw_triggered_faults(&mut Rng::new(seed ^ 0x5769_6e64_6f77));
        options.draw_members(&mut Rng::new(seed ^ 0x4f70_6572_6174));
        options.draw_quota_and_rot(&mut Rng::new(seed ^ 0x0052_6f6f_6d73));
        options.draw_workloads(&mut Rng::new(seed ^ 0x5374_6f72_6965));
        options.draw_disks(&mut Rng::new(seed ^ 0x0044_6973_6b73));

        options.is_heterogeneous = Rng::new(seed ^ 0x004d_6978_6564).chance_permille(300);
        options.draw_non_root_users(&mut Rng::new(seed ^ 0x0055_7365_7273));
        options.goes_back = has_faults && Rng::new(seed ^ 0x0042_6163_6b77).chance_permille(150);
        options.draw_last_pause(&mut Rng::new(seed ^ 0x004c_6561_7365));

        options.has_inspector = mix(seed ^ 0x496e_7370_6563).is_multiple_of(2);
        if mix(seed ^ 0x0057_6174_6368).is_multiple_of(8) {
            options.watchers += MANY_WATCHERS;
        }
        if mix(seed ^ 0x0049_6d61_6765).is_multiple_of(20) {
            // An image of hundreds of keys is slow.
            options.image_every_turns = if options.has_inspector { 500 } else { 50 };
        }

        options.draw_message_corruption(&mut Rng::new(seed ^ 0x4761_7262_6c65));
        options.draw_elections(&mut Rng::new(seed ^ 0x456c_6563_7473));
        options.draw_compaction_steps(&mut Rng::new(seed ^ 0x0050_6965_6365));
        options.draw_background_work(&mut Rng::new(seed ^ 0x5061_7573_6573));
        options.draw_limits(&mut Rng::new(seed ^ 0x004c_696d_6974));

        if !options.is_heterogeneous && mix(seed ^ 0x004c_6f6e_6773).is_multiple_of(8) {
            options.enable_long_values();
        }

        // Make members time requests out while their clients still wait.
        if has_faults && mix(seed ^ 0x5061_7469_656e).is_multiple_of(4) {
            options.limits.request_ms = 100;
        }

        if profile == Profile::Client {
            options.drift_ppm = options.drift_ppm.min(CLIENT_DRIFT_PPM);
        }
        if profile == Profile::Busy {
            options.saturate();
        }

        options
    }

    /// Draws the fields that share the seed's main RNG. Each other feature has an RNG of its own.
    fn draw_base(seed: u64, profile: Profile, bug: Option<HarnessMutant>) -> Options {
        let mut rng = Rng::new(seed);
        let snapshot_count = *rng.pick(&[10, 25, 60, 200, 2000]);
        let seconds = 1_000_000;

        let mut fault =
            |low, high, permille| draw_fault_rate(profile, &mut rng, low, high, permille);
        let loss_permille = fault(1, 250, 400);
        let duplicate_permille = fault(1, 60, 500);
        let tail_permille = fault(1, 60, 500);
        let slow_disk_permille = fault(1, 30, 400);
        let drift_ppm = fault(50, 50_000, 400);

        let crash_every_us = fault(seconds / 2, 8 * seconds, 700);
        let partition_every_us = fault(seconds / 2, 8 * seconds, 600);
        let pause_every_us = fault(seconds, 8 * seconds, 300);
        let sync_failure_every_us = fault(seconds, 10 * seconds, 250);
        let blackout_every_us = fault(4 * seconds, 15 * seconds, 250);
        let transfer_every_us = fault(seconds, 8 * seconds, 250);
        let boot_crash_permille = fault(50, 500, 400);

        Options {
            seed,
            profile,
            bug,
            nodes: *rng.pick(&[1, 3, 3, 3, 5]),
            safety_us: rng.between(4, 18) * seconds,

            tick_ms: *rng.pick(&[10, 30, 30, 30, 30, 100, 100, 100]),
            election_ticks: *rng.pick(&[5, 10, 10]) as u32,
            pre_vote: rng.chance_permille(750),
            snapshot_count,
            catch_up_entries: *rng.pick(&[10, 20, 100, 1000]),
            wal_segment_bytes: *rng.pick(&[4096, 16 << 10, 256 << 10]),
            wal_spare_pieces: 1,
            revlog_segment_bytes: *rng.pick(&[4096, 32 << 10, 1 << 20]),
            cache_bytes: *rng.pick(&[0, 4096, 1 << 20]) as usize,
            lease_checkpoint: rng.chance_permille(300),
            watch_progress_ms: *rng.pick(&[200, 2_000, 600_000]),

            clients: rng.between(2, 8) as usize,
            keys: rng.between(1, 12),
            value_bytes: *rng.pick(&[8, 8, 100, 3000]),
            ops_max: *rng.pick(&[500, 1000, 2000]) as usize,
            think_us: *rng.pick(&[1_000, 10_000, 60_000]),
            deadline_us: *rng.pick(&[300_000, 1_000_000, 4_000_000]),
            weights: [
                rng.between(2, 20),
                rng.between(2, 20),
                rng.between(0, 8),
                rng.between(0, 12),
                rng.between(0, 6),
                rng.between(0, 8),
                rng.between(0, 2),
                rng.between(0, 8),
            ],
            stories: [0; 7],
            watchers: rng.between(0, 6) as usize,
            non_root_users: 0,
            goes_back: false,
            has_inspector: false,
            has_drills: true,
            has_long_values: false,
            image_every_turns: 0,
            slow_watcher_permille: *rng.pick(&[0, 0, 300]),

            latency_us: *rng.pick(&[100, 1_000, 8_000]),
            loss_permille,
            duplicate_permille,
            tail_permille,
            disk_us: *rng.pick(&[50, 1_000, 6_000]),
            slow_disk_permille,
            drift_ppm,
            crash_every_us,
            power_off_permille: *rng.pick(&[500, 900, 1000]),
            crash_point_permille: *rng.pick(&[0, 500, 900]),
            boot_crash_permille,
            partition_every_us,
            pause_every_us,
            sync_failure_every_us,
            blackout_every_us,
            transfer_every_us,
            member_every_us: 0,
            quota_bytes: 0,
            full_every_us: 0,
            rot_every_us: 0,
            unreadable_every_us: 0,
            is_heterogeneous: false,
            garble_permille: 0,
            stray_every_us: 0,
            strict_reconfig: false,

            image_debt_bytes: *rng.pick(&[1, 500, 5000, u64::MAX]),
            image_step_bytes: *rng.pick(&[1, 60, 4096]) as usize,
            compact_records: 0,
            compact_pause_ms: 0,
            work_pause_ms: 0,
            election_fault_every_us: 0,
            leader_pause_every_us: 0,
            last_pause_us: 0,
            snapshot_crash_permille: 0,
            late_reply_permille: 0,
            message_bytes: 0,
            lost_answer_permille: 0,
            memory_entries: 0,
            watch_responses: 0,
            watch_revisions: 0,
            limits: Limits::default(),

            hardships: FaultRates::draw(profile, &mut Rng::new(seed ^ 0x4861_7264_7368)),
            setting: Deployment::default(),
            choices: Choices::default(),
            less: Reductions::default(),
        }
    }

    /// How many of 256 knobs are tiny. With all of them, many paths for large batches would not
    /// run.
    pub(crate) fn tiny_knobs(&self) -> u8 {
        if self.profile == Profile::Busy || self.less.off.contains(&KNOBS) {
            return 0;
        }
        *Rng::new(self.seed ^ 0x004b_6e6f_6273).pick(&[0, 64, 128, 192])
    }

    /// Sets this thread's knobs for the run.
    pub(crate) fn randomize_knobs(&self) -> norn_knobs::Randomized {
        norn_knobs::randomize(mix(self.seed), self.tiny_knobs())
    }

    /// Options for the playground: no faults, default sizes and elections, and slow enough for a
    /// person to follow.
    pub fn for_playground(seed: u64, nodes: usize) -> Options {
        let mut options = Options::draw(seed, Profile::Busy, None);
        options.nodes = nodes;
        options.tick_ms = 100;
        options.election_ticks = 10;
        options.pre_vote = true;

        options.clients = 3;
        options.watchers = 2;
        options.think_us = 400_000;
        options.latency_us = 20_000;
        options
    }

    /// Draws the faults that wait for a trigger, from their own RNG.
    fn draw_triggered_faults(&mut self, rng: &mut Rng) {
        let profile = self.profile;
        let mut fault = |low, high, permille| draw_fault_rate(profile, rng, low, high, permille);

        self.election_fault_every_us = fault(300_000, 4_000_000, 250);
        self.leader_pause_every_us = fault(500_000, 4_000_000, 250);
        self.snapshot_crash_permille = fault(50, 500, 250);
        self.late_reply_permille = fault(10, 600, 250);
        self.lost_answer_permille = fault(50, 500, 250);

        self.message_bytes = *rng.pick(&[1 << 20, 1 << 20, 1 << 20, 200, 1]);
        self.memory_entries = *rng.pick(&[100, 100, 20, 5]);
        self.watch_responses = *rng.pick(&[128, 128, 4, 1]) as usize;
        self.watch_revisions = *rng.pick(&[1000, 1000, 10, 1]) as usize;
    }

    /// Three members with the sizes that servers have by default, on a good network and good disks,
    /// and enough clients to keep them busy until the end.
    fn saturate(&mut self) {
        self.nodes = 3;
        self.is_heterogeneous = false;
        self.safety_us = 5_000_000;
        self.latency_us = 100;
        self.disk_us = 1_000;

        self.use_busy_clients();
        self.use_default_sizes();
    }

    fn use_busy_clients(&mut self) {
        self.clients = 32;
        self.ops_max = usize::MAX;
        // Not zero: a client that finds no member retries, and time must advance.
        self.think_us = 4;
        self.deadline_us = 4_000_000;
        self.keys = 64;
        self.value_bytes = 100;

        self.non_root_users = 0;
        self.has_inspector = false;
        self.slow_watcher_permille = 0;
    }

    fn use_default_sizes(&mut self) {
        self.tick_ms = 100;
        self.election_ticks = 10;
        self.snapshot_count = 10_000;
        self.catch_up_entries = 5_000;
        self.memory_entries = 100;
        self.message_bytes = 1 << 20;

        self.wal_segment_bytes = 64_000_000;
        self.wal_spare_pieces = 64;
        self.revlog_segment_bytes = 64 << 20;
        self.cache_bytes = 64 << 20;

        self.image_debt_bytes = 32 << 20;
        self.image_step_bytes = 64 << 10;
        self.compact_records = 1_000;
        self.compact_pause_ms = 10;
        self.work_pause_ms = 5;

        self.watch_responses = 128;
        self.watch_revisions = 1000;
    }

    /// Machines of the cluster tier that are, or may become, members.
    pub fn machines(&self) -> usize {
        // A calm run makes every kind of call, also those that add a member.
        let needs_spares =
            self.member_every_us > 0 || self.rot_every_us > 0 || self.profile == Profile::Calm;

        self.nodes + if needs_spares { SPARE_MACHINES } else { 0 }
    }

    fn draw_members(&mut self, rng: &mut Rng) {
        let every_us = rng.between(300_000, 3_000_000);
        let is_on = rng.chance_permille(350);
        if self.profile.has_all_faults() || (self.profile == Profile::Swarm && is_on) {
            self.member_every_us = every_us;
        }

        self.strict_reconfig = rng.chance_permille(200);
    }

    fn draw_quota_and_rot(&mut self, rng: &mut Rng) {
        let quota_bytes = rng.between(20_000, 300_000);
        let has_quota = rng.chance_permille(150);

        let full_every_us = rng.between(1_000_000, 8_000_000);
        let gets_full = rng.chance_permille(200);

        let rot_every_us = rng.between(1_000_000, 8_000_000);
        let mut rots = rng.chance_permille(200);
        if self.profile.has_all_faults() {
            rots = rng.chance_permille(500);
        }

        if !self.profile.is_fault_free() && rots {
            self.rot_every_us = rot_every_us;
            // The operator makes no other membership change while replacing a member with a bad
            // disk.
            self.member_every_us = 0;
        }
        if !self.profile.is_fault_free() && has_quota {
            self.quota_bytes = quota_bytes;
        }
        if self.profile.has_all_faults() || (self.profile == Profile::Swarm && gets_full) {
            self.full_every_us = full_every_us;
        }
    }

    /// Draws read errors and misdirected writes.
    fn draw_disks(&mut self, rng: &mut Rng) {
        let unreadable_every_us = rng.between(1_000_000, 8_000_000);
        let fails_reads = rng.chance_permille(200);

        let stray_every_us = rng.between(1_000_000, 8_000_000);
        let misdirects = rng.chance_permille(200);

        if self.profile.is_fault_free() {
            return;
        }

        let has_all_faults = self.profile.has_all_faults();
        if fails_reads || has_all_faults {
            self.unreadable_every_us = unreadable_every_us;
        }
        // As with bit rot, no other membership change may overlap a replacement.
        if (misdirects || has_all_faults) && self.member_every_us == 0 {
            self.stray_every_us = stray_every_us;
        }
    }

    fn draw_non_root_users(&mut self, rng: &mut Rng) {
        self.non_root_users = if rng.chance_permille(200) { rng.between(1, 3) as usize } else { 0 };
    }

    fn draw_last_pause(&mut self, rng: &mut Rng) {
        if !self.profile.is_fault_free() && rng.chance_permille(300) {
            self.last_pause_us = rng.between(3, 7) * self.election_us();
        }
    }

    fn draw_compaction_steps(&mut self, rng: &mut Rng) {
        self.compact_records = *rng.pick(&[1_000, 1_000, 30, 3]) as usize;
        self.compact_pause_ms = *rng.pick(&[10, 10, 100, 0]);
    }

    fn draw_background_work(&mut self, rng: &mut Rng) {
        self.wal_spare_pieces = *rng.pick(&[1, 3, 16]);
        self.work_pause_ms = *rng.pick(&[0, 0, 1, 5]);
    }

    fn enable_long_values(&mut self) {
        self.has_long_values = true;

        // The members' limits must then be large enough for them.
        self.limits = Limits::default();
        self.watch_responses = 128;
        self.watch_revisions = 1_000;
    }

    /// Uses its own RNG, so that the other draws of a seed stay the same.
    fn draw_workloads(&mut self, rng: &mut Rng) {
        self.stories[0] = 10;
        for weight in &mut self.stories[1..6] {
            *weight = if rng.chance_permille(400) { rng.between(1, 12) } else { 0 };
        }
    }

    fn draw_message_corruption(&mut self, rng: &mut Rng) {
        let permille = rng.between(1, 30);
        let is_on = rng.chance_permille(200);
        if self.profile.has_all_faults() || (self.profile == Profile::Swarm && is_on) {
            self.garble_permille = permille;
        }
    }

    /// Uses its own RNG, so that the other draws of a seed stay the same.
    fn draw_elections(&mut self, rng: &mut Rng) {
        let weight = rng.between(1, 12);
        let is_on = rng.chance_permille(300);
        self.stories[6] = if is_on { weight } else { 0 };
    }

    /// Draws limits small enough to be reached. Only in a quarter of the runs, because they
    /// suppress much else.
    fn draw_limits(&mut self, rng: &mut Rng) {
        if !rng.chance_permille(250) || self.profile.is_fault_free() {
            return;
        }

        let defaults = Limits::default();
        self.limits = Limits {
            held_proposals: *rng.pick(&[defaults.held_proposals as u64, 4]) as usize,
            apply_gap: *rng.pick(&[defaults.apply_gap, 20]),
            unwritten_bytes: *rng.pick(&[defaults.unwritten_bytes as u64, 20_000, 500]) as usize,
            unapplied_bytes: *rng.pick(&[defaults.unapplied_bytes, 20_000, 2_000]),
            uncommitted_bytes: *rng.pick(&[defaults.uncommitted_bytes, 20_000, 2_000]),
            inflight_messages: *rng.pick(&[defaults.inflight_messages as u64, 8, 2]) as usize,
            reads: *rng.pick(&[defaults.reads as u64, 8, 2]) as usize,
            log_bytes: *rng.pick(&[defaults.log_bytes as u64, 20_000, 2_000]) as usize,
            inflight_bytes: *rng.pick(&[defaults.inflight_bytes, 5_000, 500]),
            turn_bytes: *rng.pick(&[defaults.turn_bytes, 5_000, 500]),
            ..defaults
        };

        // Derived instead of drawn, so that saved seeds keep their meaning.
        self.limits.export_unsynced_bytes = self.limits.inflight_bytes;
    }

    /// The limit on the keys under [`LIMITED_PREFIX`], if the run has one.
    pub(crate) fn keys_max(&self) -> Option<usize> {
        *self.rng_for("key limit").pick(&[None, None, None, None, Some(20), Some(200)])
    }

    /// That limit, as the value of `--max-keys-per-prefix`.
    pub(crate) fn key_limit(&self) -> Option<String> {
        self.keys_max().map(|keys_max| format!("{}={keys_max}", LIMITED_PREFIX.0))
    }

    /// Core tier: whether members keep the journal from which a server writes its audit log.
    pub(crate) fn has_journal(&self) -> bool {
        self.rng_for("journal").below(4) == 0
    }

    /// Whether any message or disk write of the fault phase may be lost or late.
    pub(crate) fn has_noise(&self) -> bool {
        let rates = [
            self.loss_permille,
            self.tail_permille,
            self.slow_disk_permille,
            self.garble_permille,
            self.lost_answer_permille,
        ];

        rates.iter().any(|permille| *permille > 0)
    }

    pub(crate) fn fault_plan(&self) -> FaultPlan {
        FaultPlan {
            nodes: self.nodes,
            safety_us: self.safety_us,
            crash_every_us: self.crash_every_us,
            blackout_every_us: self.blackout_every_us,
            partition_every_us: self.partition_every_us,
            pause_every_us: self.pause_every_us,
            sync_failure_every_us: self.sync_failure_every_us,
            transfer_every_us: self.transfer_every_us,
            full_every_us: self.full_every_us,
            rot_every_us: self.rot_every_us,
            unreadable_every_us: self.unreadable_every_us,
            stray_every_us: self.stray_every_us,
            power_off_permille: self.power_off_permille,
            crash_point_permille: self.crash_point_permille,
            boot_crash_permille: self.boot_crash_permille,
            has_upgrades: self.is_heterogeneous && self.profile != Profile::Calm,
            has_permanent_faults: self.profile == Profile::Ruin,
        }
    }

    pub(crate) fn links(&self) -> Links {
        Links {
            latency_us: self.latency_us,
            loss_permille: self.loss_permille,
            duplicate_permille: self.duplicate_permille,
            tail_permille: self.tail_permille,
            late_reply_permille: self.late_reply_permille,
            election_us: self.election_us(),
            duplicates_proposals: self.bug == Some(HarnessMutant::ProposalTwice),
        }
    }

    /// What a recording says about the run.
    pub(crate) fn setup(&self) -> Setup {
        Setup {
            nodes: self.nodes,
            machines: self.machines(),
            clients: self.clients,
            watchers: self.watchers,
            options: format!("{self:#?}"),
        }
    }

    /// The minimum election timeout, in microseconds.
    pub fn election_us(&self) -> u64 {
        self.tick_ms * 1000 * u64::from(self.election_ticks)
    }

    /// The options as the seed draws them, without reductions.
    pub fn unreduced(&self) -> Options {
        if self.less == Reductions::default() {
            return self.clone();
        }
        Options::draw_with(self.seed, self.profile, self.bug, &self.choices)
    }

    /// The command line that reproduces this run.
    pub fn replay_command(&self) -> String {
        let mut line = format!("cargo sim run --seed {}", self.seed);
        if self.profile != Profile::Swarm {
            line += &format!(" --profile {}", format!("{:?}", self.profile).to_lowercase());
        }
        if let Some((name, _)) = BUGS.iter().find(|(_, bug)| Some(*bug) == self.bug) {
            line += &format!(" --bug {name}");
        }
        if self.less != Reductions::default() {
            line += &format!(" --less {}", self.less);
        }
        line
    }
}
