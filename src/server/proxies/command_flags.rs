//! The commands `nornd gateway` and `nornd grpc-proxy`: one table of flags each, with the error
//! messages of etcd's proxies. The server's [`Arguments`] splits their command lines.

use std::collections::BTreeSet;
use std::time::Duration;

use norn_go::{
    parse_boolean, parse_duration_ns, parse_int, parse_list, parse_uint, parse_unsigned_duration,
};

use super::error::{FlagError, ProxyError, ValueError};
use crate::config::flags::arguments::{Arguments, Syntax, UnexpectedArgument};
use crate::config::flags::{Flag, FlagKind, nearest_of};

/// Flags in CSV format, whose values add up if they are repeated.
const LISTS: [&str; 2] = ["endpoints", "listen-cipher-suites"];

/// A command's flag values, with defaults for those not given.
#[derive(Debug)]
pub(crate) struct CommandFlags {
    table: &'static [Flag],
    values: Vec<String>,
}

impl CommandFlags {
    /// Parses the flags of `start`.
    ///
    /// # Errors
    /// An unknown flag, or a missing or invalid value.
    pub(crate) fn parse(
        table: &'static [Flag],
        args: &[String],
    ) -> Result<CommandFlags, FlagError> {
        let mut values: Vec<String> = table.iter().map(|flag| flag.default.to_owned()).collect();
        let mut given = BTreeSet::new();

        let mut arguments = Arguments::new(Syntax::Cobra, args);
        while let Some(argument) = arguments.next_flag().map_err(unknown_argument)? {
            let Some(index) = table.iter().position(|flag| flag.name == argument.name) else {
                let nearest = nearest_of(argument.name, table.iter().map(|flag| flag.name));
                return Err(FlagError::Unknown { name: argument.name.to_owned(), nearest });
            };
            let flag = &table[index];
            let name = flag.name;

            // If a script's variable is empty, the next flag takes the place of the value.
            let value = arguments.value_of(argument, flag.kind);
            let value = value.filter(|value| !is_flag(table, value));
            let value = value.ok_or(FlagError::MissingValue { name })?;
            if let Some(source) = find_problem(flag, &value) {
                return Err(FlagError::InvalidValue { name, value, source });
            }

            let is_repeated = !given.insert(name);
            values[index] = if is_repeated && LISTS.contains(&name) {
                format!("{},{value}", values[index])
            } else {
                value
            };
        }
        Ok(CommandFlags { table, values })
    }

    pub(crate) fn str(&self, name: &str) -> &str {
        let index = self.table.iter().position(|flag| flag.name == name);
        &self.values[index.expect("flag is in the table")]
    }

    pub(crate) fn string(&self, name: &str) -> String {
        self.str(name).to_owned()
    }

    /// The items of a list, without whitespace around them and without empty ones.
    pub(crate) fn list(&self, name: &str) -> Vec<String> {
        let items = parse_list(self.str(name)).unwrap_or_default();
        let parts = items.iter().flat_map(|item| item.split(',')).map(str::trim);
        parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
    }

    pub(crate) fn bool(&self, name: &str) -> bool {
        parse_boolean(self.str(name)).unwrap_or(false)
    }

    /// A negative number counts as zero.
    pub(crate) fn uint(&self, name: &str) -> u64 {
        parse_uint(self.str(name)).unwrap_or(0)
    }

    /// A negative duration counts as zero.
    pub(crate) fn duration(&self, name: &str) -> Duration {
        parse_unsigned_duration(self.str(name)).unwrap_or_default()
    }
}

fn is_flag(table: &[Flag], argument: &str) -> bool {
    let name = argument.strip_prefix("--").and_then(|rest| rest.split('=').next());
    table.iter().any(|flag| Some(flag.name) == name)
}

fn unknown_argument(error: UnexpectedArgument<'_>) -> FlagError {
    let (UnexpectedArgument::NotAFlag(arg) | UnexpectedArgument::Malformed(arg)) = error;
    FlagError::UnknownArgument(arg.to_owned())
}

/// Why a value is invalid for a flag, if it is.
fn find_problem(flag: &Flag, value: &str) -> Option<ValueError> {
    match flag.kind {
        FlagKind::Bool => parse_boolean(value).err().map(ValueError::Bool),
        FlagKind::Duration if parse_duration_ns(value).is_none() => {
            parse_unsigned_duration(value).err().map(ValueError::Duration)
        }
        FlagKind::Int if parse_int(value).is_none() && parse_uint(value).is_none() => {
            Some(ValueError::Number)
        }
        FlagKind::Uint if parse_uint(value).is_none() => Some(ValueError::Number),
        _ if LISTS.contains(&flag.name) => parse_list(value).err().map(ValueError::List),
        _ => None,
    }
}

fn help(command: &str, about: &str, table: &[Flag]) -> String {
    let mut text = format!("{about}\n\nUsage:\n  nornd {command} start [flags]\n\nFlags:\n");
    for Flag { name, default, help, .. } in table {
        text += &format!("      --{name:<34} {help} (default {default:?})\n");
    }
    text
}

/// Extracts the subcommand: the first argument that is neither a flag nor a flag's value. Flags may
/// precede it. Returns the subcommand and the remaining arguments.
fn split_subcommand<'a>(table: &[Flag], args: &'a [String]) -> (Option<&'a str>, Vec<String>) {
    let takes_next = |arg: &str| {
        let name = arg.strip_prefix("--").filter(|name| !name.contains('='));
        let flag = name.and_then(|name| table.iter().find(|flag| flag.name == name));
        flag.is_some_and(|flag| flag.kind != FlagKind::Bool)
    };

    let mut is_value = false;
    let index = args.iter().position(|arg| {
        let is_command = !is_value && !arg.starts_with('-');
        is_value = !is_value && takes_next(arg);
        is_command
    });

    let mut rest = args.to_vec();
    let Some(index) = index else { return (None, rest) };
    rest.remove(index);
    (Some(&args[index]), rest)
}

/// Runs `nornd COMMAND start`. `args` are the arguments after `COMMAND`. Returns the exit code.
pub(crate) fn run(
    command: &str,
    about: &str,
    table: &'static [Flag],
    args: &[String],
    serve: impl FnOnce(CommandFlags) -> Result<(), ProxyError>,
) -> i32 {
    let asks_for_help = |arg: &String| arg == "--help" || arg == "-h";
    let (subcommand, flag_args) = split_subcommand(table, args);
    match subcommand {
        Some("start") if !args.iter().any(asks_for_help) => {}
        Some(subcommand) if subcommand != "start" && subcommand != "help" => {
            eprintln!(
                "Error: unknown command {subcommand:?} for \"etcd {command}\": it has only start"
            );
            return 1;
        }
        _ => {
            print!("{}", help(command, about, table));
            return 0;
        }
    }

    norn_go::exit_on_signals_as_init(norn_go::Handled::None);
    let flags = CommandFlags::parse(table, &flag_args);
    match flags.map_err(ProxyError::from).and_then(serve) {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("Error: {}", norn_go::hide_user_info(&error.to_string()));
            1
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[Flag] = &[
        Flag { name: "endpoints", kind: FlagKind::Text, default: "a,b", help: "" },
        Flag { name: "retry-delay", kind: FlagKind::Duration, default: "1m0s", help: "" },
        Flag { name: "debug", kind: FlagKind::Bool, default: "false", help: "" },
        Flag { name: "max-send-bytes", kind: FlagKind::Uint, default: "7", help: "" },
    ];

    fn parse(line: &str) -> Result<CommandFlags, FlagError> {
        let args = line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        CommandFlags::parse(TABLE, &args)
    }

    #[test]
    fn flags_may_precede_or_follow_the_subcommand() {
        for (line, command, rest) in [
            ("start --debug", Some("start"), "--debug"),
            ("--endpoints=a start --debug", Some("start"), "--endpoints=a --debug"),
            ("--endpoints start start", Some("start"), "--endpoints start"),
            ("--debug start", Some("start"), "--debug"),
            ("--debug", None, "--debug"),
            ("stop start", Some("stop"), "start"),
        ] {
            let args = line.split(' ').map(str::to_owned).collect::<Vec<_>>();
            let (found, flags) = split_subcommand(TABLE, &args);
            assert_eq!((found, flags.join(" ").as_str()), (command, rest), "{line}");
        }
    }

    #[test]
    fn parses_values_and_rejects_invalid_flags() {
        let flags = parse("--retry-delay 5s --debug").unwrap();
        assert_eq!(flags.list("endpoints"), ["a", "b"]);
        assert_eq!(flags.duration("retry-delay"), Duration::from_secs(5));
        assert_eq!((flags.bool("debug"), flags.uint("max-send-bytes")), (true, 7));
        for (line, text) in [
            ("--frobnicate", "unknown flag: --frobnicate"),
            ("--endpoint=x", "unknown flag: --endpoint (did you mean --endpoints?)"),
            ("--endpoints", "flag needs an argument: --endpoints"),
            ("x", "unknown argument \"x\""),
        ] {
            assert_eq!(parse(line).unwrap_err().to_string(), text);
        }
        for line in ["--retry-delay=soon", "--debug=maybe", "--max-send-bytes=-1"] {
            let (flag, value) = line.split_once('=').unwrap();
            let start = format!("invalid argument {value:?} for \"{flag}\" flag: ");
            assert!(parse(line).unwrap_err().to_string().starts_with(&start), "{line}");
        }
    }
}
