//! Deprecated names from earlier releases.

#![allow(deprecated)]

mod catalogue;

use std::sync::LazyLock;

pub use catalogue::{Detector, Mutant};

norn_alias::reexport! { Hunt = crate::Detector }
norn_alias::reexport! { Bug = crate::Mutant }

#[deprecated(note = "renamed to `mutant!`")]
#[macro_export]
macro_rules! planted {
    ($mutant:ident) => {
        $crate::mutant!($mutant)
    };
}

mod methods {
    norn_alias::method! { crate::Mutant: hunt = detector(self: Self) -> crate::Detector }
}

#[deprecated(note = "use `enable`")]
pub fn only(mutant: Option<Mutant>) {
    crate::enable(mutant.map(Mutant::name));
}

#[deprecated(note = "use `mutant!`")]
pub fn is_on(mutant: Mutant) -> bool {
    crate::is_enabled(crate::switch_of(mutant.name()))
}

/// Whether `NORN_REVERT` names this fix.
#[deprecated(note = "use `mutant!`")]
pub fn is_reverted(fix: &str) -> bool {
    static REVERTED: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("NORN_REVERT").ok());

    REVERTED.as_deref() == Some(fix)
}

/// The name that a mutant has now. Scripts and saved cases may have an earlier one.
#[doc(hidden)]
pub fn current_name(name: &str) -> &str {
    Mutant::from_name(name).map_or(name, |mutant| mutant.name())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn current_and_earlier_names_select_the_same_mutant() {
        for &mutant in Mutant::ALL {
            assert_eq!(Mutant::from_name(mutant.name()), Some(mutant));
            assert_eq!(current_name(&format!("{mutant:?}")), mutant.name());
        }
        assert_eq!(Mutant::AnswerAstray.name(), "ResponseMisrouted");
    }
}
