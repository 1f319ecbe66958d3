//! The command lines of the tools, with the syntax of etcd's: flags in any position, abbreviated
//! commands, and an environment variable for each global flag.
//!
//! A tool describes its commands as data, in a [`CliSpec`]. clap parses them, and writes their
//! help, completion and man pages.

mod environment;
mod grammar;
mod line;
mod parse;
mod spec;

pub use line::CommandLine;
pub use parse::ParseOutcome;
pub use spec::{CliSpec, CommandSpec, Flag, FlagKind, flag, with_short};
