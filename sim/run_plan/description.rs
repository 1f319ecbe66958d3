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
pub(crate) struct CaseDescription<'a>(pub &'a Case);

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

        line(f, "focus", &format!("{:?}", options.focus()).to_lowercase())?;
        line(f, "members", &describe_members(options))?;
        line(f, "clients", &describe_clients(options))?;
        line(f, "operations", &format_shares(&CALLS, &options.weights))?;
        line(f, "workloads", &format_shares(&WORKLOADS, &options.stories))?;

        let tiny_percent = u32::from(options.tiny_knobs()) * 100 / 256;
        line(f, "knobs", &format!("{tiny_percent} % are tiny"))?;

        let faults = describe_faults(options, self.0.tier);
        line(f, "faults", faults.first().map_or("none", String::as_str))?;
        faults.iter().skip(1).try_for_each(|fault| line(f, "", fault))
    }
}

fn describe_members(options: &Options) -> String {
    format!(
        "{}; network latency {}, fsync {}, election timeout {}",
        options.nodes,
        Micros(options.latency_us),
        Micros(options.disk_us),
        Micros(options.election_us())
    )
}

fn describe_clients(options: &Options) -> String {
    format!(
        "{} on {} keys for {}, each with a call every {}; values of up to {} bytes; {} watchers",
        options.clients,
        options.keys,
        Micros(options.safety_us),
        Micros(options.think_us),
        options.value_bytes,
        options.watchers
    )
}

/// Names with their shares in per cent, the largest first. Names of weight 0 are left out.
fn format_shares(names: &[&str], weights: &[u64]) -> String {
    let total: u64 = weights.iter().sum();
    let mut shares: Vec<(u64, &str)> = weights
        .iter()
        .zip(names)
        .filter(|(weight, _)| **weight > 0)
        .map(|(weight, name)| (weight * 100 / total, *name))
        .collect();
    shares.sort_by_key(|(share, _)| std::cmp::Reverse(*share));

    let shares: Vec<String> =
        shares.iter().map(|(share, name)| format!("{share} % {name}")).collect();
    if shares.is_empty() { "none".to_owned() } else { shares.join(", ") }
}

fn describe_faults(options: &Options, tier: Tier) -> Vec<String> {
    let mut lines = Vec::new();

    if let Some((activity, interruption)) = options.overlap() {
        lines.push(format!("{interruption:?} during {activity:?}"));
    }

    for (what, every_us) in fault_intervals(options, tier) {
        if every_us > 0 {
            lines.push(format!("{what}: every {}", Micros(every_us)));
        }
    }

    for (what, permille) in fault_chances(options) {
        if permille > 0 {
            lines.push(format!("{what}: {}.{} %", permille / 10, permille % 10));
        }
    }

    if options.drift_ppm > 0 {
        let drift = Micros(options.drift_ppm * 3_600);
        lines.push(format!("clocks differ by up to {drift} in an hour"));
    }
    if options.last_pause_us > 0 && tier == Tier::Core {
        lines.push(format!("at the end, the leader pauses for {}", Micros(options.last_pause_us)));
    }

    lines
}

/// The mean time between two faults of each kind, in microseconds. 0: never.
fn fault_intervals(options: &Options, tier: Tier) -> Vec<(&'static str, u64)> {
    let member_every_us = if options.overlap().is_none() { options.member_every_us } else { 0 };
    let if_drilled = |every_us: u64| if options.has_drills { every_us } else { 0 };

    let mut intervals = vec![
        ("a member crashes", options.crash_every_us),
        ("a network partition", options.partition_every_us),
        ("a member pauses", options.pause_every_us),
        ("a sync fails", options.sync_failure_every_us),
        ("all members lose power", options.blackout_every_us),
        ("leadership is transferred", options.transfer_every_us),
        ("the membership changes", member_every_us),
        ("a disk gets full", options.full_every_us),
        ("a file on a disk is damaged", options.rot_every_us),
        ("a disk read fails", options.unreadable_every_us),
        ("a write is misdirected", options.stray_every_us),
        ("a fault right after an election", if_drilled(options.election_fault_every_us)),
        ("a leader pauses", if_drilled(options.leader_pause_every_us)),
    ];

    if tier == Tier::Cluster {
        let rates = &options.hardships;
        intervals.extend([
            ("a peer stream is corrupted", rates.nonsense_every_us),
            ("a rolling restart", rates.rolling_every_us),
            ("a long process pause", rates.long_pause_every_us),
            ("some links become slow", rates.slow_links_every_us),
            ("some links are throttled", rates.narrow_links_every_us),
            ("a wall clock is set back", rates.set_back_every_us),
            ("the turns of a member take time", rates.slow_turns_every_us),
        ]);
    }

    intervals
}

/// The chance of each kind of fault that has one, per mille.
fn fault_chances(options: &Options) -> [(&'static str, u64); 6] {
    [
        ("messages are lost", options.loss_permille),
        ("messages arrive twice", options.duplicate_permille),
        ("messages are very late", options.tail_permille),
        ("messages are damaged", options.garble_permille),
        ("syncs are slow", options.slow_disk_permille),
        ("startups crash", options.boot_crash_permille),
    ]
}
