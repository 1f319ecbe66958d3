//! Parses, prints and applies the reductions of a run.

use std::fmt;

use crate::run_plan::options::Options;
use crate::run_plan::reductions::{PARTS, Reductions, keeps};

type DisableRate = fn(&mut Options);

/// The faults and features that are rates rather than scheduled events, each with the function that
/// disables it.
pub(crate) const RATES: [(&str, DisableRate); 27] = [
    ("loss", |options| options.loss_permille = 0),
    ("duplicates", |options| options.duplicate_permille = 0),
    ("tails", |options| options.tail_permille = 0),
    ("slow-disks", |options| options.slow_disk_permille = 0),
    ("drift", |options| options.drift_ppm = 0),
    ("slow-watchers", |options| options.slow_watcher_permille = 0),
    ("padding", |options| options.value_bytes = 1),
    ("operator", |options| options.member_every_us = 0),
    ("quota", |options| options.quota_bytes = 0),
    ("mixed-flags", |options| options.hardships.has_mixed_flags = false),
    ("tls", |options| options.setting.has_tls = false),
    ("users", |options| options.setting.has_users = false),
    ("proxy", |options| options.setting.has_proxy = false),
    ("backups", |options| options.setting.has_backups = false),
    ("recorder", |options| options.setting.has_recorder = false),
    ("moves", |options| options.setting.moves_members = false),
    ("comparisons", |options| options.setting.compares_data = false),
    ("automatic-compaction", |options| options.setting.compacts_after_s = 0),
    ("late-replies", |options| options.late_reply_permille = 0),
    ("lost-answers", |options| options.lost_answer_permille = 0),
    ("heterogeneous", |options| options.is_heterogeneous = false),
    ("damaged-messages", |options| options.garble_permille = 0),
    ("non-root-users", |options| options.non_root_users = 0),
    ("drills", |options| options.has_drills = false),
    ("inspector", |options| options.has_inspector = false),
    ("pre-votes", |options| options.pre_vote = false),
    ("snapshot-crashes", |options| options.snapshot_crash_permille = 0),
];

impl Reductions {
    /// Refuses a number that is no reduction of what the seed has drawn.
    pub(crate) fn check(&self, drawn: &Options) -> Result<(), String> {
        let numbers = [
            ("nodes", self.nodes.map(|nodes| nodes as u64), drawn.nodes as u64),
            ("keys", self.keys, drawn.keys),
            ("us", self.safety_us, drawn.safety_us),
        ];

        for (name, wanted, most) in numbers {
            if let Some(wanted) = wanted.filter(|wanted| !(1..=most).contains(wanted)) {
                return Err(format!(
                    "--less {name}={wanted}: seed {} allows 1 to {most}, because --less only \
                     leaves out. To ask for a run, use --members and --duration",
                    drawn.seed
                ));
            }
        }

        if self.steps.is_some() && self.small_run.is_none() {
            return Err("--less steps=... needs run=N, the number of a small simulation".to_owned());
        }
        Ok(())
    }

    /// A saved case may be from a version that drew more, so no number exceeds the drawn one.
    pub fn apply(&self, options: &mut Options) {
        options.nodes = self.nodes.unwrap_or(options.nodes).clamp(1, options.nodes);
        options.keys = self.keys.unwrap_or(options.keys).clamp(1, options.keys);
        let safety_us = self.safety_us.unwrap_or(options.safety_us);
        options.safety_us = safety_us.clamp(1, options.safety_us);

        for (name, disable) in RATES {
            if self.off.contains(&name) {
                disable(options);
            }
        }

        options.less = self.clone();
    }

    /// Filters the drawn faults to those that are kept, fall within the fault phase, and target an
    /// existing member.
    pub(crate) fn filter_faults<F>(
        options: &Options,
        drawn: Vec<(u64, F)>,
        node: impl Fn(&F) -> Option<usize>,
    ) -> Vec<(u64, F)> {
        let kept = drawn.into_iter().enumerate().filter(|(number, (at_us, fault))| {
            keeps(options.less.faults.as_ref(), *number)
                && *at_us < options.safety_us
                && node(fault).is_none_or(|node| node < options.nodes)
        });
        kept.map(|(_, fault)| fault).collect()
    }

    /// # Errors
    /// The text has an unknown part, which the error quotes.
    pub fn parse(text: &str) -> Result<Reductions, String> {
        let mut less = Reductions::default();

        for part in text.split(':').filter(|part| !part.is_empty()) {
            let wrong = || format!("{part}: unknown reduction");
            let (name, value) = part.split_once('=').ok_or_else(wrong)?;

            let number = || value.parse::<u64>().map_err(|_| wrong());
            let list = || {
                let numbers = value.split(',').filter(|number| !number.is_empty());
                let list: Result<Vec<usize>, _> = numbers.map(str::parse::<usize>).collect();
                list.map_err(|_| wrong())
            };

            match name {
                "nodes" => less.nodes = Some(number()? as usize),
                "keys" => less.keys = Some(number()?),
                "ops" => less.ops = Some(number()? as usize),
                "us" => less.safety_us = Some(number()?),
                // `asks` is the earlier spelling, which saved cases have.
                "requests" | "asks" => less.asks = Some(list()?),
                "calls" => less.calls = Some(list()?),
                "run" => less.small_run = Some(number()? as usize),
                "steps" => less.steps = Some(list()?),
                "faults" => less.faults = Some(list()?),
                "clients" => less.clients = Some(list()?),
                "watchers" => less.watchers = Some(list()?),
                "off" => {
                    for word in value.split(',') {
                        let mut names = RATES.into_iter().map(|(name, _)| name).chain(PARTS);
                        less.off.push(names.find(|name| *name == word).ok_or_else(wrong)?);
                    }
                }
                _ => return Err(wrong()),
            }
        }
        Ok(less)
    }
}

impl fmt::Display for Reductions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();

        let numbers = [
            ("nodes", self.nodes.map(|nodes| nodes as u64)),
            ("keys", self.keys),
            ("ops", self.ops.map(|ops| ops as u64)),
            ("us", self.safety_us),
            ("run", self.small_run.map(|number| number as u64)),
        ];
        for (name, number) in numbers {
            if let Some(number) = number {
                parts.push(format!("{name}={number}"));
            }
        }

        let lists = [
            ("requests", &self.asks),
            ("calls", &self.calls),
            ("faults", &self.faults),
            ("clients", &self.clients),
            ("watchers", &self.watchers),
            ("steps", &self.steps),
        ];
        for (name, list) in lists {
            if let Some(list) = list {
                let list: Vec<String> = list.iter().map(usize::to_string).collect();
                parts.push(format!("{name}={}", list.join(",")));
            }
        }

        if !self.off.is_empty() {
            parts.push(format!("off={}", self.off.join(",")));
        }

        f.write_str(&parts.join(":"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run_plan::profile::Profile;

    #[test]
    fn reductions_round_trip_through_text() {
        let text = "nodes=3:keys=1:ops=40:us=2000000:requests=2,3:calls=5:faults=0,4,7:clients=1:watchers=:off=loss,tails";
        assert_eq!(Reductions::parse(text).unwrap().to_string(), text);
        assert_eq!(Reductions::parse("asks=2").unwrap().to_string(), "requests=2");
        assert_eq!(Reductions::parse("").unwrap(), Reductions::default());
        for wrong in ["nodes", "nodes=x", "moons=3", "off=light", "faults=1,-1"] {
            assert!(Reductions::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn long_list_round_trips_whole() {
        let less = Reductions { asks: Some((0..20_000).collect()), ..Reductions::default() };

        assert_eq!(Reductions::parse(&less.to_string()), Ok(less));
    }

    #[test]
    fn reductions_are_clamped_to_drawn_values() {
        let drawn = Options::draw(3, Profile::Storm, None);
        let mut options = drawn.clone();
        Reductions::parse("nodes=100:keys=0:us=0:off=drift").unwrap().apply(&mut options);
        assert_eq!((options.nodes, options.keys, options.safety_us), (drawn.nodes, 1, 1));
        assert_eq!(options.drift_ppm, 0);
    }
}
