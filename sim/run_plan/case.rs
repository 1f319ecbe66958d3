//! A case: a run identified by its tier, profile and seed, with an optional mutant and reductions.

use crate::run_plan::choices::Choices;
use crate::run_plan::options::{BUGS, HarnessMutant, Options};
use crate::run_plan::profile::Profile;
use crate::run_plan::reductions::Reductions;

/// In the cluster tier, each watcher has a machine.
const CLUSTER_WATCHERS_MAX: usize = 22;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tier {
    #[default]
    Core,
    Cluster,
}

impl Tier {
    pub fn name(self) -> &'static str {
        match self {
            Tier::Core => "core",
            Tier::Cluster => "cluster",
        }
    }

    /// The number of small simulations in a seed. The program that checks a command line has only
    /// the core tier, so it cannot count them. A test compares these numbers with each tier.
    pub fn small_run_count(self) -> usize {
        match self {
            Tier::Core => 103,
            Tier::Cluster => 132,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Case {
    pub tier: Tier,
    pub profile: Profile,
    pub seed: u64,
    /// A mutant in the core tier's harness.
    pub bug: Option<HarnessMutant>,
    /// The name of a mutant in the server.
    pub mutant: Option<String>,
    pub choices: Choices,
    pub less: Reductions,
}

pub(crate) fn parse_profile(name: &str) -> Option<Profile> {
    Some(match name {
        "swarm" => Profile::Swarm,
        "calm" => Profile::Calm,
        "storm" => Profile::Storm,
        "ruin" => Profile::Ruin,
        "client" => Profile::Client,
        "busy" => Profile::Busy,
        _ => return None,
    })
}

pub(crate) fn profile_name(profile: Profile) -> &'static str {
    match profile {
        Profile::Swarm => "swarm",
        Profile::Calm => "calm",
        Profile::Storm => "storm",
        Profile::Ruin => "ruin",
        Profile::Client => "client",
        Profile::Busy => "busy",
    }
}

impl Case {
    pub fn options(&self) -> Options {
        let mut options = Options::draw_with(self.seed, self.profile, self.bug, &self.choices);
        self.less.apply(&mut options);
        options.less.off.extend(self.choices.omitted_parts());

        if self.tier == Tier::Cluster {
            options.watchers = options.watchers.min(CLUSTER_WATCHERS_MAX);
        }
        options
    }

    /// Refuses flags that the run would not honour.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.choices.check(self.tier, self.profile)?;
        if self.less == Reductions::default() {
            return Ok(());
        }

        let count = self.tier.small_run_count();
        if let Some(number) = self.less.small_run.filter(|number| *number >= count) {
            let tier = self.tier.name();
            let last = count - 1;
            return Err(format!(
                "--less run={number}: the {tier} tier has the small simulations 0 to {last}"
            ));
        }

        let options = self.options();
        if !self.choices.is_empty() && !options.has_cluster() {
            return Err(
                "--members, --faults and --duration need the cluster that --less leaves out"
                    .to_owned(),
            );
        }
        self.less.check(&options.unreduced())
    }

    /// Applies one command-line flag with its value. Returns false if cases have no such flag.
    ///
    /// # Errors
    /// The value is missing or invalid.
    pub(crate) fn apply_flag(
        &mut self,
        flag: &str,
        value: impl FnOnce() -> Result<String, String>,
    ) -> Result<bool, String> {
        match flag {
            "--seed" => {
                let text = value()?;
                self.seed = text.parse().map_err(|error| format!("{text}: {error}"))?;
            }
            "--tier" => {
                self.tier = match value()?.as_str() {
                    "core" => Tier::Core,
                    "cluster" => Tier::Cluster,
                    other => return Err(format!("no tier {other}")),
                };
            }
            "--profile" => {
                let name = value()?;
                self.profile = parse_profile(&name).ok_or(format!("no profile {name}"))?;
            }
            "--bug" => {
                let name = value()?;
                let Some((_, bug)) = BUGS.iter().find(|(known, _)| *known == name) else {
                    let names = BUGS.map(|(known, _)| known).join(", ");
                    return Err(format!("no bug {name}; choose one of {names}"));
                };
                self.bug = Some(*bug);
            }
            "--plant" => self.mutant = Some(value()?),
            "--members" => self.choices.set_members(&value()?)?,
            "--faults" => self.choices.set_faults(&value()?)?,
            "--duration" => self.choices.set_duration(&value()?)?,
            "--less" => self.less = Reductions::parse(&value()?)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// The reverse of [`Case::flags`].
    ///
    /// # Errors
    /// This version does not understand the flags.
    pub fn from_flags(flags: &[String]) -> Result<Case, String> {
        let mut case = Case::default();
        let mut flags = flags.iter();

        while let Some(flag) = flags.next() {
            let value = || flags.next().cloned().ok_or(format!("{flag} without a value"));
            if !case.apply_flag(flag, value)? {
                return Err(format!("unknown flag {flag}"));
            }
        }
        Ok(case)
    }

    /// Flags that describe this case. Defaults are left out.
    pub fn flags(&self) -> Vec<String> {
        let mut flags = vec!["--seed".to_owned(), self.seed.to_string()];
        let mut flag = |name: &str, value: &str| flags.extend([name.to_owned(), value.to_owned()]);

        if self.profile != Profile::Swarm {
            flag("--profile", profile_name(self.profile));
        }
        if self.tier != Tier::Core {
            flag("--tier", self.tier.name());
        }
        for (name, value) in self.choices.flags() {
            flag(name, &value);
        }
        if let Some(name) = self.bug_name() {
            flag("--bug", name);
        }
        if let Some(mutant) = &self.mutant {
            flag("--plant", mutant);
        }
        if self.less != Reductions::default() {
            flag("--less", &self.less.to_string());
        }

        flags
    }

    fn bug_name(&self) -> Option<&'static str> {
        BUGS.iter().find(|(_, bug)| Some(*bug) == self.bug).map(|(name, _)| *name)
    }

    /// Command line that runs this case.
    pub fn command_line(&self) -> String {
        format!("cargo sim run {}", self.flags().join(" "))
    }

    /// Name of this case, for file names.
    pub fn name(&self) -> String {
        let tier = self.tier.name();
        let profile = profile_name(self.profile);

        let injected = self.bug_name().or(self.mutant.as_deref());
        let suffix = injected.map_or(String::new(), |name| format!("-{name}"));

        format!("{tier}-{profile}-{}{suffix}", self.seed)
    }
}

/// Parses a file of regression cases.
///
/// # Errors
/// A line is invalid. The error quotes it.
pub fn parse_seed_file(text: &str) -> Result<Vec<Case>, String> {
    text.lines().filter_map(|line| parse_seed_line(line).transpose()).collect()
}

/// Parses a line of a file of regression cases: a seed, `@` tags for its tier, profile, mutant and
/// reductions, and a description. `None` for a comment or an empty line.
pub(crate) fn parse_seed_line(line: &str) -> Result<Option<Case>, String> {
    let mut words = line.split_whitespace();
    let Some(seed) = words.next().filter(|_| !line.starts_with('#')) else { return Ok(None) };

    let seed = seed.parse().map_err(|error| format!("{line}: {error}"))?;
    let mut case = Case { seed, ..Case::default() };

    for tag in words.map_while(|word| word.strip_prefix('@')) {
        if let Some(name) = tag.strip_prefix("plant=") {
            case.mutant = Some(name.to_owned());
        } else if let Some(less) = tag.strip_prefix("less=") {
            case.less = Reductions::parse(less).map_err(|error| format!("{line}: {error}"))?;
        } else if tag == "cluster" {
            case.tier = Tier::Cluster;
        } else {
            case.profile = parse_profile(tag).ok_or(format!("{line}: no tier or profile {tag}"))?;
        }
    }
    Ok(Some(case))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_round_trips_through_flags() {
        let case = Case {
            tier: Tier::Cluster,
            profile: Profile::Storm,
            seed: 8,
            bug: None,
            mutant: Some("WatchSkips".to_owned()),
            choices: Choices::default(),
            less: Reductions { ops: Some(3), ..Reductions::default() },
        };
        let line = "--seed 8 --profile storm --tier cluster --plant WatchSkips --less ops=3";
        assert_eq!(case.flags().join(" "), line);
        assert_eq!(Case::from_flags(&case.flags()), Ok(case));
    }

    #[test]
    fn seed_file_tags_select_tier_profile_and_mutant() {
        let text = "# seeds\n7 once failed\n\n8 @cluster @storm @plant=BrandNew also @home\n";
        let seven = Case { seed: 7, ..Case::default() };
        let eight = Case {
            tier: Tier::Cluster,
            profile: Profile::Storm,
            seed: 8,
            mutant: Some("BrandNew".to_owned()),
            ..Case::default()
        };

        assert_eq!(parse_seed_file(text).unwrap(), [seven, eight]);
        assert!(parse_seed_file("9 @nowhere").is_err());
    }
}
