//! The context that every command gets.

use norn_command::exit::Outcome;
use norn_command::flags::{Grammar, Line};

use crate::connect::{Client, Config};
use crate::print::Printer;

/// Context of a command: its parsed command line, a printer, and connection options.
pub struct Context {
    pub grammar: Grammar,
    pub line: Line,
    pub printer: Printer,
    pub config: Config,
}

impl Context {
    /// Creates a client for the configured endpoints and authenticates. If that fails, the exit
    /// code is 2.
    pub async fn client(&self) -> Outcome<Client> {
        Client::new(&self.config).await
    }
}
