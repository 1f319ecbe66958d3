//! The commands, one file each, and the dispatch table.

mod diff;
mod follow;
mod list;
mod print;
mod restore;
mod status;
mod undo;
mod verify;

use norn_command::completion;
use norn_command::exit::CommandResult;
use norn_command::flags::{CliSpec, CommandLine};

use crate::arguments::Arguments;

pub(crate) async fn run(spec: &CliSpec, line: &CommandLine) -> CommandResult {
    let args = &Arguments::new(line)?;
    if matches!(line.path[..], ["options" | "version"]) {
        line.limit_arguments(0)?;
    }

    match line.path[..] {
        ["follow"] => return follow::run(args).await,
        ["status"] => return status::run(args).await,
        ["list"] => return list::run(args).await,
        ["restore"] => return restore::run(args).await,
        ["verify"] => return verify::run(args).await,
        ["diff"] => return diff::run(args).await,
        ["undo"] => return undo::run(args).await,
        ["completion"] => return completion::run(spec, line),
        ["options"] => print!("{}", spec.global_options_help()),
        ["version"] => println!("{} version: {}", spec.program, env!("CARGO_PKG_VERSION")),
        _ => print!("{}", spec.root_help()),
    }
    Ok(())
}
