//! The mutants that the patches in `sim/mutants` define.

use std::sync::Arc;

use norn_mutate::{Detector, Patch};
use prost_reflect::DescriptorPool;

use crate::run_plan::case::{Case, Tier};
use crate::run_plan::profile::Profile;

pub(crate) struct Mutant {
    pub(crate) name: String,
    pub(crate) patch: Arc<Patch>,
}

impl Mutant {
    pub(crate) fn is_detected_by(&self, detector: Detector) -> bool {
        self.patch.detector == Some(detector)
    }

    /// Whether `--plant` selects it. The name of a patch selects all mutants that it generates.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        self.name == name || self.patch.mutant.as_deref() == Some(name)
    }

    /// The kind of case that must find it.
    pub(crate) fn case(&self, seed: u64) -> Result<Case, String> {
        let tier = if self.is_detected_by(Detector::Cluster) { Tier::Cluster } else { Tier::Core };
        let mutant = Some(self.name.clone());
        let mut case = Case { tier, seed, profile: Profile::Storm, mutant, ..Case::default() };

        for (flag, value) in [("--profile", &self.patch.profile), ("--less", &self.patch.less)] {
            let Some(value) = value else { continue };
            case.apply_flag(flag, || Ok(value.clone()))
                .map_err(|error| format!("the patch of {}: {error}", self.name))?;
        }
        Ok(case)
    }
}

pub(crate) fn all() -> Result<Vec<Mutant>, String> {
    let mut mutants = Vec::new();

    for patch in norn_mutate::load().map_err(|error| error.to_string())? {
        let patch = Arc::new(patch);
        let Some(name) = &patch.mutant else { continue };

        let names = if patch.for_each_method {
            method_names().iter().map(|method| format!("{name}.{method}")).collect()
        } else {
            vec![name.clone()]
        };
        mutants.extend(names.into_iter().map(|name| Mutant { name, patch: Arc::clone(&patch) }));
    }
    Ok(mutants)
}

pub(crate) fn find(name: &str) -> Result<Mutant, String> {
    let mutant = all()?.into_iter().find(|mutant| mutant.name == name);

    mutant.ok_or(format!("no planted bug {name}: each is named after a file in sim/mutants"))
}

/// Enables a mutant in this process, if one is named.
pub(crate) fn enable(name: Option<&str>) -> Result<(), String> {
    let Some(name) = name else { return Ok(()) };
    if !norn_planted::is_switchable() {
        return Err("this build has no mutants: use `cargo sim run --plant`".to_owned());
    }

    norn_planted::enable(Some(&find(name)?.name));
    Ok(())
}

/// The methods of all of etcd's services.
fn method_names() -> Vec<String> {
    let pool = DescriptorPool::decode(norn_proto::DESCRIPTORS).expect("etcd's descriptors");
    let mut names = Vec::new();

    for service in pool.services() {
        if ["etcdserverpb", "v3lockpb", "v3electionpb"].contains(&service.package_name()) {
            names.extend(service.methods().map(|method| method.name().to_owned()));
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run_plan::case::parse_seed_file;

    #[test]
    fn every_patch_names_a_valid_case() {
        for mutant in all().unwrap() {
            mutant.case(0).unwrap();
        }
    }

    #[test]
    fn a_patch_generates_a_mutant_for_each_method() {
        for name in ["MethodFails.Put", "MethodFails.Snapshot", "MethodFails.Campaign"] {
            assert!(find(name).unwrap().is_named("MethodFails"));
        }
        assert!(find("MethodFails.Frobnicate").is_err());
    }

    #[test]
    fn every_regression_case_has_a_mutant() {
        for case in parse_seed_file(include_str!("../seeds.txt")).unwrap() {
            let name = case.mutant.as_deref().expect("a case without a mutant cannot fail");
            find(name).unwrap();
        }
    }
}
