//! The commands of `norn-sim`: finding failing seeds, and shrinking them.

mod args;
#[cfg(madsim)]
pub mod cluster_program;
pub mod command;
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

/// The commit that this program was built from.
const COMMIT: &str = env!("NORN_BUILD_COMMIT");
