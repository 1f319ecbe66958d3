//! The command line: its grammar, the arguments that commands share, and the output formats.

pub(crate) mod arguments;
pub mod flag_defaults;
pub(crate) mod output;
