//! Code shared by the command line tools: flags and help, exit codes, shell completion, log lines,
//! tables and temporary files. It has no network code.

pub mod exit;
pub mod flags;
pub mod log;
mod os;
pub mod program;
pub mod range;
pub mod stdin;
pub mod table;
pub mod temporary;

/// Versions that the programs report: that of etcd's tools, and that of the API.
pub const VERSION: &str = "3.7.5";
pub const API_VERSION: &str = "3.7";
