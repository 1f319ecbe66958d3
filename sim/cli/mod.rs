//! The commands of `norn-sim`: finding failing seeds, and shrinking them.

mod args;
pub mod case_result;
#[cfg(madsim)]
pub mod cluster_program;
pub mod command;
mod conditions;
pub mod coverage;
pub mod failure_file;
pub mod launch;
pub(crate) mod mutant_list;
pub mod mutants;
mod parallel;
pub mod progress;
mod regressions;
pub mod runner;
pub mod shrink;
