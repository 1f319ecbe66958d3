//! Parses, checks and applies what the user has asked for.

use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::fmt::friendly::{Spacing, SpanParser, SpanPrinter};

use norn_harness::rng::Rng;

use crate::run_plan::case::Tier;
use crate::run_plan::choices::Choices;
use crate::run_plan::options::Options;
use crate::run_plan::profile::Profile;
use crate::run_plan::reductions::{
    ACCIDENTS, COMPONENTS, CONTROLLER, DISASTERS, OUTAGES, SCENARIOS, SNAPSHOTS,
};

/// etcd recommends at most seven members.
const MEMBERS: RangeInclusive<usize> = 1..=7;
/// A run keeps its whole history in memory.
const DURATIONS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3_600);
/// Clients that never pause make as many events in this time as others do in an hour.
const BUSY_DURATION_MAX: Duration = Duration::from_secs(30);
/// The size of a cluster whose faults are chosen, unless the seed draws a larger one.
const MEMBERS_FOR_FAULTS: usize = 3;

/// The value of `--faults` for a run without any.
const NO_FAULTS: &str = "none";
const DISK_CORRUPTION: &str = "disk-corruption";
const MEMBERSHIP_CHANGE: &str = "membership-change";

/// A kind of fault that `--faults` can name.
struct NamedFault {
    name: &'static str,
    members_min: usize,
    /// The only tier that has it.
    tier: Option<Tier>,
    enable: fn(&mut Options, &mut Rng),
}

const fn fault(
    name: &'static str,
    members_min: usize,
    enable: fn(&mut Options, &mut Rng),
) -> NamedFault {
    NamedFault { name, members_min, tier: None, enable }
}

const fn only_in(tier: Tier, fault: NamedFault) -> NamedFault {
    NamedFault { tier: Some(tier), ..fault }
}

const FAULTS: [NamedFault; 17] = [
    fault("crash", 1, |run, rng| run.crash_every_us = interval_us(run, rng)),
    fault("blackout", 1, |run, rng| run.blackout_every_us = interval_us(run, rng)),
    fault("pause", 1, |run, rng| run.pause_every_us = interval_us(run, rng)),
    fault("clock-skew", 1, |run, rng| {
        run.drift_ppm = rng.between(1_000, 20_000);
        run.hardships.set_back_every_us = interval_us(run, rng);
    }),
    fault("partition", 2, |run, rng| run.partition_every_us = interval_us(run, rng)),
    fault("message-loss", 2, |run, rng| run.loss_permille = rng.between(50, 250)),
    fault("message-delay", 2, |run, rng| run.tail_permille = rng.between(10, 60)),
    fault("message-corruption", 2, |run, rng| {
        run.garble_permille = rng.between(5, 30);
        run.hardships.nonsense_every_us = interval_us(run, rng);
    }),
    only_in(
        Tier::Core,
        fault("message-duplication", 2, |run, rng| run.duplicate_permille = rng.between(10, 60)),
    ),
    fault("slow-disk", 1, |run, rng| run.slow_disk_permille = rng.between(5, 30)),
    fault("full-disk", 1, |run, rng| run.full_every_us = interval_us(run, rng)),
    fault("failed-fsync", 1, |run, rng| run.sync_failure_every_us = interval_us(run, rng)),
    fault(DISK_CORRUPTION, 3, |run, rng| run.rot_every_us = interval_us(run, rng)),
    only_in(
        Tier::Core,
        fault("read-error", 1, |run, rng| run.unreadable_every_us = interval_us(run, rng)),
    ),
    fault("leader-transfer", 2, |run, rng| run.transfer_every_us = interval_us(run, rng)),
    fault(MEMBERSHIP_CHANGE, 1, |run, rng| run.member_every_us = interval_us(run, rng)),
    only_in(
        Tier::Cluster,
        fault("rolling-restart", 1, |run, rng| {
            run.hardships.rolling_every_us = interval_us(run, rng);
        }),
    ),
];

/// A mean time between two faults, with which even a short run has one.
fn interval_us(run: &Options, rng: &mut Rng) -> u64 {
    rng.between(2_000_000, 8_000_000).min(run.safety_us / 3)
}

/// A duration as one word of a command line.
fn format_duration(duration: Duration) -> String {
    SpanPrinter::new().spacing(Spacing::None).unsigned_duration_to_string(&duration)
}

/// The values that `--faults` takes.
pub(crate) fn fault_names() -> String {
    format!("{}, or {NO_FAULTS}", FAULTS.map(|fault| fault.name).join(", "))
}

impl Choices {
    pub(crate) fn set_members(&mut self, text: &str) -> Result<(), String> {
        let members = text.parse().ok().filter(|members| MEMBERS.contains(members));
        let limits = || format!("--members {text}: give {} to {}", MEMBERS.start(), MEMBERS.end());

        self.members = Some(members.ok_or_else(limits)?);
        Ok(())
    }

    pub(crate) fn set_faults(&mut self, text: &str) -> Result<(), String> {
        if text != NO_FAULTS && text.split(',').any(|word| word == NO_FAULTS) {
            return Err(format!("--faults: {NO_FAULTS} cannot be combined with a fault"));
        }

        let find = |word: &str| {
            let found = FAULTS.iter().find(|fault| fault.name == word.trim());
            let unknown = || format!("--faults: {word:?} is none of {}", fault_names());

            found.map(|fault| fault.name).ok_or_else(unknown)
        };

        let words = text.split(',').filter(|_| text != NO_FAULTS);
        self.faults = Some(words.map(find).collect::<Result<_, _>>()?);
        Ok(())
    }

    pub(crate) fn set_duration(&mut self, text: &str) -> Result<(), String> {
        let parsed = SpanParser::new().parse_unsigned_duration(text);
        let duration = parsed.ok().filter(|time| DURATIONS.contains(time));
        let limits = || format!("--duration {text}: give 1s to 1h, with a unit, as in 10m");

        self.duration = Some(duration.ok_or_else(limits)?);
        Ok(())
    }

    pub(crate) fn flags(&self) -> impl Iterator<Item = (&'static str, String)> {
        let faults = self.faults.as_ref().map(|names| match &names[..] {
            [] => NO_FAULTS.to_owned(),
            names => names.join(","),
        });
        let values = [
            ("--members", self.members.map(|members| members.to_string())),
            ("--faults", faults),
            ("--duration", self.duration.map(format_duration)),
        ];

        values.into_iter().filter_map(|(flag, value)| Some((flag, value?)))
    }

    /// Refuses what a run cannot do as it was asked.
    pub(crate) fn check(&self, tier: Tier, profile: Profile) -> Result<(), String> {
        let members = self.members.unwrap_or(MEMBERS_FOR_FAULTS);

        for fault in self.named_faults() {
            let name = fault.name;
            if profile.is_fault_free() {
                return Err(format!("--faults {name}: this --profile has no faults"));
            }
            if members < fault.members_min {
                return Err(format!(
                    "--faults {name} needs at least {} members",
                    fault.members_min
                ));
            }
            if let Some(only) = fault.tier.filter(|only| *only != tier) {
                return Err(format!("--faults {name} needs --tier {}", only.name()));
            }
        }

        let has = |name| self.named_faults().any(|fault| fault.name == name);
        if has(DISK_CORRUPTION) && has(MEMBERSHIP_CHANGE) {
            return Err(format!(
                "--faults: choose {DISK_CORRUPTION} or {MEMBERSHIP_CHANGE}. The simulated operator \
                 makes no other change while it replaces a member"
            ));
        }
        if profile == Profile::Busy && self.duration > Some(BUSY_DURATION_MAX) {
            let most = format_duration(BUSY_DURATION_MAX);
            return Err(format!("--duration: --profile busy runs for at most {most}"));
        }
        Ok(())
    }

    /// The parts of a seed that have clusters or faults of their own, and so would not do as asked.
    pub(crate) fn omitted_parts(&self) -> &'static [&'static str] {
        if self.has_faults() {
            &[COMPONENTS, CONTROLLER, ACCIDENTS, SNAPSHOTS, DISASTERS, SCENARIOS, OUTAGES]
        } else if self.is_empty() {
            &[]
        } else {
            &[COMPONENTS, CONTROLLER, ACCIDENTS, SNAPSHOTS]
        }
    }

    /// Overrides what the seed has drawn. If faults are chosen, it must have drawn none.
    pub(super) fn apply(&self, run: &mut Options) {
        if self.has_faults() {
            run.nodes = run.nodes.max(MEMBERS_FOR_FAULTS);

            // Each of these restarts or disturbs a process.
            run.has_drills = false;
            run.is_heterogeneous = false;
            run.setting.has_proxy = false;
            run.setting.moves_members = false;
        }

        run.nodes = self.members.unwrap_or(run.nodes);
        run.safety_us = self.duration.map_or(run.safety_us, |time| time.as_micros() as u64);

        for fault in self.named_faults() {
            let mut rng = run.rng_for(fault.name);
            (fault.enable)(run, &mut rng);
        }
    }

    fn named_faults(&self) -> impl Iterator<Item = &NamedFault> {
        let names = self.faults.as_deref().unwrap_or_default();

        FAULTS.iter().filter(|fault| names.contains(&fault.name))
    }
}
