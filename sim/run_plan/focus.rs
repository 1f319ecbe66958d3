//! The focus of a seed. Most seeds leave out everything but one part of the system, which makes
//! them short, and that part's rare states frequent.

use crate::run_plan::options::{MANY_WATCHERS, Options};
use crate::run_plan::overlap::{self, Activity, Interruption};
use crate::run_plan::profile::Profile;
use crate::run_plan::reductions::{CLUSTER, COMPONENTS};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Focus {
    Everything,
    /// Elections, replication and reads, under faults of the network and of leaders.
    Consensus,
    /// Membership changes, and flags that change.
    Membership,
    /// Compactions, checkpoints and snapshots, under faults of disks.
    Storage,
    /// Leases on a cluster that is nearly idle.
    Leases,
    Watches,
    /// The API and the server's connections, with few faults.
    Requests,
    /// One [overlap](super::overlap), alone or under a few kinds of other faults.
    Overlap,
}

use Focus::{Consensus, Everything, Leases, Membership, Overlap, Requests, Storage, Watches};
use norn_harness::rng::{Rng, mix};

/// A seed without an overlap picks one of these. `norn-sim coverage` prints the rare conditions
/// that each reaches per CPU second. `Everything` reaches the fewest, but has found real bugs.
const FOCUSES: [Focus; 8] =
    [Everything, Consensus, Consensus, Membership, Storage, Leases, Watches, Requests];
/// Watchers in a few runs of the core tier. They share a few streams.
const CROWD_OF_WATCHERS: usize = 2_000;
/// The length of an overlap's fault phase, which begins once its activity is open.
const OVERLAP_FAULTS_US: u64 = 600_000;

/// Draws the kinds of faults that accompany an overlap. Many bugs need a third condition, but
/// with all faults at once, few activities would stay open until their interruption.
struct Companions {
    rng: Rng,
    permille: u64,
}

impl Companions {
    fn draw(options: &Options, focus: Focus) -> Companions {
        let mut rng = options.rng_for("companions");
        let permille = if focus == Overlap { *rng.pick(&[0, 150, 300]) } else { 0 };

        Companions { rng, permille }
    }

    fn includes_next(&mut self) -> bool {
        self.rng.chance_permille(self.permille)
    }
}

impl Options {
    pub(crate) fn focus(&self) -> Focus {
        match self.profile {
            _ if !self.choices.is_empty() => Everything,
            Profile::Swarm | Profile::Storm if self.rng_for("overlap").below(2) == 0 => Overlap,
            Profile::Swarm | Profile::Storm => *self.rng_for("focus").pick(&FOCUSES),
            _ => Everything,
        }
    }

    /// The pair around which the faults of this seed occur.
    pub(crate) fn overlap(&self) -> Option<overlap::Overlap> {
        let nth = mix(self.seed ^ 0x5061_6972) as usize % overlap::all().count();
        overlap::all().nth(nth).filter(|_| self.focus() == Overlap && self.has_drills)
    }

    /// A seed with an overlap ends as soon as that is checked.
    pub(crate) fn has_components(&self) -> bool {
        self.less.keeps_small_runs(COMPONENTS) && (self.overlap().is_none() || !self.has_cluster())
    }

    pub(crate) fn has_cluster(&self) -> bool {
        !self.less.off.contains(&CLUSTER) && self.less.small_run.is_none()
    }

    /// An RNG for one purpose, which is independent of all others.
    pub(crate) fn rng_for(&self, name: &str) -> Rng {
        Rng::new(name.bytes().fold(self.seed, |seed, byte| mix(seed ^ u64::from(byte))))
    }

    /// Whether the run has a part that belongs to the `homes`. At least half of the runs with such
    /// a focus do, and one in `one_in` of those without any.
    pub(crate) fn has_part(&self, name: &str, one_in: u64, homes: &[Focus]) -> bool {
        let one_in = match self.focus() {
            Everything => one_in,
            focus if homes.contains(&focus) => one_in.min(2),
            _ => return false,
        };
        self.rng_for(name).below(one_in) == 0
    }

    /// The share of generated calls that are sent while the one before is still in flight.
    pub(crate) fn burst_permille(&self) -> u64 {
        *self.rng_for("bursts").pick(match self.focus() {
            Requests | Overlap => &[500, 700, 850],
            _ => &[0, 0, 500],
        })
    }

    /// Whether the run waits until all leases have expired, which takes many heartbeats.
    pub(crate) fn waits_for_expiry(&self) -> bool {
        self.last_pause_us > 0 || self.has_part("expiry", 8, &[Leases])
    }

    /// Whether the members of a cluster-tier run retain so few entries that one that returns must
    /// catch up from a snapshot.
    #[cfg(madsim)]
    pub(crate) fn has_snapshot_catch_up(&self) -> bool {
        self.has_part("snapshot", 4, &[Storage, Membership])
    }

    /// Removes what is outside of the focus from what was drawn, and intensifies the rest.
    pub(super) fn narrow_to_focus(&mut self) {
        let focus = self.focus();
        if focus == Everything {
            return;
        }

        let mut rng = self.rng_for("narrowing");
        let drawn_us = self.safety_us;
        self.shorten(&mut rng);

        self.keep_faults_of(focus, drawn_us);
        self.keep_deployment_of(focus);
        self.keep_workloads_of(focus);

        let is_paused = self.last_pause_us > 0 && focus == Leases;
        self.last_pause_us = if is_paused { rng.between(3, 7) * self.election_us() } else { 0 };

        self.intensify(focus, &mut rng);
    }

    fn shorten(&mut self, rng: &mut Rng) {
        // Most of the time of a run without clients goes into heartbeats.
        self.tick_ms = *rng.pick(&[30, 100, 100]);
        self.safety_us = (rng.between(6, 16) * self.election_us()).clamp(1_500_000, 6_000_000);

        self.ops_max = rng.between(40, 200) as usize;
        self.clients = self.clients.min(4);
    }

    fn keep_workloads_of(&mut self, focus: Focus) {
        if !matches!(focus, Requests | Storage | Watches) {
            self.has_inspector = false;
            self.has_long_values = false;
            self.stories[1..5].fill(0);
            self.value_bytes = self.value_bytes.min(100);
        }

        if !matches!(focus, Requests | Watches) {
            self.non_root_users = 0;
            self.watchers = self.watchers.min(1);
        }

        self.goes_back &= matches!(focus, Membership | Requests);
    }

    fn intensify(&mut self, focus: Focus, rng: &mut Rng) {
        let [_, _, deletes, _, _, leases, compactions, _] = &mut self.weights;

        match focus {
            Everything => {}
            Consensus => self.nodes = self.nodes.max(3),
            Membership => {
                self.member_every_us = rng.between(1, 8) * self.safety_us / 40;
                self.is_heterogeneous = true;
                self.hardships.has_mixed_flags = true;
                self.quota_bytes = *rng.pick(&[0, 0, 1, 10_000]);
            }
            Storage => {
                // A short run writes little.
                self.quota_bytes /= 8;
                *deletes = rng.between(2, 8);
                *compactions = rng.between(1, 5);
                self.nodes = self.nodes.min(3);
                self.setting.has_backups = true;
            }
            Leases => {
                *leases = 40;
                // A checkpoint also needs a tiny interval, which few seeds have.
                self.lease_checkpoint |= rng.below(4) > 0;
                self.clients = 2;
                self.think_us = *rng.pick(&[60_000, 500_000]);
                self.safety_us *= 2;
            }
            Watches => {
                self.nodes = *rng.pick(&[1, 1, 3]);
                self.watchers = MANY_WATCHERS + rng.between(1, 16) as usize;
                self.slow_watcher_permille = *rng.pick(&[0, 300, 800]);

                if rng.below(30) == 0 {
                    self.watchers = CROWD_OF_WATCHERS;
                    self.ops_max = 10;
                    self.has_inspector = false;
                }
            }
            Requests => {
                self.nodes = *rng.pick(&[1, 1, 3]);
                self.has_inspector = true;
                self.non_root_users = rng.below(3) as usize;
            }
            Overlap => self.prepare_overlap(rng),
        }
    }

    /// A quiet cluster of three, whose followers soon need a snapshot, and whose tasks take steps.
    fn prepare_overlap(&mut self, rng: &mut Rng) {
        self.nodes = 3;
        self.clients = 2;
        self.watchers = 1;
        self.think_us = 60_000;
        self.safety_us = OVERLAP_FAULTS_US;

        self.tick_ms = 100;
        self.election_ticks = 5;
        self.pre_vote = true;
        self.latency_us = self.latency_us.min(1_000);
        self.disk_us = self.disk_us.min(1_000);

        self.snapshot_count = 25;
        self.catch_up_entries = 10;
        self.memory_entries = 5;
        self.compact_records = 30;
        self.compact_pause_ms = 10;
        self.watch_revisions = 1;

        self.is_heterogeneous = false;
        self.hardships.has_mixed_flags = false;
        self.limits = norn_node::Limits::default();
        self.snapshot_crash_permille = 0;

        // A leader retains whole segments of its WAL, up to a quarter of the database.
        let reads_wal = matches!(self.overlap(), Some((Activity::ReadingWal, _)));
        self.wal_segment_bytes = if reads_wal { 4 << 10 } else { 16 << 10 };
        if reads_wal && rng.below(2) == 0 {
            // The catch-up then takes many round trips, and fills its window.
            self.limits.inflight_messages = 2;
            self.message_bytes = 200;
        }

        self.non_root_users = rng.below(2) as usize;
        self.has_inspector = rng.below(2) == 0;
        self.setting.has_users = self.non_root_users > 0;

        let changes_membership = matches!(
            self.overlap(),
            Some((Activity::MembershipChange, _) | (_, Interruption::MembershipChange))
        );
        if changes_membership {
            // The operator's machines exist, but it makes no change of its own.
            self.member_every_us = 1 << 40;
            self.strict_reconfig = false;

            // No other change may overlap the replacement of a member with a damaged disk.
            self.rot_every_us = 0;
            self.stray_every_us = 0;
        }
    }

    /// The faults that are kept stay as many as in the `drawn_us` that the run would have lasted.
    fn keep_faults_of(&mut self, focus: Focus, drawn_us: u64) {
        let network = [Consensus, Membership, Leases];
        let all = [Consensus, Membership, Storage, Watches];
        let safety_us = self.safety_us;
        let mut companions = Companions::draw(self, focus);

        let intervals: [(&mut u64, &[Focus]); 19] = [
            (&mut self.crash_every_us, &all),
            (&mut self.blackout_every_us, &[Consensus, Membership, Storage]),
            (&mut self.partition_every_us, &network),
            (&mut self.pause_every_us, &[Consensus, Leases, Watches]),
            (&mut self.transfer_every_us, &network),
            (&mut self.election_fault_every_us, &[Consensus, Membership]),
            (&mut self.leader_pause_every_us, &[Consensus, Leases]),
            (&mut self.member_every_us, &[]),
            (&mut self.sync_failure_every_us, &[Storage]),
            (&mut self.full_every_us, &[Storage]),
            (&mut self.rot_every_us, &[Storage]),
            (&mut self.unreadable_every_us, &[Storage]),
            (&mut self.stray_every_us, &[Storage]),
            (&mut self.hardships.set_back_every_us, &[Membership, Leases]),
            (&mut self.hardships.slow_turns_every_us, &[Watches, Requests]),
            (&mut self.hardships.nonsense_every_us, &[Consensus]),
            (&mut self.hardships.rolling_every_us, &[Membership, Requests]),
            (&mut self.hardships.slow_links_every_us, &[Consensus]),
            (&mut self.hardships.narrow_links_every_us, &[Consensus, Storage]),
        ];

        for (every_us, homes) in intervals {
            let is_companion = companions.includes_next() && *every_us > 0 && !homes.is_empty();

            *every_us = if homes.contains(&focus) {
                *every_us * safety_us / drawn_us
            } else if is_companion {
                OVERLAP_FAULTS_US / 2
            } else {
                0
            };
        }

        if !network.contains(&focus) {
            self.loss_permille = 0;
            self.hardships.long_pause_every_us = 0;

            for permille in [
                &mut self.duplicate_permille,
                &mut self.tail_permille,
                &mut self.late_reply_permille,
                &mut self.garble_permille,
            ] {
                *permille *= u64::from(companions.includes_next());
            }
        }
        if focus == Overlap && !companions.includes_next() {
            self.slow_disk_permille = 0;
        }
        if focus != Storage {
            self.quota_bytes = 0;
        }
    }

    fn keep_deployment_of(&mut self, focus: Focus) {
        let setting = &mut self.setting;
        let features: [(&mut bool, &[Focus]); 7] = [
            (&mut setting.has_tls, &[Requests, Membership]),
            (&mut setting.has_users, &[Requests, Watches, Overlap]),
            (&mut setting.has_proxy, &[Requests, Watches, Leases]),
            (&mut setting.compares_data, &[Storage, Membership, Overlap]),
            (&mut setting.has_backups, &[Storage, Membership]),
            (&mut setting.has_recorder, &[Storage, Requests]),
            (&mut setting.moves_members, &[Membership, Overlap]),
        ];

        for (is_on, homes) in features {
            *is_on &= homes.contains(&focus);
        }
    }
}
