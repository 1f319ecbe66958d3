//! Flag parsing for `nornd gateway` and `nornd grpc-proxy`: one table each, with etcd's error
//! messages.

use std::time::Duration;

use norn_go::{parse_bool, parse_duration, parse_uint, quote};

use crate::config::flags::{Flag, Kind, nearest_of};

/// A command's flag values, with defaults for those not given.
#[derive(Debug)]
pub struct CommandFlags {
    table: &'static [Flag],
    values: Vec<String>,
}

impl CommandFlags {
    /// Parses the flags of `start`.
    ///
    /// # Errors
    /// A message for the user: an unknown flag, or a missing or invalid value.
    pub fn read(table: &'static [Flag], words: &[String]) -> Result<CommandFlags, String> {
        let mut values: Vec<String> = table.iter().map(|flag| flag.default.to_owned()).collect();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let said =
                word.strip_prefix("--").ok_or_else(|| format!("unknown argument {word:?}"))?;
            let (name, value) = match said.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (said, None),
            };
            let Some(place) = table.iter().position(|flag| flag.name == name) else {
                let names = table.iter().map(|flag| flag.name);
                let meant =
                    nearest_of(name, names).map(|meant| format!(" (did you mean --{meant}?)"));
                return Err(format!("unknown flag: --{name}{}", meant.unwrap_or_default()));
            };
            let value = match value {
                Some(value) => value,
                None if table[place].kind == Kind::Bool => "true".to_owned(),
                None => words
                    .next()
                    .cloned()
                    .ok_or_else(|| format!("flag needs an argument: --{name}"))?,
            };
            let problem = match table[place].kind {
                Kind::Bool => parse_bool(&value).err(),
                Kind::Duration => parse_duration(&value).err(),
                Kind::Uint if parse_uint(&value).is_none() => Some("not a number".to_owned()),
                _ => None,
            };
            if let Some(problem) = problem {
                let said = quote(value.as_bytes());
                return Err(format!("invalid argument {said} for \"--{name}\" flag: {problem}"));
            }
            values[place] = value;
        }
        Ok(CommandFlags { table, values })
    }

    pub fn text(&self, name: &str) -> &str {
        let place = self.table.iter().position(|flag| flag.name == name);
        &self.values[place.expect("flag is in the table")]
    }

    pub fn owned(&self, name: &str) -> String {
        self.text(name).to_owned()
    }

    /// Parses a comma-separated list, trimming whitespace and dropping empty items.
    pub fn list(&self, name: &str) -> Vec<String> {
        let parts = self.text(name).split(',').map(str::trim);
        parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
    }

    pub fn bool(&self, name: &str) -> bool {
        parse_bool(self.text(name)).unwrap_or(false)
    }

    pub fn uint(&self, name: &str) -> u64 {
        parse_uint(self.text(name)).unwrap_or(0)
    }

    pub fn duration(&self, name: &str) -> Duration {
        parse_duration(self.text(name)).unwrap_or_default()
    }
}

fn help(command: &str, about: &str, table: &[Flag]) -> String {
    let mut text = format!("{about}\n\nUsage:\n  etcd {command} start [flags]\n\nFlags:\n");
    for Flag { name, default, help, .. } in table {
        text += &format!("      --{name:<34} {help} (default {default:?})\n");
    }
    text
}

/// Extracts the subcommand: the first argument that is neither a flag nor a flag's value. Flags may
/// precede it. Returns the subcommand and the remaining arguments.
fn split<'a>(table: &[Flag], words: &'a [String]) -> (Option<&'a str>, Vec<String>) {
    let takes_next = |word: &str| {
        let name = word.strip_prefix("--").filter(|name| !name.contains('='));
        let flag = name.and_then(|name| table.iter().find(|flag| flag.name == name));
        flag.is_some_and(|flag| flag.kind != Kind::Bool)
    };
    let mut is_value = false;
    let place = words.iter().position(|word| {
        let is_command = !is_value && !word.starts_with('-');
        is_value = !is_value && takes_next(word);
        is_command
    });
    let mut rest = words.to_vec();
    place.map(|place| rest.remove(place));
    (place.map(|place| words[place].as_str()), rest)
}

/// Runs `nornd COMMAND start`. `args` are the arguments after `COMMAND`. Returns the exit code.
pub fn run(
    (command, about): (&str, &str),
    table: &'static [Flag],
    words: &[String],
    serve: impl FnOnce(CommandFlags) -> Result<(), String>,
) -> i32 {
    let asks_for_help = |word: &String| word == "--help" || word == "-h";
    let (word, said) = split(table, words);
    match word {
        Some("start") if !words.iter().any(asks_for_help) => {}
        Some(word) if word != "start" && word != "help" => {
            eprintln!("Error: unknown command {word:?} for \"etcd {command}\": it has only start");
            return 1;
        }
        _ => {
            print!("{}", help(command, about, table));
            return 0;
        }
    }
    match CommandFlags::read(table, &said).and_then(serve) {
        Ok(()) => 0,
        Err(error) => {
            eprintln!("Error: {error}");
            1
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[Flag] = &[
        Flag { name: "endpoints", kind: Kind::Text, default: "a,b", help: "" },
        Flag { name: "retry-delay", kind: Kind::Duration, default: "1m0s", help: "" },
        Flag { name: "debug", kind: Kind::Bool, default: "false", help: "" },
        Flag { name: "max-send-bytes", kind: Kind::Uint, default: "7", help: "" },
    ];

    fn read(line: &str) -> Result<CommandFlags, String> {
        let words = line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        CommandFlags::read(TABLE, &words)
    }

    #[test]
    fn flags_stand_on_both_sides_of_the_command() {
        for (line, command, rest) in [
            ("start --debug", Some("start"), "--debug"),
            ("--endpoints=a start --debug", Some("start"), "--endpoints=a --debug"),
            ("--endpoints start start", Some("start"), "--endpoints start"),
            ("--debug start", Some("start"), "--debug"),
            ("--debug", None, "--debug"),
            ("stop start", Some("stop"), "start"),
        ] {
            let words = line.split(' ').map(str::to_owned).collect::<Vec<_>>();
            let (found, flags) = split(TABLE, &words);
            assert_eq!((found, flags.join(" ").as_str()), (command, rest), "{line}");
        }
    }

    #[test]
    fn forms_and_refusals() {
        let flags = read("--retry-delay 5s --debug").unwrap();
        assert_eq!(flags.list("endpoints"), ["a", "b"]);
        assert_eq!(flags.duration("retry-delay"), Duration::from_secs(5));
        assert_eq!((flags.bool("debug"), flags.uint("max-send-bytes")), (true, 7));
        for (line, text) in [
            ("--frobnicate", "unknown flag: --frobnicate"),
            ("--endpoint=x", "unknown flag: --endpoint (did you mean --endpoints?)"),
            ("--endpoints", "flag needs an argument: --endpoints"),
            ("x", "unknown argument \"x\""),
        ] {
            assert_eq!(read(line).unwrap_err(), text);
        }
        for line in ["--retry-delay=soon", "--debug=maybe", "--max-send-bytes=-1"] {
            let (flag, value) = line.split_once('=').unwrap();
            let start = format!("invalid argument {value:?} for \"{flag}\" flag: ");
            assert!(read(line).unwrap_err().starts_with(&start), "{line}");
        }
    }
}
