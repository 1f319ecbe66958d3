//! An experiment: a case, and the mutant under which it runs.
//!
//! A mutant is a property of the program that runs a case, and is known by its name. The released
//! [`Case`] can name only the mutants of version 0.3.0, so its field is converted here.

use super::case::{Case, parse_seed_line};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Experiment {
    /// Its field `plant` is always `None`.
    pub(crate) case: Case,
    pub(crate) mutant: Option<String>,
}

#[allow(deprecated)]
impl Experiment {
    /// `mutant` takes precedence over a mutant that the case names.
    pub(crate) fn new(case: &Case, mutant: Option<&str>) -> Experiment {
        let mutant = mutant.or(case.plant.map(norn_planted::Mutant::name));

        Experiment { case: Case { plant: None, ..case.clone() }, mutant: mutant.map(str::to_owned) }
    }

    /// The case with its mutant, for the functions of version 0.3.0.
    pub(crate) fn into_released(self) -> Result<Case, String> {
        let Some(name) = self.mutant else { return Ok(self.case) };

        match norn_planted::Mutant::from_name(&name) {
            Some(mutant) => Ok(Case { plant: Some(mutant), ..self.case }),
            None => Err(format!("no planted bug {name}")),
        }
    }
}

impl Experiment {
    /// Like [`Case::apply_flag`], but `--plant` takes any name.
    pub(crate) fn apply_flag(
        &mut self,
        flag: &str,
        value: impl FnOnce() -> Result<String, String>,
    ) -> Result<bool, String> {
        if flag != "--plant" {
            return self.case.apply_flag(flag, value);
        }

        self.mutant = Some(norn_planted::current_name(&value()?).to_owned());
        Ok(true)
    }

    pub(crate) fn flags(&self) -> Vec<String> {
        let mut flags = self.case.flags();
        if let Some(mutant) = &self.mutant {
            flags.extend(["--plant".to_owned(), mutant.clone()]);
        }
        flags
    }

    pub(crate) fn command_line(&self) -> String {
        format!("cargo sim run {}", self.flags().join(" "))
    }

    /// A name for files.
    pub(crate) fn name(&self) -> String {
        match &self.mutant {
            Some(mutant) => format!("{}-{mutant}", self.case.name()),
            None => self.case.name(),
        }
    }

    /// Parses a line of a file of regression cases. `None` for a comment or an empty line.
    pub(crate) fn parse_line(line: &str) -> Result<Option<Experiment>, String> {
        let parsed = parse_seed_line(line)?;

        Ok(parsed.map(|(case, mutant)| Experiment::new(&case, mutant)))
    }

    pub(crate) fn parse_file(text: &str) -> Result<Vec<Experiment>, String> {
        text.lines().filter_map(|line| Experiment::parse_line(line).transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run_plan::case::Tier;
    use crate::run_plan::profile::Profile;

    #[test]
    fn seed_file_tags_select_tier_profile_and_mutant() {
        let text = "# seeds\n7 once failed\n\n8 @cluster @storm @plant=BrandNew also @home\n";
        let seven = Case { seed: 7, ..Case::default() };
        let eight = Case { tier: Tier::Cluster, profile: Profile::Storm, seed: 8, ..seven.clone() };

        let expected = [Experiment::new(&seven, None), Experiment::new(&eight, Some("BrandNew"))];
        assert_eq!(Experiment::parse_file(text).unwrap(), expected);
        assert!(Experiment::parse_file("9 @nowhere").is_err());
    }

    #[test]
    fn an_earlier_name_of_a_mutant_is_accepted() {
        let experiment = Experiment::parse_line("1 @plant=AnswerAstray").unwrap().unwrap();

        assert_eq!(experiment.command_line(), "cargo sim run --seed 1 --plant ResponseMisrouted");
    }
}
