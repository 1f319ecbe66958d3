//! `nornctl`: etcdctl's commands, flags, environment, output and exit codes.

mod moved_commands;

use norn_command::exit::{CommandError, CommandResult};
use norn_command::flags::ParseOutcome;
use norn_ctl::commands::{Context, grammar, run};
use norn_ctl::connect::Config;
use norn_ctl::print::Printer;
use norn_go as go;

/// Commands whose arguments are keys and values, and so may be any bytes.
const BINARY_ARG_COMMANDS: [&[&str]; 10] = [
    &["get"],
    &["put"],
    &["del"],
    &["ls"],
    &["du"],
    &["watch"],
    &["lock"],
    &["elect"],
    &["role", "grant-permission"],
    &["role", "revoke-permission"],
];

fn main() {
    norn_ctl::commands::lock::supervisor::run_if_requested();

    // Arguments are not checked for UTF-8 here, because keys and values may be any bytes.
    norn_command::program::run_with(&go::escaped_arguments(), "nornctl", "etcdctl", run_command);
}

fn run_command(program: &str, args: &[String]) -> CommandResult {
    let grammar = grammar(program);

    let parsed = grammar.parse(args, &grammar.env_vars()?);
    if !matches!(parsed, Ok(ParseOutcome::Run(_))) {
        moved_commands::forward(&grammar, args)?;
    }
    let mut line = match parsed? {
        ParseOutcome::Help(text) => {
            print!("{text}");
            return Ok(());
        }
        ParseOutcome::Run(line) => line,
    };
    line.require_utf8(BINARY_ARG_COMMANDS.contains(&&line.path[..]))?;

    match line.path[..] {
        ["lock" | "elect"] => go::exit_on_signals_as_init(go::Handled::Shutdown),
        // This command handles signals itself, to remove its temporary file first.
        ["snapshot", "save"] => {}
        _ => go::exit_on_signals_as_init(go::Handled::None),
    }

    let printer = Printer::new(line.text("write-out"), line.bool("hex"))?;
    if line.bool("debug") {
        for flag in grammar.globals {
            let name = flag.name.to_uppercase().replace('-', "_");
            eprintln!("ETCDCTL_{name}={}", without_secret(flag.name, line.text(flag.name)));
        }
    }

    let config = Config::from_line(&line)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CommandError::new(norn_command::exit::ERROR, error))?;
    let result = runtime.block_on(run(Context { grammar, line, printer, config }));
    // A read of stdin may still block in the background. It must not delay the exit.
    runtime.shutdown_background();
    result
}

/// The value of a global flag, as `--debug` may print it. Such output ends up in bug reports.
fn without_secret(flag: &str, value: &str) -> String {
    match (flag, value.split_once(':')) {
        ("password" | "auth-jwt-token", _) if !value.is_empty() => "***".to_owned(),
        ("user", Some((name, _))) => format!("{name}:***"),
        _ => norn_go::hide_user_info(value),
    }
}
