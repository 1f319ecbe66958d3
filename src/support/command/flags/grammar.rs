//! Describes a tool to clap.

use clap::{Arg, ArgAction, Command};

use super::spec::{CliSpec, CommandSpec, Flag, FlagKind, flag, with_short};

/// The IDs of a command's arguments before `--`, and of those after it.
pub(super) const ARGUMENTS: &str = "ARGUMENTS";
pub(super) const TRAILING_ARGUMENTS: &str = "TRAILING_ARGUMENTS";

/// An ordinary flag. clap's own would describe the command before it, not the whole line's.
pub(super) static HELP: Flag = with_short('h', flag("help", FlagKind::Bool, "", "show this help"));

const HELP_TEMPLATE: &str = "{about}\n\nUsage:\n  {usage}\n\n{all-args}{after-help}";

/// What a description is for.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// Completion and man pages, which need every command.
    Documentation,
    /// A command line with these words. The commands that none can name get no flags, which saves
    /// most of the time to start.
    Parsing(&'a [String]),
}

impl CliSpec {
    pub(super) fn root(&self) -> CommandSpec {
        CommandSpec { name: "", usage: "", about: self.about, flags: &[], subs: self.commands }
    }

    /// The flags of a command. Its own hide global ones of the same name.
    pub(super) fn flags_of(&self, spec: &CommandSpec) -> Vec<&'static Flag> {
        let mut flags: Vec<&Flag> = spec.flags.iter().collect();
        for global in self.globals.iter().chain([&HELP]) {
            if !flags.iter().any(|own| own.name == global.name) {
                flags.push(global);
            }
        }
        flags
    }

    /// Describes the command at `path`, and those below it.
    pub(super) fn describe(&self, spec: &CommandSpec, path: &[&str], purpose: Purpose) -> Command {
        let name = path.last().map_or(self.program.clone(), |name| (*name).to_owned());
        let command = Command::new(name).about(spec.about).display_order(0);

        if let (Purpose::Parsing(words), [.., name]) = (purpose, path)
            && !words.iter().any(|word| name.starts_with(word))
        {
            return command;
        }

        // No flag is global to clap, which would keep the values of only one level of the command.
        let is_own = |flag: &Flag| spec.flags.iter().any(|own| own.name == flag.name);
        let flags = self.flags_of(spec);
        let args = flags.iter().map(|flag| {
            describe_flag(flag).help_heading(if is_own(flag) { "Flags" } else { "Global flags" })
        });

        let command = command
            .args(args)
            .no_binary_name(true)
            .infer_subcommands(true)
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .help_template(HELP_TEMPLATE)
            .term_width(0)
            .override_usage(self.usage(spec, path));
        let command = match self.examples_of(path) {
            examples if examples.is_empty() => command,
            examples => command.after_help(format!("Examples:\n{examples}")),
        };

        if spec.subs.is_empty() {
            let arguments = |id: &'static str| Arg::new(id).action(ArgAction::Append).hide(true);
            return command.arg(arguments(ARGUMENTS)).arg(arguments(TRAILING_ARGUMENTS).last(true));
        }

        let describe_sub =
            |sub: &CommandSpec| self.describe(sub, &[path, &[sub.name]].concat(), purpose);
        let command = command.subcommands(spec.subs.iter().map(describe_sub));
        match purpose {
            Purpose::Documentation => command,
            Purpose::Parsing(_) => add_early_flags(command, spec),
        }
    }

    fn usage(&self, spec: &CommandSpec, path: &[&str]) -> String {
        let operands = if spec.subs.is_empty() { spec.usage } else { "[command]" };
        let words = [&[&self.program[..]], path, &[operands, "[flags]"]].concat();

        words.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
    }

    /// The indented examples of a command.
    fn examples_of(&self, path: &[&str]) -> String {
        let title = format!("[{}]", path.join(" "));
        let lines = self.examples.lines().skip_while(|line| *line != title).skip(1);

        let lines = lines.take_while(|line| !line.is_empty());
        let text: String = lines.flat_map(|line| ["  ", line, "\n"]).collect();
        text.replace("{program}", &self.program)
    }
}

/// Every flag may be repeated, and keeps its values as text. [`super::CommandLine`] checks them.
pub(super) fn describe_flag(flag: &Flag) -> Arg {
    let help = match (flag.kind, flag.default) {
        (_, "") | (FlagKind::Bool, "false") | (FlagKind::Int, "0") => flag.about.to_owned(),
        (_, default) => format!("{} (default {default})", flag.about),
    };
    let arg =
        Arg::new(flag.name).long(flag.name).short(flag.short).help(help).action(ArgAction::Append);

    let value_name = match flag.kind {
        FlagKind::Bool => {
            let arg = arg.num_args(0..=1).require_equals(true).default_missing_value("true");
            return arg.value_name("bool");
        }
        FlagKind::Int => "int",
        FlagKind::Text | FlagKind::Repeated => "string",
        FlagKind::Time => "duration",
        FlagKind::List => "strings",
    };
    arg.value_name(value_name).allow_hyphen_values(true)
}

/// etcd's tools accept a command's flag before the command's name, as in `--rev 3 get k`. They do
/// not know its type there, so it always takes a value.
fn add_early_flags(mut command: Command, spec: &CommandSpec) -> Command {
    for sub in spec.subs {
        for flag in sub.flags {
            if command.get_arguments().any(|arg| arg.get_id() == flag.name) {
                continue;
            }

            let is_free =
                |short: &char| command.get_arguments().all(|arg| arg.get_short() != Some(*short));
            let early = Flag { kind: FlagKind::Text, short: flag.short.filter(is_free), ..*flag };
            command = command.arg(describe_flag(&early).hide(true));
        }
        command = add_early_flags(command, sub);
    }
    command
}
