//! The catalogue of mutants, and the run-time switch that selects one.
//!
//! A mutant is a deliberate bug that the simulator or a fuzz target must detect. The production
//! crates do not depend on this crate: `norn-mutate` applies the edits in `sim/mutants` to a copy
//! of the workspace, and only that copy has switches. All of them are off until [`only`] enables
//! one, so a single build serves every mutant.

mod catalogue;
mod compat;

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

pub use catalogue::{Detector, Mutant};
#[allow(deprecated)]
pub use compat::*;

/// Whether a mutant is enabled. Always false outside the mutated copy.
#[macro_export]
macro_rules! mutant {
    ($mutant:ident) => {
        $crate::is_on($crate::Mutant::$mutant)
    };
}

/// One plus the index of the enabled mutant in the catalogue, or 0 for none.
static ENABLED: AtomicU16 = AtomicU16::new(0);

/// Whether this is a build of the mutated copy.
pub const fn is_switchable() -> bool {
    cfg!(feature = "switch")
}

/// Enables one mutant in the whole process, and disables all others.
///
/// # Panics
/// If this is not a build of the mutated copy, where the call would have no effect.
pub fn only(mutant: Option<Mutant>) {
    assert!(is_switchable(), "this build has no mutants: see docs/internals/simulator/mutants.md");
    ENABLED.store(mutant.map_or(0, |mutant| mutant as u16 + 1), Ordering::SeqCst);
}

/// Enables the mutant that an environment variable names, if it is set.
///
/// # Panics
/// If there is no such mutant, or this is not a build of the mutated copy.
pub fn enable_from_env(variable: &str) {
    let Ok(name) = std::env::var(variable) else { return };
    let mutant = Mutant::from_name(&name);
    assert!(mutant.is_some(), "{variable}={name}: no such mutant in sim/planted/catalogue.rs");
    only(mutant);
}

/// Whether `NORN_REVERT` names this fix. Its patch is in `sim/mutants/reverted`.
pub fn is_reverted(fix: &str) -> bool {
    static REVERTED: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("NORN_REVERT").ok());
    REVERTED.as_deref() == Some(fix)
}

/// Whether a mutant is enabled; see [`mutant!`].
#[inline]
pub fn is_on(mutant: Mutant) -> bool {
    ENABLED.load(Ordering::Relaxed) == mutant as u16 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutants_are_disabled_by_default() {
        assert!(!mutant!(SyncIgnored));
        if is_switchable() {
            only(Some(Mutant::SyncIgnored));
            assert!(mutant!(SyncIgnored));
            only(None);
            assert!(!mutant!(SyncIgnored));
        }
    }

    #[test]
    fn current_and_earlier_names_select_the_same_mutant() {
        for &mutant in Mutant::ALL {
            assert_eq!(Mutant::from_name(mutant.name()), Some(mutant));
            assert_eq!(Mutant::from_name(&format!("{mutant:?}")), Some(mutant));
        }
        assert_eq!(Mutant::AnswerAstray.name(), "ResponseMisrouted");
    }

    #[test]
    fn every_mutant_has_a_description_and_an_origin() {
        for bug in Mutant::ALL {
            assert!(bug.cause().ends_with('.'), "{}", bug.name());
            assert!(!bug.origin().is_empty(), "{}", bug.name());
        }
    }
}
