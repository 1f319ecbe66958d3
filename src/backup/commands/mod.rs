//! The commands, one file each, and the dispatch table.

mod diff;
mod follow;
mod list;
mod print;
mod restore;
mod status;
mod undo;
mod verify;

use norn_command::exit::CommandResult;
use norn_command::flags::{CliSpec, CommandLine};

use crate::arguments::Arguments;

pub(crate) async fn run(spec: &CliSpec, line: &CommandLine) -> CommandResult {
    let args = &Arguments::new(line)?;

    match line.path[..] {
        ["follow"] => follow::run(args).await,
        ["status"] => status::run(args).await,
        ["list"] => list::run(args).await,
        ["restore"] => restore::run(args).await,
        ["verify"] => verify::run(args).await,
        ["diff"] => diff::run(args).await,
        ["undo"] => undo::run(args).await,
        _ => {
            line.limit_arguments(0)?;
            println!("{} version: {}", spec.program, env!("CARGO_PKG_VERSION"));
            Ok(())
        }
    }
}
