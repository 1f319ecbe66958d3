//! The context that every command gets.

use norn_command::exit::CommandResult;
use norn_command::flags::{CliSpec, CommandLine};

use crate::connect::{Client, Config};
use crate::print::Printer;

/// Context of a command: its parsed command line, a printer, and connection options.
pub struct Context {
    pub grammar: CliSpec,
    pub line: CommandLine,
    pub printer: Printer,
    pub config: Config,
}

impl Context {
    /// Creates a client for the configured endpoints and authenticates. If that fails, the exit
    /// code is 2.
    pub async fn client(&self) -> CommandResult<Client> {
        Client::new(&self.config).await
    }

    /// Like [`Context::client`], for commands to which etcdctl does not apply `--command-timeout`.
    pub(crate) async fn long_running_client(&self) -> CommandResult<Client> {
        Ok(self.client().await?.with_unlimited_calls())
    }
}
