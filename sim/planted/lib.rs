//! The run-time switch that enables one mutant.
//!
//! A mutant is a deliberate bug that the simulator or a fuzz target must detect. The production
//! crates do not depend on this crate: `norn-mutate` applies the edits in `sim/mutants` to a copy
//! of the workspace, and only that copy has switches. All of them are off, except the one that
//! [`enable`] or the variable `NORN_PLANT` names. So a single build serves every mutant.
//!
//! This crate has no list of the mutants, so a new one rebuilds only the crate that it changes.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// Whether a mutant is enabled. Always false outside the mutated copy.
///
/// A patch that generates one mutant for each method gives that method as a second argument.
#[macro_export]
macro_rules! mutant {
    ($mutant:ident) => {
        $crate::is_enabled(const { $crate::switch_of(stringify!($mutant)) })
    };
    ($mutant:ident, $method:expr) => {
        $crate::is_enabled($crate::switch_of(&format!("{}.{}", stringify!($mutant), $method)))
    };
}

/// The switch of the enabled mutant.
static ENABLED: LazyLock<AtomicU64> = LazyLock::new(|| {
    let name = mutant_in_env("NORN_PLANT").filter(|_| is_switchable());

    AtomicU64::new(name.as_deref().map_or(NO_SWITCH, switch_of))
});
const NO_SWITCH: u64 = 0;

/// Whether this is a build of the mutated copy.
pub const fn is_switchable() -> bool {
    cfg!(feature = "switch")
}

/// Enables one mutant in the whole process, and disables all others.
///
/// # Panics
/// If this is not a build of the mutated copy, where the call would have no effect.
pub fn enable(name: Option<&str>) {
    assert!(is_switchable(), "this build has no mutants: see docs/internals/simulator/mutants.md");

    set_switch(name);
}

fn set_switch(name: Option<&str>) {
    let switch = name.map_or(NO_SWITCH, switch_of);
    ENABLED.store(switch, Ordering::SeqCst);
}

/// Enables the mutant that an environment variable names, if it is set.
///
/// # Panics
/// If there is no such mutant, or this is not a build of the mutated copy.
pub fn enable_from_env(variable: &str) {
    if let Some(name) = mutant_in_env(variable) {
        enable(Some(&name));
    }
}

fn mutant_in_env(variable: &str) -> Option<String> {
    let name = std::env::var(variable).ok()?;

    assert!(has_patch(&name), "{variable}={name}: no such mutant in sim/mutants");
    Some(name)
}

/// Whether a folder of `sim/mutants` has a file that is named after a mutant.
fn has_patch(name: &str) -> bool {
    let (patch_name, _method) = name.split_once('.').unwrap_or((name, ""));
    let wanted = format!("{patch_name}.toml");
    let list = |dir: PathBuf| dir.read_dir().into_iter().flatten().flatten();

    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../mutants");
    let mut files = list(root).flat_map(|folder| list(folder.path()));
    files.any(|file| {
        file.file_name().to_string_lossy().replace('_', "").eq_ignore_ascii_case(&wanted)
    })
}

/// The number that stands for a mutant's name: its FNV-1a hash, computed by the compiler.
#[doc(hidden)]
pub const fn switch_of(name: &str) -> u64 {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    let mut rest = name.as_bytes();

    while let [byte, later @ ..] = rest {
        hash = (hash ^ *byte as u64).wrapping_mul(0x0100_0000_01b3);
        rest = later;
    }
    hash
}

#[doc(hidden)]
#[inline]
pub fn is_enabled(switch: u64) -> bool {
    ENABLED.load(Ordering::Relaxed) == switch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mutant_exists_if_it_has_a_patch() {
        assert!(has_patch("VoteTwice"));
        assert!(has_patch("MethodFails.Put"));
        assert!(!has_patch("VoteThrice"));
    }

    #[test]
    fn only_the_enabled_mutant_is_on() {
        assert!(!mutant!(SyncIgnored));

        set_switch(Some("SyncIgnored"));
        assert!(mutant!(SyncIgnored));
        assert!(!mutant!(VoteTwice));

        set_switch(Some("MethodFails.Put"));
        assert!(mutant!(MethodFails, "Put"));
        assert!(!mutant!(MethodFails, "Range"));

        set_switch(None);
        assert!(!mutant!(SyncIgnored));
    }
}
