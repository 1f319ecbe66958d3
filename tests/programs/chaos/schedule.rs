//! What a seed draws: a cluster, and episodes of faults and procedures. This module also draws
//! the mixed schedules. They name members by role, so that they mean the same for Norn and etcd.

use std::fmt::{self, Display};
use std::ops::RangeInclusive;
use std::time::Duration;

use norn_tests::rng::Rng;

use crate::chaos::auto::JoinKill;
use crate::chaos::clients::Workload;
use crate::chaos::corruption::Preload;
use crate::chaos::problem::member_name;
use crate::chaos::profiles::Profile;

/// The default of both servers. A shorter one would make a loaded machine cause elections.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// An episode takes about six seconds, and a schedule should take about half a minute.
const EPISODES: usize = 4;

// Durations, in milliseconds. A fault is either too short for an election or outlasts one. Between
// the two, chance decides whether there is one, and two runs are not comparable.
/// A pause or partition that ends before any election timer can expire.
const SHORT_MS: RangeInclusive<i64> = 300..=600;
/// A fault that outlasts the longest election timer, which is two timeouts.
const LONG_MS: RangeInclusive<i64> = 2_500..=3_000;
/// The time that a supervisor takes to restart a member.
const MEMBER_DOWN_MS: RangeInclusive<i64> = 200..=1_500;
/// The time that a proxy takes to restart.
const PROXY_DOWN_MS: RangeInclusive<i64> = 100..=400;
/// Delay of each fsync of a slow disk. etcd's leader sends no heartbeats during an fsync.
const SYNC_DELAY_MS: RangeInclusive<i64> = 150..=300;
/// Duration of a [`DiskState::Hiccup`]: three delayed fsyncs.
const HICCUP_MS: RangeInclusive<i64> = 800..=1_000;
/// Time before an episode's first fault, so that faults meet the timers in any phase.
const LEAD_IN_MS: RangeInclusive<i64> = 200..=600;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Schedule {
    pub profile: Profile,
    pub members: usize,
    /// `None` keeps the servers' defaults.
    pub settings: Option<Settings>,
    pub preload: Option<Preload>,
    /// The clients that run throughout, in addition to the load of each episode.
    pub workload: Option<Workload>,
    pub episodes: Vec<Episode>,
}

/// The flags that a rolling restart changes. The load reaches none of the size limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    max_learners: usize,
    quota_mib: u64,
    snapshot_count: u64,
    catchup_entries: u64,
    max_request_kib: u64,
}

/// Begins and ends with a healthy cluster. The action happens while the disk fault lasts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Episode {
    pub load: Load,
    pub lead_in: Duration,
    pub disk: Option<DiskFault>,
    pub action: Option<Action>,
    /// The kills while a member joins by itself.
    pub join_kills: Vec<JoinKill>,
}

impl Episode {
    /// An episode without a disk fault, and without a load of its own.
    pub(crate) fn with_action(lead_in: Duration, action: Option<Action>) -> Episode {
        Episode { load: Load::Idle, lead_in, disk: None, action, join_kills: Vec::new() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    Writes,
    /// Linearizable reads and lease renewals.
    Reads,
    /// Nothing that passes through Raft, from the fault until the leases have expired.
    Idle,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Targets {
    pub leader: bool,
    pub followers: usize,
    /// Which of the followers, in the order of their names, is the first target.
    first: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskFault {
    pub state: DiskState,
    pub targets: Targets,
    /// Time until the action, or without one until the end of the fault.
    pub length: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskState {
    Full,
    /// Each fsync is delayed by this.
    Slow(Duration),
    /// The same, but too briefly to justify an election.
    Hiccup(Duration),
    /// No fsync returns.
    Hung,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// SIGKILL. With `resets`, the members' proxies break large transfers while they catch up.
    Kill {
        targets: Targets,
        down: Duration,
        resets: bool,
    },
    /// SIGTERM, and an immediate start.
    Restart(Targets),
    Pause(Targets, Duration),
    /// Packets between the targets and the others are held.
    Partition(Targets, Duration),
    RestartProxies(Targets, Duration),
    /// The member is killed, and a file that the seed selects is damaged.
    Damage {
        target: Targets,
        seed: u64,
    },
    /// A disk fault on one member, while a follower that the quorum then needs has a degradation.
    Overlap(DiskFault, Degradation),
    /// Also switches to the newest binary.
    RollingRestart(Settings),
    /// Adds this many learners, and then promotes them.
    Grow(usize),
    /// The member is killed, wiped and removed, and then added again in this role.
    Replace(Targets, Role),
    Restore,
    /// Starts this many new members, which join by themselves.
    AutoGrow(usize),
    /// Wipes the member with this index, which then replaces itself.
    AutoWipe(usize),
    /// A round of corruption, on a member that may be running.
    Corrupt {
        seed: u64,
        /// The kind of file in which a live value is damaged, instead of a random place.
        marker_file: Option<&'static str>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It is promoted once it has caught up.
    Learner,
    Voter,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Degradation {
    /// It returns after a downtime.
    Lags,
    /// The same, and Norn has to fetch its store from a peer.
    Repairs,
    /// Packets between it and the leader are held.
    IsCutOff,
}

/// The largest number of members that a cluster can lose.
pub(crate) fn minority(members: usize) -> usize {
    (members - 1) / 2
}

pub(crate) fn draw_duration(rng: &mut Rng, milliseconds: RangeInclusive<i64>) -> Duration {
    let drawn = rng.between(*milliseconds.start(), *milliseconds.end());
    Duration::from_millis(drawn.unsigned_abs())
}

impl Schedule {
    /// Draws a mixed schedule. With `is_upgrade`, a rolling restart under load precedes the seed's
    /// episodes.
    pub(crate) fn draw(seed: u64, is_upgrade: bool) -> Schedule {
        let mut rng = Rng::new(seed);
        let members = *rng.pick(&[3, 3, 5]);
        let settings = Settings::draw(&mut rng);
        let mut generator = Generator { rng, members, settings };
        let upgrade = is_upgrade.then_some(Episode {
            load: Load::Writes,
            ..Episode::with_action(ELECTION_TIMEOUT, Some(Action::RollingRestart(settings)))
        });
        let episodes = upgrade.into_iter().chain((0..EPISODES).map(|_| generator.episode()));
        Schedule {
            profile: Profile::Mixed,
            members,
            settings: Some(settings),
            preload: None,
            workload: None,
            episodes: episodes.collect(),
        }
    }

    /// Drops the disk faults that this machine cannot inject.
    pub(crate) fn retain_disk_faults(&mut self, is_possible: impl Fn(DiskState) -> bool) {
        for episode in &mut self.episodes {
            episode.disk = episode.disk.filter(|fault| is_possible(fault.state));
            episode
                .action
                .take_if(|action| matches!(action, Action::Overlap(f, _) if !is_possible(f.state)));
        }
    }
}

/// Knows the cluster as the episodes so far leave it.
struct Generator {
    rng: Rng,
    members: usize,
    settings: Settings,
}

impl Generator {
    fn episode(&mut self) -> Episode {
        use Load::{Idle, Reads, Writes};
        let load = *self.rng.pick(&[Writes, Writes, Writes, Reads, Idle, Idle]);
        let lead_in = self.duration(LEAD_IN_MS);
        let disk = self.rng.chance(28).then(|| self.disk_fault());
        let action = match disk {
            None if self.rng.chance(30) => Some(self.procedure()),
            None if self.rng.chance(25) => Some(self.overlap()),
            None => Some(self.fault(minority(self.members))),
            Some(DiskFault { state: DiskState::Full, .. }) => Some(self.fault_beside_disk_fault()),
            // Only Norn replaces a slow leader, so "the leader" would then mean different members.
            Some(DiskFault { state: DiskState::Slow(_), targets, .. }) if !targets.leader => {
                Some(self.fault_beside_disk_fault())
            }
            Some(_) => None,
        };
        let load = match action {
            // A restore discards the writes after its snapshot by design.
            Some(Action::Restore) => Idle,
            Some(Action::Overlap(..)) => Writes,
            _ => load,
        };
        Episode { load, disk, ..Episode::with_action(lead_in, action) }
    }

    fn disk_fault(&mut self) -> DiskFault {
        let targets = self.targets(minority(self.members));
        let delay = self.duration(SYNC_DELAY_MS);
        let (state, length) = match self.rng.below(10) {
            0..5 => (DiskState::Full, LONG_MS),
            5..7 => (DiskState::Slow(delay), LONG_MS),
            7..9 => (DiskState::Hiccup(delay), HICCUP_MS),
            _ => (DiskState::Hung, LONG_MS),
        };
        DiskFault { state, targets, length: self.duration(length) }
    }

    fn overlap(&mut self) -> Action {
        let degradation =
            *self.rng.pick(&[Degradation::Lags, Degradation::Repairs, Degradation::IsCutOff]);
        let state = *self.rng.pick(&[DiskState::Hung, DiskState::Hung, DiskState::Full]);
        let mut targets = self.targets(1);
        if degradation == Degradation::IsCutOff {
            targets.leader = true;
            targets.followers = 0;
        }
        Action::Overlap(DiskFault { state, targets, length: self.duration(LONG_MS) }, degradation)
    }

    /// Restarts are frequent here, because an operator who sees a bad disk tends to try one.
    fn fault_beside_disk_fault(&mut self) -> Action {
        if self.rng.chance(40) { Action::Restart(self.targets(1)) } else { self.fault(1) }
    }

    fn fault(&mut self, most: usize) -> Action {
        let targets = self.targets(most);
        let length = if self.rng.chance(60) { SHORT_MS } else { LONG_MS };
        match self.rng.below(20) {
            0..6 => {
                let down = self.duration(MEMBER_DOWN_MS);
                let resets = self.rng.chance(40);
                Action::Kill { targets, down, resets }
            }
            6 => {
                let targets = Targets { leader: true, followers: self.members - 1, first: 0 };
                Action::Kill { targets, down: self.duration(MEMBER_DOWN_MS), resets: false }
            }
            7..13 => Action::Pause(targets, self.duration(length)),
            13..17 => Action::Partition(targets, self.duration(length)),
            _ => Action::RestartProxies(targets, self.duration(PROXY_DOWN_MS)),
        }
    }

    fn procedure(&mut self) -> Action {
        match self.rng.below(10) {
            0..2 if self.members == 3 => {
                self.members += self.settings.max_learners;
                Action::Grow(self.settings.max_learners)
            }
            0..5 => {
                self.settings = Settings::draw(&mut self.rng);
                Action::RollingRestart(self.settings)
            }
            5..8 => Action::Damage { target: self.targets(1), seed: self.rng.next_u64() },
            8 => Action::Replace(self.targets(1), Role::Learner),
            _ => Action::Restore,
        }
    }

    fn targets(&mut self, most: usize) -> Targets {
        let count = 1 + self.rng.below(most as u64) as usize;
        let leader = self.rng.chance(65);
        let first = self.rng.below(self.members as u64 - 1) as usize;
        Targets { leader, followers: count - usize::from(leader), first }
    }

    fn duration(&mut self, milliseconds: RangeInclusive<i64>) -> Duration {
        draw_duration(&mut self.rng, milliseconds)
    }
}

impl Settings {
    fn draw(rng: &mut Rng) -> Settings {
        Settings {
            max_learners: *rng.pick(&[1, 2, 2]),
            quota_mib: *rng.pick(&[64, 512, 2_048]),
            // With the small values, a member that was down for a second needs a snapshot.
            snapshot_count: *rng.pick(&[10, 50, 10_000]),
            catchup_entries: *rng.pick(&[5, 5, 5_000]),
            max_request_kib: *rng.pick(&[512, 1_536]),
        }
    }

    pub(crate) fn flags(&self) -> Vec<String> {
        vec![
            format!("--max-learners={}", self.max_learners),
            format!("--quota-backend-bytes={}", self.quota_mib << 20),
            format!("--snapshot-count={}", self.snapshot_count),
            format!("--snapshot-catchup-entries={}", self.catchup_entries),
            format!("--max-request-bytes={}", self.max_request_kib << 10),
        ]
    }
}

impl Targets {
    pub(crate) const LEADER: Targets = Targets { leader: true, followers: 0, first: 0 };

    /// The follower at this position, in the order of their names.
    pub(crate) fn follower(position: usize) -> Targets {
        Targets { leader: false, followers: 1, first: position }
    }

    pub(crate) fn count(&self) -> usize {
        usize::from(self.leader) + self.followers
    }

    /// The targets' indexes. Followers in `impaired` are chosen last.
    pub(crate) fn resolve(&self, members: usize, leader: usize, impaired: &[usize]) -> Vec<usize> {
        let mut followers: Vec<usize> = (0..members).filter(|member| *member != leader).collect();
        followers.rotate_left(self.first);
        followers.sort_by_key(|member| impaired.contains(member));
        followers.truncate(self.followers);
        self.leader.then_some(leader).into_iter().chain(followers).collect()
    }
}

impl Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} members", self.members)?;
        if let Some(settings) = self.settings {
            write!(f, ", {}", settings.flags().join(" "))?;
        }

        for (episode, number) in self.episodes.iter().zip(1..) {
            let load = match episode.load {
                Load::Writes => "writes",
                Load::Reads => "reads",
                Load::Idle if self.workload.is_some() => "the profile's load",
                Load::Idle => "idle",
            };

            let mut parts = Vec::new();
            parts.extend(episode.disk.map(|fault| fault.to_string()));
            parts.extend(episode.action.map(|action| action.to_string()));
            for kill in &episode.join_kills {
                let victim = if kill.is_of_leader { "the leader" } else { "the new member" };
                parts.push(format!("kill {victim} after {:?}", kill.after_line));
            }
            write!(f, "\n  {number}. {load}: {}", parts.join("; meanwhile "))?;
        }
        Ok(())
    }
}

impl Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.state {
            DiskState::Full => write!(f, "full disk")?,
            DiskState::Slow(delay) | DiskState::Hiccup(delay) => write!(f, "fsyncs of {delay:?}")?,
            DiskState::Hung => write!(f, "hung disk")?,
        }
        write!(f, " on {} for {:?}", self.targets, self.length)
    }
}

impl Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Kill { targets, down, resets } => {
                let resets = if *resets { ", then reset large transfers" } else { "" };
                write!(f, "kill {targets} for {down:?}{resets}")
            }
            Action::Restart(targets) => write!(f, "restart {targets}"),
            Action::Pause(targets, length) => write!(f, "pause {targets} for {length:?}"),
            Action::Partition(targets, length) => write!(f, "partition {targets} for {length:?}"),
            Action::RestartProxies(targets, down) => {
                write!(f, "stop the proxy of {targets} for {down:?}")
            }
            Action::Damage { target, .. } => write!(f, "damage a file of {target}"),
            Action::Overlap(fault, degradation) => {
                let degradation = match degradation {
                    Degradation::Lags => "lags",
                    Degradation::Repairs => "repairs its store",
                    Degradation::IsCutOff => "is cut off from the leader",
                };
                write!(f, "{fault}, while a follower {degradation}")
            }
            Action::RollingRestart(settings) => {
                write!(f, "rolling restart with {}", settings.flags().join(" "))
            }
            Action::Grow(learners) => write!(f, "grow by {learners}"),
            Action::Replace(target, Role::Learner) => write!(f, "replace {target}"),
            Action::Replace(target, Role::Voter) => write!(f, "replace {target} by a voter"),
            Action::Restore => write!(f, "restore from a snapshot"),
            Action::AutoGrow(members) => write!(f, "start {members} more members"),
            Action::AutoWipe(member) => write!(f, "wipe {}", member_name(*member)),
            Action::Corrupt { marker_file: Some(kind), .. } => {
                write!(f, "damage a live value in a {kind} file")
            }
            Action::Corrupt { marker_file: None, .. } => write!(f, "damage a random file"),
        }
    }
}

impl Display for Targets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.leader, self.followers) {
            (true, 0) => write!(f, "the leader"),
            (true, 1) => write!(f, "the leader and a follower"),
            (true, followers) => write!(f, "the leader and {followers} followers"),
            (false, 1) => write!(f, "a follower"),
            (false, followers) => write!(f, "{followers} followers"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::mem::discriminant;

    use super::*;

    #[test]
    fn seed_determines_the_schedule() {
        assert_eq!(Schedule::draw(7, false), Schedule::draw(7, false));
        assert_ne!(Schedule::draw(7, false), Schedule::draw(8, false));
    }

    #[test]
    fn upgrade_precedes_the_same_episodes() {
        let plain = Schedule::draw(7, false);
        let upgrade = Schedule::draw(7, true);
        assert_eq!(upgrade.episodes[1..], plain.episodes);
        assert_eq!(upgrade.episodes[0].action, plain.settings.map(Action::RollingRestart));
        assert_eq!(upgrade.episodes[0].load, Load::Writes);
    }

    #[test]
    fn any_hundred_seeds_cover_all_faults_procedures_and_loads() {
        for first in (0..2_000).step_by(100) {
            let schedules: Vec<_> =
                (first..first + 100).map(|s| Schedule::draw(s, false)).collect();
            let episodes = || schedules.iter().flat_map(|schedule| &schedule.episodes);
            let actions = episodes().filter_map(|e| e.action.as_ref().map(discriminant));
            let disks = episodes().filter_map(|e| e.disk.map(|fault| discriminant(&fault.state)));
            let loads = episodes().map(|e| discriminant(&e.load));
            let sizes = schedules.iter().map(|schedule| schedule.members);
            assert_eq!(actions.collect::<HashSet<_>>().len(), 11, "from {first}");
            let degradations = episodes().filter_map(|e| match e.action? {
                Action::Overlap(_, degradation) => Some(degradation),
                _ => None,
            });
            assert_eq!(degradations.collect::<HashSet<_>>().len(), 3, "from {first}");
            assert_eq!(disks.collect::<HashSet<_>>().len(), 4, "from {first}");
            assert_eq!(loads.collect::<HashSet<_>>().len(), 3, "from {first}");
            assert_eq!(sizes.collect::<HashSet<_>>(), HashSet::from([3, 5]));
        }
    }

    #[test]
    fn schedules_respect_the_limits_of_the_cluster() {
        for seed in 0..2_000 {
            let Schedule { mut members, settings, episodes, .. } = Schedule::draw(seed, false);
            let mut settings = settings.expect("a mixed schedule has settings");
            for episode in episodes {
                let most = minority(members);
                assert!(episode.disk.is_none_or(|fault| fault.targets.count() <= most), "{seed}");
                match episode.action {
                    Some(Action::RollingRestart(new)) => settings = new,
                    Some(Action::Grow(learners)) => {
                        members += learners;
                        assert!(learners <= settings.max_learners && members <= 5, "{seed}");
                    }
                    Some(Action::Pause(targets, _) | Action::Partition(targets, _)) => {
                        assert!((1..=most).contains(&targets.count()), "{seed}");
                    }
                    Some(Action::Restore) => assert_eq!(episode.load, Load::Idle, "{seed}"),
                    _ => {}
                }
            }
        }
    }

    #[test]
    fn roles_resolve_to_members() {
        let targets = |leader, followers, first| Targets { leader, followers, first };
        assert_eq!(targets(true, 0, 1).resolve(3, 2, &[]), [2]);
        assert_eq!(targets(true, 1, 3).resolve(5, 1, &[]), [1, 4]);
        assert_eq!(targets(false, 2, 3).resolve(5, 1, &[4]), [0, 2]);
        assert_eq!(targets(true, 2, 0).resolve(3, 1, &[0]), [1, 2, 0]);
    }

    #[test]
    fn impossible_disk_faults_are_dropped() {
        let states = |schedule: &Schedule| -> Vec<DiskState> {
            schedule.episodes.iter().filter_map(|e| Some(e.disk?.state)).collect()
        };
        for seed in 0..100 {
            let mut schedule = Schedule::draw(seed, false);
            let mut expected = states(&schedule);
            expected.retain(|state| *state != DiskState::Full);
            schedule.retain_disk_faults(|state| state != DiskState::Full);
            assert_eq!(states(&schedule), expected);
        }
    }
}
