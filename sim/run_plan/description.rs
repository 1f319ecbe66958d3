//! A human-readable summary of a run: members, clients, workloads and faults. [`Options`] has the
//! complete list.

use std::fmt::{self, Display, Formatter};

use crate::run_plan::case::{Case, Tier};
use crate::run_plan::options::Options;

const CALLS: [&str; 8] = [
    "puts",
    "gets",
    "deletes",
    "compare-and-puts",
    "ranges",
    "lease calls",
    "compactions",
    "serializable reads",
];
const WORKLOADS: [&str; 7] =
    ["single keys", "transactions", "a bank", "appends", "pods", "locks", "elections"];

/// Displays a summary of a case.
pub struct CaseDescription<'a>(pub &'a Case);

/// Displays microseconds in a readable unit.
struct Micros(u64);

impl Display for Micros {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.0 {
            us @ ..1_000 => write!(f, "{us} us"),
            us @ ..1_000_000 => write!(f, "{} ms", us / 1_000),
            us => write!(f, "{:.1} s", us as f64 / 1e6),
        }
    }
}

impl Display for CaseDescription<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let options = &self.0.options();
        let line =
            |f: &mut Formatter<'_>, name: &str, text: &str| writeln!(f, "  {name:<11}{text}");
        let o = options;
        let election = o.tick_ms * 1_000 * u64::from(o.election_ticks);
        line(f, "focus", &format!("{:?}", o.focus()).to_lowercase())?;
        line(
            f,
            "members",
            &format!(
                "{}; network latency {}, fsync {}, election timeout {}",
                o.nodes,
                Micros(o.latency_us),
                Micros(o.disk_us),
                Micros(election)
            ),
        )?;
        line(
            f,
            "clients",
            &format!(
                "{} on {} keys for {}, each with a call every {}; values of up to {} bytes; {} watchers",
                o.clients,
                o.keys,
                Micros(o.safety_us),
                Micros(o.think_us),
                o.value_bytes,
                o.watchers
            ),
        )?;
        line(f, "operations", &format_shares(&CALLS, &o.weights))?;
        line(f, "workloads", &format_shares(&WORKLOADS, &o.stories))?;
        line(f, "knobs", &format!("{} % are tiny", u32::from(o.tiny_knobs()) * 100 / 256))?;
        let faults = describe_faults(options, self.0.tier);
        let (first, others) = faults.split_first().map_or(("none", &[][..]), |(a, b)| (a, b));
        line(f, "faults", first)?;
        others.iter().try_for_each(|fault| line(f, "", fault))
    }
}

/// Names with their shares in per cent, the largest first. Names of weight 0 are left out.
fn format_shares(names: &[&str], weights: &[u64]) -> String {
    let all: u64 = weights.iter().sum();
    let mut shares: Vec<(u64, &str)> = weights
        .iter()
        .zip(names)
        .filter(|(weight, _)| **weight > 0)
        .map(|(weight, name)| (weight * 100 / all, *name))
        .collect();
    shares.sort_by_key(|(share, _)| std::cmp::Reverse(*share));
    let shares: Vec<String> =
        shares.iter().map(|(share, name)| format!("{share} % {name}")).collect();
    if shares.is_empty() { "none".to_owned() } else { shares.join(", ") }
}

fn describe_faults(o: &Options, tier: Tier) -> Vec<String> {
    let hard = &o.hardships;
    let whole_servers = [
        ("a peer stream is corrupted", hard.nonsense_every_us),
        ("a rolling restart", hard.rolling_every_us),
        ("a long process pause", hard.long_pause_every_us),
        ("some links become slow", hard.slow_links_every_us),
        ("some links are throttled", hard.narrow_links_every_us),
        ("a wall clock is set back", hard.set_back_every_us),
        ("the turns of a member take time", hard.slow_turns_every_us),
    ];
    let often = [
        ("a member crashes", o.crash_every_us),
        ("a network partition", o.partition_every_us),
        ("a member pauses", o.pause_every_us),
        ("a sync fails", o.sync_failure_every_us),
        ("all members lose power", o.blackout_every_us),
        ("leadership is transferred", o.transfer_every_us),
        ("the membership changes", o.member_every_us * u64::from(o.overlap().is_none())),
        ("a disk gets full", o.full_every_us),
        ("a file on a disk is damaged", o.rot_every_us),
        ("a disk read fails", o.unreadable_every_us),
        ("a write is misdirected", o.stray_every_us),
        ("a fault right after an election", o.election_fault_every_us * u64::from(o.has_drills)),
        ("a leader pauses", o.leader_pause_every_us * u64::from(o.has_drills)),
    ];
    let whole_servers = whole_servers.into_iter().filter(|_| tier == Tier::Cluster);
    let often = often.into_iter().chain(whole_servers).filter(|(_, every)| *every > 0);
    let chances = [
        ("messages are lost", o.loss_permille),
        ("messages arrive twice", o.duplicate_permille),
        ("messages are very late", o.tail_permille),
        ("messages are damaged", o.garble_permille),
        ("syncs are slow", o.slow_disk_permille),
        ("startups crash", o.boot_crash_permille),
    ];
    let chances = chances.into_iter().filter(|(_, permille)| *permille > 0);

    let mut lines = Vec::new();
    if let Some((activity, interruption)) = o.overlap() {
        lines.push(format!("{interruption:?} during {activity:?}"));
    }
    lines.extend(often.map(|(what, every)| format!("{what}: every {}", Micros(every))));
    lines.extend(
        chances.map(|(what, permille)| format!("{what}: {}.{} %", permille / 10, permille % 10)),
    );
    if o.drift_ppm > 0 {
        lines.push(format!("clocks differ by up to {} in an hour", Micros(o.drift_ppm * 3_600)));
    }
    if o.last_pause_us > 0 && tier == Tier::Core {
        lines.push(format!("at the end, the leader pauses for {}", Micros(o.last_pause_us)));
    }
    lines
}
