//! Parses a command line, and runs the commands that only describe the tool.

use clap::error::{ContextKind, ErrorKind};
use clap::{ArgMatches, Command};
use clap_complete::Shell;
use norn_go as go;

use super::grammar::{ARGUMENTS, HELP, Purpose, TRAILING_ARGUMENTS, describe_flag};
use super::line::CommandLine;
use super::spec::{CliSpec, CommandSpec};
use crate::exit::{self, CommandError, CommandResult};

/// The hidden command that writes the man pages to a directory, for the packages.
const MAN_COMMAND: &str = "__man";
const UNKNOWN_COMMAND: &str = "unknown command";

#[derive(Debug)]
pub enum ParseOutcome {
    Run(CommandLine),
    /// A help text or a completion script, for stdout. The exit code is 0.
    Help(String),
}

impl CliSpec {
    /// Parses the arguments of a program, and applies its environment variables.
    ///
    /// # Errors
    /// The command or a flag is unknown, or a value is invalid.
    pub fn parse(&self, words: &[String], env: &[(String, String)]) -> CommandResult<ParseOutcome> {
        if let [first, directory] = words
            && first == MAN_COMMAND
        {
            let versioned = self.documentation().version(env!("CARGO_PKG_VERSION"));
            let command = versioned.propagate_version(true).disable_version_flag(true);

            clap_mangen::generate_to(command, directory).or_else(exit::failed)?;
            return Ok(ParseOutcome::Help(String::new()));
        }

        let root = self.root();
        let (spec, mut line) = match self.read(&root, Vec::new(), words) {
            Ok(read) => read,
            Err(error) => return self.help_of_group(words, error),
        };

        let text = match line.path[..] {
            _ if line.bool(HELP.name) || !spec.subs.is_empty() => self.help(spec, &line.path),
            ["help"] => {
                let (spec, path) = self.find_command(&root, &line.args);
                self.help(spec, &path)
            }
            ["options"] => line.limit_arguments(0).map(|()| self.global_options_help())?,
            ["completion"] => self.completion(&line)?,
            _ => {
                line.reject_repeated(spec)?;
                self.apply_env(&mut line, env)?;
                return Ok(ParseOutcome::Run(line));
            }
        };
        Ok(ParseOutcome::Help(text))
    }

    /// Parses the arguments of a known command, for transactions and interactive watches. Ignores
    /// the environment.
    ///
    /// # Errors
    /// A flag is unknown or asks for help, or a value is invalid.
    pub fn parse_command(
        &self,
        spec: &CommandSpec,
        words: &[String],
    ) -> CommandResult<CommandLine> {
        // A transaction may have thousands of lines, and most have no flag.
        if !words.iter().any(|word| word.starts_with('-')) {
            let mut line = CommandLine::new(vec![spec.name], &self.flags_of(spec));
            line.args = words.to_vec();
            return Ok(line);
        }

        let (_, line) = self.read(spec, vec![spec.name], words)?;
        if line.bool(HELP.name) {
            return exit::failed("pflag: help requested");
        }

        line.reject_repeated(spec)?;
        Ok(line)
    }

    /// Parses the words that follow the command at `path`. Also returns the command that they name.
    fn read<'a>(
        &self,
        mut spec: &'a CommandSpec,
        mut path: Vec<&'static str>,
        words: &[String],
    ) -> CommandResult<(&'a CommandSpec, CommandLine)> {
        let purpose =
            if path.is_empty() { Purpose::Parsing(words) } else { Purpose::Documentation };
        let matches = self.describe(spec, &path, purpose).try_get_matches_from(words);
        let matches = matches.map_err(|error| usage_error(&error))?;

        let mut last = &matches;
        let mut levels = vec![last];
        while let Some((name, below)) = last.subcommand() {
            spec = spec.subs.iter().find(|sub| sub.name == name).expect("a described command");
            path.push(spec.name);
            levels.push(below);
            last = below;
        }

        let flags = self.flags_of(spec);
        let mut line = CommandLine::new(path, &flags);
        for level in levels {
            let names = level.ids().map(clap::Id::as_str);
            for name in names.filter(|name| ![ARGUMENTS, TRAILING_ARGUMENTS].contains(name)) {
                // The flag preceded the command's name, and belongs to another command.
                let Some(flag) = flags.iter().find(|flag| flag.name == name) else {
                    return exit::failed(format!("unknown flag: --{name}"));
                };

                for value in values(level, name) {
                    line.set(flag, &value).or_else(|error| {
                        let short =
                            flag.short.map_or(String::new(), |letter| format!("-{letter}, "));
                        let value = go::quote(value.as_bytes());
                        exit::failed(format!(
                            "invalid argument {value} for \"{short}--{name}\" flag: {error}"
                        ))
                    })?;
                }
            }
        }

        if spec.subs.is_empty() {
            line.args = values(last, ARGUMENTS);

            let trailing = values(last, TRAILING_ARGUMENTS);
            let has_dash = !trailing.is_empty() || words.last().is_some_and(|word| word == "--");
            line.dash_at = has_dash.then_some(line.args.len());
            line.args.extend(trailing);
        }
        Ok((spec, line))
    }

    /// The last command that the first of these words name.
    fn find_command<'a>(
        &self,
        root: &'a CommandSpec,
        words: &[String],
    ) -> (&'a CommandSpec, Vec<&'static str>) {
        let mut beginnings = (0..=words.len()).rev().map(|len| &words[..len]);
        let read = beginnings.find_map(|words| self.read(root, Vec::new(), words).ok());

        read.map_or((root, Vec::new()), |(spec, line)| (spec, line.path))
    }

    /// As in etcd's tools, `member help` and `member nothing --help` describe `member`. Any other
    /// invalid line gives its `error`, which names the group of an unknown command.
    fn help_of_group(&self, words: &[String], error: CommandError) -> CommandResult<ParseOutcome> {
        let Some(unknown) = error.message.strip_prefix(UNKNOWN_COMMAND) else { return Err(error) };

        let root = self.root();
        let (spec, path) = self.find_command(&root, words);

        let has_help_flag = words.iter().any(|word| word == "--help" || word == "-h");
        if !path.is_empty() && (has_help_flag || unknown.starts_with(r#" "help""#)) {
            return Ok(ParseOutcome::Help(self.help(spec, &path)));
        }

        let group = [&[self.program.as_str()], &path[..]].concat().join(" ");
        let message = format!("{} for {}", error.message, go::quote(group.as_bytes()));
        Err(CommandError { message, ..error })
    }

    fn help(&self, spec: &CommandSpec, path: &[&str]) -> String {
        self.describe(spec, path, Purpose::Documentation).render_help().to_string()
    }

    fn global_options_help(&self) -> String {
        Command::new(&self.program)
            .args(self.globals.iter().map(describe_flag))
            .disable_help_flag(true)
            .term_width(0)
            .help_template("The following options can be passed to any command:\n\n{options}")
            .render_help()
            .to_string()
    }

    fn documentation(&self) -> Command {
        self.describe(&self.root(), &[], Purpose::Documentation)
    }

    fn completion(&self, line: &CommandLine) -> CommandResult<String> {
        let refuse = |message: String| CommandError {
            after: "Name one shell: bash, fish, powershell or zsh".to_owned(),
            ..CommandError::new(exit::ERROR, message)
        };

        let [name] = &line.args[..] else {
            return Err(refuse(format!("accepts 1 arg(s), received {}", line.args.len())));
        };
        let Ok(shell) = name.parse::<Shell>() else {
            let name = go::quote(name.as_bytes());
            return Err(refuse(format!(
                "invalid argument {name} for \"{} completion\"",
                self.program
            )));
        };

        let mut script = Vec::new();
        clap_complete::generate(shell, &mut self.documentation(), &self.program, &mut script);
        Ok(String::from_utf8(script).expect("a script is text"))
    }
}

fn values(matches: &ArgMatches, id: &str) -> Vec<String> {
    matches.get_many::<String>(id).into_iter().flatten().cloned().collect()
}

/// clap's tips and usage follow the message. Scripts may look for etcdctl's words for an unknown
/// flag or command, so those are kept.
fn usage_error(error: &clap::Error) -> CommandError {
    let text = error.to_string();
    let (first_line, after) = text.split_once('\n').unwrap_or((&text, ""));

    let named = error.get(ContextKind::InvalidArg).or(error.get(ContextKind::InvalidSubcommand));
    let message = match (error.kind(), named.map(ToString::to_string)) {
        (ErrorKind::UnknownArgument, Some(flag)) if flag.starts_with('-') => {
            format!("unknown flag: {flag}")
        }
        (ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand, Some(word)) => {
            format!("{UNKNOWN_COMMAND} {}", go::quote(word.as_bytes()))
        }
        _ => first_line.trim_start_matches("error: ").to_owned(),
    };

    let after = go::hide_user_info(after.trim_end());
    CommandError { after, ..CommandError::new(exit::ERROR, message) }
}
