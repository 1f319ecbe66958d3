//! The kinds of schedule, and the generators of all but the mixed one.

use std::ops::RangeInclusive;
use std::time::Duration;

use norn_tests::rng::Rng;

use crate::chaos::auto::{JOIN_STEPS, JoinKill};
use crate::chaos::clients::Workload;
use crate::chaos::corruption::{MARKER_FILES, Preload};
use crate::chaos::problem::TIMEOUT;
use crate::chaos::schedule::{Action, Episode, Role, Schedule, Targets, draw_duration};

/// Deadline of each wait for a cluster that may share its machine with a build.
const BUSY_TIMEOUT: Duration = Duration::from_secs(60);
const MEMBERS: usize = 3;

const HEAVY_LEAD_IN_MS: RangeInclusive<i64> = 500..=2_000;
const HEAVY_DOWN_MS: RangeInclusive<i64> = 0..=2_000;
const HEAVY_PAUSE: Duration = Duration::from_secs(5);

const AUTO_LEAD_IN_MS: RangeInclusive<i64> = 0..=500;
const AUTO_KILL_DELAY_MS: RangeInclusive<i64> = 0..=40;
const AUTO_MEMBERS_MAX: usize = 5;

/// Time between two requests of a client. Each round reads the whole history, and a scrub runs at
/// the lowest priority: with saturated processors, each round would take longer than the last.
const CORRUPTION_PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Profile {
    /// Faults of processes, links and disks, and procedures, under light loads.
    Mixed,
    /// Kills, pauses and replacements, while clients write as fast as they can.
    Heavy,
    /// Wipes of members that replace themselves, in a cluster that grows.
    Auto,
    /// Damaged bytes and sectors in the files of one member at a time.
    Corruption,
}

/// The size of a schedule. `None` selects the default of the profile.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct Size {
    /// The number of faults of the kind that the profile is about (not mixed)
    #[arg(long)]
    pub faults: Option<usize>,
    /// The number of clients (not mixed)
    #[arg(long)]
    pub clients: Option<usize>,
    /// The data that is stored first (corruption)
    #[arg(long)]
    pub megabytes: Option<usize>,
}

impl Profile {
    /// Whether outages, lease expiries and the removal of temporary files are timed. That needs an
    /// idle machine, so a schedule that must pass on a busy one has no such checks.
    pub(crate) fn is_timed(self) -> bool {
        self == Profile::Mixed
    }

    /// The deadline of each wait for the cluster.
    pub(crate) fn timeout(self) -> Duration {
        if self.is_timed() { TIMEOUT } else { BUSY_TIMEOUT }
    }

    /// Whether a log line about a panic or a fatal error is a violation. A fatal error is how a
    /// member reports a bad disk. A Rust panic is always a bug.
    pub(crate) fn is_crash(self, line: &str) -> bool {
        match self {
            Profile::Mixed => line.contains("panicked at"),
            Profile::Corruption => !line.contains("\"level\":\"fatal\""),
            Profile::Heavy | Profile::Auto => true,
        }
    }

    pub(crate) fn server_flags(self) -> &'static [&'static str] {
        match self {
            Profile::Auto => &["--initial-cluster-state=auto"],
            // With frequent checkpoints, damage falls before and after the last one.
            Profile::Corruption => {
                &["--snapshot-count=500", "--heartbeat-interval=50", "--election-timeout=500"]
            }
            Profile::Mixed | Profile::Heavy => &[],
        }
    }

    pub(crate) fn draw(self, seed: u64, size: Size, is_upgrade: bool) -> Schedule {
        match self {
            Profile::Mixed => Schedule::draw(seed, is_upgrade),
            Profile::Heavy => heavy(seed, size),
            Profile::Auto => auto(seed, size),
            Profile::Corruption => corruption(seed, size),
        }
    }

    fn schedule(self, workload: Workload, episodes: Vec<Episode>) -> Schedule {
        Schedule {
            profile: self,
            members: MEMBERS,
            settings: None,
            preload: None,
            workload: Some(workload),
            episodes,
        }
    }
}

/// The faults take turns, so that any four of them include each kind.
fn heavy(seed: u64, size: Size) -> Schedule {
    let mut rng = Rng::new(seed);
    let mut episodes = Vec::new();
    for number in 0..size.faults.unwrap_or(4) {
        let lead_in = draw_duration(&mut rng, HEAVY_LEAD_IN_MS);
        let down = draw_duration(&mut rng, HEAVY_DOWN_MS);
        let follower = Targets::follower(rng.below(MEMBERS as u64 - 1) as usize);
        let action = match number % 4 {
            0 => Action::Kill { targets: follower, down, resets: false },
            1 => Action::Replace(follower, Role::Voter),
            2 => Action::Pause(Targets::LEADER, HEAVY_PAUSE),
            _ => Action::Kill { targets: Targets::LEADER, down, resets: false },
        };
        episodes.push(Episode::with_action(lead_in, Some(action)));
    }

    let clients = 0..size.clients.unwrap_or(16);
    Profile::Heavy.schedule(Workload { clients, pause: Duration::ZERO }, episodes)
}

/// Only the wipes count as faults. Growth and kills come on top of them.
fn auto(seed: u64, size: Size) -> Schedule {
    let mut rng = Rng::new(seed);
    let initial_members = if rng.chance(50) { 1 } else { MEMBERS };

    let mut members = initial_members;
    let mut wipes = 0;
    let mut episodes = Vec::new();
    while wipes < size.faults.unwrap_or(8) {
        let lead_in = draw_duration(&mut rng, AUTO_LEAD_IN_MS);
        let action = if members == 1 || (members < AUTO_MEMBERS_MAX && rng.chance(10)) {
            members += 2;
            Action::AutoGrow(2)
        } else {
            wipes += 1;
            Action::AutoWipe(rng.below(members as u64) as usize)
        };

        let mut episode = Episode::with_action(lead_in, Some(action));
        while rng.chance(50) {
            episode.join_kills.push(JoinKill {
                after_line: JOIN_STEPS[rng.below(JOIN_STEPS.len() as u64) as usize],
                delay: draw_duration(&mut rng, AUTO_KILL_DELAY_MS),
                is_of_leader: !rng.chance(70),
            });
        }
        episodes.push(episode);
    }

    let clients = 0..size.clients.unwrap_or(4);
    let workload = Workload { clients, pause: Duration::ZERO };
    Schedule { members: initial_members, ..Profile::Auto.schedule(workload, episodes) }
}

/// The rounds that damage the marker come before those that count as faults.
fn corruption(seed: u64, size: Size) -> Schedule {
    let mut rng = Rng::new(seed);
    let rounds = size.faults.unwrap_or(15);
    let marker_files = MARKER_FILES.map(Some).into_iter().chain(vec![None; rounds]);

    // Its own seed keeps a round's choices independent of the files of earlier rounds.
    let actions =
        marker_files.map(|marker_file| Action::Corrupt { seed: rng.next_u64(), marker_file });
    let episodes = actions.map(|action| Episode::with_action(Duration::ZERO, Some(action)));

    let clients = 0..size.clients.unwrap_or(4);
    let workload = Workload { clients, pause: CORRUPTION_PAUSE };
    let preload = Some(Preload { rounds, megabytes: size.megabytes.unwrap_or(0) });
    Schedule { preload, ..Profile::Corruption.schedule(workload, episodes.collect()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `.ci/processes` runs this schedule.
    #[test]
    fn first_auto_schedule_kills_leaders_and_joining_members() {
        let episodes = auto(1, Size::default()).episodes;
        let actions = || episodes.iter().filter_map(|episode| episode.action);
        let kills = || episodes.iter().flat_map(|episode| &episode.join_kills);

        assert_eq!(actions().filter(|action| matches!(action, Action::AutoWipe(_))).count(), 8);
        assert!(kills().any(|kill| kill.is_of_leader));
        assert!(kills().any(|kill| !kill.is_of_leader));
    }
}
