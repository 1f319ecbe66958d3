//! The commands of `norn-sim`: finding failing seeds, and shrinking them.

mod args;
#[cfg(madsim)]
pub mod cluster_program;
pub mod command;
#[path = "../../src/server/build/commit.rs"]
mod commit;
mod conditions;
pub(crate) mod coverage;
pub(crate) mod launch;
pub(crate) mod mutant_list;
pub(crate) mod mutants;
mod parallel;
pub(crate) mod progress;
mod regressions;
mod results;
pub mod runner;
pub(crate) mod shrink;

use std::path::Path;
use std::sync::LazyLock;

/// The commit that this program was built from.
fn built_commit() -> &'static str {
    static COMMIT: LazyLock<Option<String>> = LazyLock::new(commit_of_debug_build);

    COMMIT.as_deref().unwrap_or(env!("NORN_BUILD_COMMIT"))
}

/// A debug build records no commit. But if cargo has started this program, it has just built it
/// from the commit that is checked out.
fn commit_of_debug_build() -> Option<String> {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let is_started_by_cargo = std::env::var_os("CARGO_MANIFEST_DIR")? == package;
    if !is_started_by_cargo || env!("NORN_BUILD_COMMIT") != "unknown" {
        return None;
    }

    commit::checked_out(package)
}
