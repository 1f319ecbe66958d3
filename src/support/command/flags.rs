//! Command line parsing: long options in any position, abbreviated command names, and an
//! environment variable for each global flag.
//!
//! Commands are described as data in `flag_defaults.rs`. This file finds the command, reads its
//! flags and arguments, and writes help.

use std::collections::BTreeMap;
use std::error::Error;
use std::slice;
use std::time::Duration;

use norn_go as go;

use crate::exit::{self, CommandError, CommandResult};
use crate::{examples, log};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlagKind {
    Bool,
    Int,
    Text,
    Time,
    /// A list in CSV format. Repeating the flag appends to it.
    List,
    /// A text that may be given several times. [`CommandLine::occurrences`] has all values.
    Repeated,
}

#[derive(Debug)]
pub struct Flag {
    pub name: &'static str,
    pub short: Option<char>,
    pub kind: FlagKind,
    pub default: &'static str,
    pub about: &'static str,
}

pub const fn flag(
    name: &'static str,
    kind: FlagKind,
    default: &'static str,
    about: &'static str,
) -> Flag {
    Flag { name, short: None, kind, default, about }
}

pub const fn with_short(short: char, flag: Flag) -> Flag {
    Flag { short: Some(short), ..flag }
}

#[derive(Debug)]
pub struct CommandSpec {
    pub name: &'static str,
    /// The text after the name in the usage line.
    pub usage: &'static str,
    pub about: &'static str,
    pub group: &'static str,
    pub flags: &'static [Flag],
    pub subs: &'static [CommandSpec],
}

/// A parsed command line.
#[derive(Debug, Clone)]
pub struct CommandLine {
    /// Full names of the command and its parents.
    pub path: Vec<&'static str>,
    pub args: Vec<String>,
    /// The number of `args` before `--`, if there is one.
    pub dash_at: Option<usize>,
    values: BTreeMap<&'static str, String>,
    /// Every value of every flag, in order.
    occurrences: Vec<(&'static str, String)>,
    defaults: BTreeMap<&'static str, &'static str>,
}

#[derive(Debug)]
pub enum ParseOutcome {
    Run(CommandLine),
    /// A help text for stdout. The exit code is 0.
    Help(String),
}

impl CommandLine {
    /// Whether the flag was given, on the command line or in the environment.
    pub fn is_set(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    pub fn text(&self, name: &str) -> &str {
        match self.values.get(name) {
            Some(value) => value,
            None => self.defaults.get(name).copied().unwrap_or_default(),
        }
    }

    // Values were validated during parsing. The fallbacks below only apply to flags with an empty
    // default.
    pub fn bool(&self, name: &str) -> bool {
        go::parse_boolean(self.text(name)).unwrap_or(false)
    }

    pub fn int(&self, name: &str) -> i64 {
        let text = self.text(name);
        go::parse_int(text).or_else(|| text.parse().ok()).unwrap_or(0)
    }

    /// The value of an integer flag that is unsigned in etcd's tools.
    ///
    /// # Errors
    /// The value is negative.
    pub fn uint(&self, name: &str) -> CommandResult<u64> {
        u64::try_from(self.int(name)).or_else(|_| {
            let value = go::quote(self.text(name).as_bytes());
            exit::failed(format!(
                "invalid argument {value} for \"--{name}\" flag: must not be negative"
            ))
        })
    }

    /// The value of a duration flag. A negative one counts as zero.
    pub fn duration(&self, name: &str) -> Duration {
        go::parse_unsigned_duration(self.text(name)).unwrap_or_default()
    }

    pub fn list(&self, name: &str) -> Vec<String> {
        self.text(name).split(',').map(|item| item.trim().to_owned()).collect()
    }

    /// Each value of a repeated flag. They may contain commas, and are still escaped.
    pub fn occurrences(&self, name: &str) -> Vec<&str> {
        let matching = self.occurrences.iter().filter(|(flag, _)| *flag == name);
        matching.map(|(_, value)| value.as_str()).collect()
    }

    /// Refuses the arguments after the first `count_max`.
    ///
    /// # Errors
    /// There is such an argument. The message names it.
    pub fn limit_arguments(&self, count_max: usize) -> CommandResult {
        let Some(extra) = self.args.get(count_max) else { return Ok(()) };

        let extra = go::quote(&go::unescape_bytes(extra));
        let command = self.path.join(" ");
        exit::bad_args(match count_max {
            0 => format!("unexpected argument {extra}: {command} takes none"),
            _ => format!(
                "unexpected argument {extra}: {command} takes at most {count_max}. Text with \
                 spaces needs quotes"
            ),
        })
    }

    /// Refuses a flag of the command that has two values, of which one would be ignored. A global
    /// flag keeps its last value, because aliases and scripts for etcdctl override them.
    fn reject_repeated(&self, spec: &CommandSpec) -> CommandResult {
        let has_one_value =
            |flag: &&Flag| !matches!(flag.kind, FlagKind::List | FlagKind::Repeated);

        for Flag { name, .. } in spec.flags.iter().filter(has_one_value) {
            if self.occurrences(name).iter().any(|value| *value != self.text(name)) {
                return exit::bad_args(format!("--{name} is given with two values: keep one"));
            }
        }
        Ok(())
    }

    /// Unescapes the flag values and checks that they are UTF-8. Does the same for the arguments
    /// unless `takes_bytes` is set.
    ///
    /// # Errors
    /// A value or an argument is not UTF-8. The message names it.
    pub fn require_utf8(&mut self, takes_bytes: bool) -> CommandResult {
        let unescape = |word: &mut String, what: &str| {
            match String::from_utf8(go::unescape_bytes(word)) {
                Ok(text) => *word = text,
                Err(error) => {
                    let shown = go::quote(error.as_bytes());
                    return exit::bad_args(format!("{what} is not UTF-8 text: {shown}"));
                }
            }
            Ok(())
        };

        for (name, value) in &mut self.values {
            unescape(value, &format!("--{name}"))?;
        }
        if !takes_bytes {
            for (index, word) in self.args.iter_mut().enumerate() {
                unescape(word, &format!("argument {}", index + 1))?;
            }
        }
        Ok(())
    }

    fn set(&mut self, flag: &Flag, value: &str) -> Result<(), Box<dyn Error>> {
        match flag.kind {
            FlagKind::Bool => {
                go::parse_boolean(value)?;
            }
            // The stricter parsers provide Go's error messages.
            FlagKind::Int if go::parse_int(value).is_none() => {
                go::parse_int_radix(value, 10)?;
            }
            FlagKind::Time if go::parse_duration_ns(value).is_none() => {
                go::parse_unsigned_duration(value)?;
            }
            FlagKind::Int
            | FlagKind::Time
            | FlagKind::Text
            | FlagKind::List
            | FlagKind::Repeated => {}
        }

        let name = flag.name;
        self.occurrences.push((name, value.to_owned()));
        let value = match flag.kind {
            FlagKind::List => go::parse_list(value)?.join(","),
            _ => value.to_owned(),
        };
        match self.values.get_mut(name) {
            Some(old) if flag.kind == FlagKind::List => {
                old.push(',');
                old.push_str(&value);
            }
            _ => {
                self.values.insert(name, value);
            }
        }
        Ok(())
    }
}

/// All commands and global flags of a program.
pub struct CliSpec {
    pub program: String,
    pub commands: &'static [CommandSpec],
    pub globals: &'static [Flag],
    pub env_prefix: &'static str,
    pub groups: &'static [&'static str],
}

impl CliSpec {
    /// Parses the arguments of a known command, for transactions and interactive watches. Ignores
    /// the environment.
    pub fn parse_command(
        &self,
        spec: &'static CommandSpec,
        words: &[String],
    ) -> CommandResult<CommandLine> {
        let line = self.parse_flags(spec, vec![spec.name], words)?;
        line.reject_repeated(spec)?;
        Ok(line)
    }

    pub fn parse(&self, words: &[String], env: &[(String, String)]) -> CommandResult<ParseOutcome> {
        self.parse_with_examples(words, env, "")
    }

    /// Like [`parse`](Self::parse), with examples in the help of each command.
    ///
    /// In `examples`, a line such as `[member add]` begins the examples of a command, and an empty
    /// line ends them. `{program}` stands for the program's name.
    ///
    /// # Errors
    /// The command or a flag is unknown, or a value is invalid.
    pub fn parse_with_examples(
        &self,
        words: &[String],
        env: &[(String, String)],
        examples: &str,
    ) -> CommandResult<ParseOutcome> {
        let FoundCommand { spec, path, positions } = self.find_command(words)?;
        let Some(spec) = spec else {
            return match self.parse_flags(&ROOT, Vec::new(), words) {
                Err(error) if error.code != HELP_SENTINEL => Err(error),
                Ok(line) if !line.args.is_empty() => Err(self.unknown_command(&line.args[0])),
                _ => Ok(ParseOutcome::Help(self.root_help())),
            };
        };

        let rest: Vec<String> = words
            .iter()
            .enumerate()
            .filter(|(position, _)| !positions.contains(position))
            .map(|(_, word)| word.clone())
            .collect();
        let mut line = match self.parse_flags(spec, path.clone(), &rest) {
            Err(error) if error.code == HELP_SENTINEL => {
                return Ok(ParseOutcome::Help(self.help(spec, &path, examples)));
            }
            other => other?,
        };

        if !spec.subs.is_empty() {
            return match line.args.first() {
                Some(word) if word != "help" => Err(self.unknown_subcommand(spec, &path, word)),
                _ => Ok(ParseOutcome::Help(self.help(spec, &path, examples))),
            };
        }
        if spec.name == "help" {
            return Ok(ParseOutcome::Help(self.help_on(&line.args, examples)));
        }

        line.reject_repeated(spec)?;
        self.apply_env(&mut line, env)?;
        Ok(ParseOutcome::Run(line))
    }

    /// Follows the words that name a command and its subcommands, and skips the flags between them.
    fn find_command(&self, words: &[String]) -> CommandResult<FoundCommand> {
        let mut subs = self.commands;
        let mut found: Option<&'static CommandSpec> = None;
        let mut path = Vec::new();
        let mut positions = Vec::new();

        let mut position = 0;
        while position < words.len() {
            let word = &words[position];
            if word == "--" {
                break;
            }
            if let Some(body) = word.strip_prefix('-').filter(|body| !body.is_empty()) {
                position += if self.takes_next_word(found, word, body) { 2 } else { 1 };
                continue;
            }

            let exact = subs.iter().find(|spec| spec.name == word);
            let mut abbreviated = subs.iter().filter(|spec| spec.name.starts_with(word.as_str()));
            let next = exact.or_else(|| match (abbreviated.next(), abbreviated.next()) {
                (Some(only), None) if !word.is_empty() => Some(only),
                _ => None,
            });
            match next {
                Some(spec) => {
                    path.push(spec.name);
                    positions.push(position);
                    subs = spec.subs;
                    found = Some(spec);
                    if subs.is_empty() {
                        break;
                    }
                }
                None if found.is_none() => return Err(self.unknown_command(word)),
                None => break,
            }
            position += 1;
        }
        Ok(FoundCommand { spec: found, path, positions })
    }

    /// As in etcdctl, every option that is not known to be a bool takes the next word as its value.
    /// `body` is `word` without its first dash.
    fn takes_next_word(&self, command: Option<&CommandSpec>, word: &str, body: &str) -> bool {
        let bare = body.trim_start_matches('-');
        let is_bool = |flag: Option<&Flag>| flag.is_some_and(|flag| flag.kind == FlagKind::Bool);
        let takes_value = if word.starts_with("--") {
            let global = self.globals.iter().find(|flag| flag.name == bare);
            !bare.contains('=') && bare != "help" && !is_bool(global)
        } else {
            let global = self.globals.iter().find(|flag| flag.short == body.chars().next());
            body.chars().count() == 1 && body != "h" && !is_bool(global)
        };
        takes_value
            && !is_bool(command.and_then(|spec| spec.flags.iter().find(|flag| flag.name == bare)))
    }

    fn unknown_command(&self, word: &str) -> CommandError {
        let message = format!(
            "unknown command {} for {}{}",
            go::quote(word.as_bytes()),
            go::quote(self.program.as_bytes()),
            self.suggestions(word)
        );
        CommandError {
            after: format!("Run '{} --help' for usage.", self.program),
            ..CommandError::new(exit::ERROR, message)
        }
    }

    fn unknown_subcommand(&self, group: &CommandSpec, path: &[&str], word: &str) -> CommandError {
        let word = go::quote(word.as_bytes());
        let message = format!("unknown command {word} for \"{} {}\"", self.program, path.join(" "));

        CommandError { after: self.usage(group, path), ..CommandError::new(exit::ERROR, message) }
    }

    /// The output of the `help` command with these arguments.
    fn help_on(&self, words: &[String], examples: &str) -> String {
        let mut subs = self.commands;
        let mut target = None;
        let mut names = Vec::new();
        for word in words {
            target = subs.iter().find(|spec| spec.name == word);
            let Some(spec) = target else { break };
            names.push(spec.name);
            subs = spec.subs;
        }
        target.map_or_else(|| self.root_help(), |spec| self.help(spec, &names, examples))
    }

    /// Returns a "Did you mean" hint with the commands that are close to a mistyped one.
    fn suggestions(&self, word: &str) -> String {
        let word = word.to_lowercase();
        let close = self.commands.iter().filter(|spec| {
            strsim::levenshtein(&word, spec.name) <= SUGGESTION_DISTANCE_MAX
                || spec.name.starts_with(&word)
        });
        let names: String = close.map(|spec| format!("\t{}\n", spec.name)).collect();
        if names.is_empty() { names } else { format!("\n\nDid you mean this?\n{names}") }
    }

    /// The environment variables with this program's prefix, for [`parse`](Self::parse).
    ///
    /// # Errors
    /// The variable of a flag is not UTF-8.
    pub fn env_vars(&self) -> CommandResult<Vec<(String, String)>> {
        go::env_vars(self.env_prefix, |name| self.has_variable(name)).or_else(exit::bad_args)
    }

    fn variable(&self, flag: &Flag) -> String {
        format!("{}{}", self.env_prefix, flag.name.to_ascii_uppercase().replace('-', "_"))
    }

    fn has_variable(&self, name: &str) -> bool {
        self.globals.iter().any(|flag| self.variable(flag) == name)
    }

    fn apply_env(&self, line: &mut CommandLine, env: &[(String, String)]) -> CommandResult {
        for flag in self.globals {
            let name = self.variable(flag);
            let Some((_, value)) = env.iter().find(|(variable, _)| *variable == name) else {
                continue;
            };
            if line.is_set(flag.name) {
                log::line(
                    "fatal",
                    "",
                    "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))",
                    &[("environment-variable", &name)],
                );
                return Err(CommandError::new(exit::ERROR, ""));
            }

            // A Kubernetes secret passes on a whole file, with its line ending.
            let value = go::text::single_line(value).unwrap_or(value);
            if !value.is_empty() {
                line.set(flag, value).map_err(|error| {
                    CommandError::new(
                        exit::ERROR,
                        format!(
                            "invalid value {} for {name}: {error}",
                            go::quote(value.as_bytes())
                        ),
                    )
                })?;
            }
        }

        for (name, _) in env {
            let Some(bare) = name.strip_prefix(self.env_prefix) else { continue };
            let is_for_watch =
                line.path == ["watch"] && matches!(bare, "WATCH_KEY" | "WATCH_RANGE_END");
            if !is_for_watch && !self.has_variable(name) {
                // The value is not logged, because a misspelt variable may hold a password.
                let fields = [("environment-variable", name.as_str())];
                log::line("warn", "", "unrecognized environment variable", &fields);
            }
        }
        Ok(())
    }

    fn parse_flags(
        &self,
        spec: &'static CommandSpec,
        path: Vec<&'static str>,
        words: &[String],
    ) -> CommandResult<CommandLine> {
        let mut line = empty_command_line();
        line.path = path;
        for flag in self.globals.iter().chain(spec.flags) {
            line.defaults.insert(flag.name, flag.default);
        }

        let mut words = words.iter();
        while let Some(word) = words.next() {
            if word == "--" {
                line.dash_at = Some(line.args.len());
                line.args.extend(words.by_ref().cloned());
                break;
            }

            let parsed = if let Some(body) = word.strip_prefix("--") {
                self.parse_long_flag(spec, body, &mut words, &mut line)
            } else if let Some(body) = word.strip_prefix('-').filter(|body| !body.is_empty()) {
                self.parse_short_flags(spec, body, &mut words, &mut line)
            } else {
                line.args.push(word.clone());
                Ok(())
            };
            parsed.map_err(|error| match error.code {
                HELP_SENTINEL => error,
                _ if spec.name.is_empty() => CommandError { after: self.root_help(), ..error },
                _ => CommandError { after: self.usage(spec, &line.path), ..error },
            })?;
        }
        Ok(line)
    }

    /// Parses `--name`, `--name=value` or `--name value`. `body` lacks the dashes.
    fn parse_long_flag(
        &self,
        spec: &CommandSpec,
        body: &str,
        words: &mut slice::Iter<'_, String>,
        line: &mut CommandLine,
    ) -> CommandResult {
        let (name, given) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (body, None),
        };
        let Some(flag) = spec.flags.iter().chain(self.globals).find(|flag| flag.name == name)
        else {
            if name == "help" {
                return Err(CommandError::new(HELP_SENTINEL, ""));
            }
            return exit::failed(format!("unknown flag: --{name}"));
        };

        let value = match given {
            Some(value) => value,
            None if flag.kind == FlagKind::Bool => "true".into(),
            None => match words.next() {
                Some(value) => value.clone(),
                None => return exit::failed(format!("flag needs an argument: --{name}")),
            },
        };
        line.set(flag, &value)
            .or_else(|error| exit::failed(invalid_argument_message(flag, &value, &*error)))
    }

    /// Parses a group of one-letter flags, of which the last may have a value.
    fn parse_short_flags(
        &self,
        spec: &CommandSpec,
        body: &str,
        words: &mut slice::Iter<'_, String>,
        line: &mut CommandLine,
    ) -> CommandResult {
        for (at, letter) in body.char_indices() {
            let Some(flag) =
                spec.flags.iter().chain(self.globals).find(|flag| flag.short == Some(letter))
            else {
                if letter == 'h' {
                    return Err(CommandError::new(HELP_SENTINEL, ""));
                }
                let letter = quote_char(letter);
                let rest = &body[at..];
                return exit::failed(format!("unknown shorthand flag: {letter} in -{rest}"));
            };

            let rest = &body[at + letter.len_utf8()..];
            if flag.kind == FlagKind::Bool && !rest.starts_with('=') {
                line.set(flag, "true").expect("true is a bool");
                continue;
            }

            let value = match rest.strip_prefix('=').unwrap_or(rest) {
                "" => match words.next() {
                    Some(value) => value.clone(),
                    None => {
                        let letter = quote_char(letter);
                        return exit::failed(format!(
                            "flag needs an argument: {letter} in -{body}"
                        ));
                    }
                },
                rest => rest.to_owned(),
            };
            return line
                .set(flag, &value)
                .or_else(|error| exit::failed(invalid_argument_message(flag, &value, &*error)));
        }
        Ok(())
    }

    fn usage(&self, spec: &CommandSpec, path: &[&str]) -> String {
        let full = format!("{} {}", self.program, path.join(" "));
        let space = if spec.usage.is_empty() { "" } else { " " };
        if !spec.subs.is_empty() {
            let mut out = format!("Usage:\n  {full} [command]\n\nAvailable Commands:\n");
            for sub in spec.subs {
                out.push_str(&format!("  {:<11} {}\n", sub.name, sub.about));
            }
            out.push_str(&format!("\nFlags:\n{}", flag_table(spec.flags, Some(spec.name))));
            return out;
        }

        format!(
            "Usage:\n  {full}{space}{} [flags]\n\nFlags:\n{}",
            spec.usage,
            flag_table(spec.flags, Some(spec.name))
        )
    }

    fn help(&self, spec: &CommandSpec, path: &[&str], examples: &str) -> String {
        let mut out = format!("{}\n\n{}", spec.about, self.usage(spec, path));
        out.push('\n');
        out.push_str(&examples::section(examples, &self.program, path));

        if !spec.subs.is_empty() {
            out.push_str(&format!(
                "Use \"{} {} [command] --help\" for more information about a command.\n",
                self.program,
                path.join(" ")
            ));
        }
        if self.commands.iter().any(|command| command.name == "options") {
            out.push_str(&format!(
                "Use \"{} options\" for a list of global command-line options (applies to all commands).\n",
                self.program
            ));
        }
        out
    }

    pub fn root_help(&self) -> String {
        let mut out = format!("Usage:\n  {} [command]\n", self.program);
        for group in self.groups {
            out.push_str(&format!("\n{group}\n"));
            for spec in self.commands.iter().filter(|spec| spec.group == *group) {
                out.push_str(&format!("  {:<11} {}\n", spec.name, spec.about));
            }
        }
        out.push_str(&format!(
            "\nUse \"{} [command] --help\" for more information about a command.\n",
            self.program
        ));
        out
    }

    pub fn global_options_help(&self) -> String {
        format!(
            "The following options can be passed to any command:\n\n{}\n",
            flag_table(self.globals, None)
        )
    }
}

/// The command that a command line names.
struct FoundCommand {
    spec: Option<&'static CommandSpec>,
    path: Vec<&'static str>,
    /// Where the words of `path` are in the command line.
    positions: Vec<usize>,
}

fn empty_command_line() -> CommandLine {
    CommandLine {
        path: Vec::new(),
        args: Vec::new(),
        dash_at: None,
        values: BTreeMap::new(),
        occurrences: Vec::new(),
        defaults: BTreeMap::new(),
    }
}

fn quote_char(letter: char) -> String {
    format!("'{letter}'")
}

fn invalid_argument_message(flag: &Flag, value: &str, why: &dyn Error) -> String {
    let name = match flag.short {
        Some(letter) => format!("-{letter}, --{}", flag.name),
        None => format!("--{}", flag.name),
    };
    format!(
        "invalid argument {} for {} flag: {why}",
        go::quote(value.as_bytes()),
        go::quote(name.as_bytes())
    )
}

/// Formats an aligned, sorted table of flags. With a command name, it includes a row for `help`.
fn flag_table(flags: &[Flag], command: Option<&str>) -> String {
    let mut rows: Vec<(String, String, String)> = flags
        .iter()
        .map(|flag| {
            let kind = match flag.kind {
                FlagKind::Bool => "",
                FlagKind::Int => " int",
                FlagKind::Text | FlagKind::Repeated => " string",
                FlagKind::Time => " duration",
                FlagKind::List => " strings",
            };
            let default = match (flag.kind, flag.default) {
                (_, "") | (FlagKind::Bool, "false") | (FlagKind::Int, "0") => String::new(),
                (FlagKind::Text, value) => format!(" (default \"{value}\")"),
                (FlagKind::List, value) => format!(" (default [{value}])"),
                (_, value) => format!(" (default {value})"),
            };
            let dash = match flag.short {
                Some(letter) => format!("  -{letter}, --"),
                None => "      --".into(),
            };
            (
                flag.name.to_owned(),
                format!("{dash}{}{kind}", flag.name),
                format!("{}{default}", flag.about),
            )
        })
        .collect();

    if let Some(command) = command {
        rows.push(("help".into(), "  -h, --help".into(), format!("help for {command}")));
    }
    rows.sort();

    let width = rows.iter().map(|(_, left, _)| left.chars().count()).max().unwrap_or(0);
    rows.iter().map(|(_, left, right)| format!("{left:<width$}   {right}\n")).collect()
}

/// Maximum edit distance for suggesting a command.
const SUGGESTION_DISTANCE_MAX: usize = 2;

/// A sentinel exit code that means that `--help` was given.
const HELP_SENTINEL: i32 = i32::MIN;

static ROOT: CommandSpec =
    CommandSpec { name: "", usage: "", about: "", group: "", flags: &[], subs: &[] };
