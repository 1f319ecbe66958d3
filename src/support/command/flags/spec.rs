//! Commands and flags as data.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlagKind {
    Bool,
    Int,
    Text,
    Time,
    /// A list in CSV format. Repeating the flag appends to it.
    List,
    /// A text that may be given several times. [`occurrences`](super::CommandLine::occurrences) has
    /// all values.
    Repeated,
}

#[derive(Debug)]
pub struct Flag {
    pub name: &'static str,
    pub short: Option<char>,
    pub kind: FlagKind,
    pub default: &'static str,
    pub(crate) about: &'static str,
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
    pub flags: &'static [Flag],
    pub subs: &'static [CommandSpec],
}

/// All commands and global flags of a program. The commands `completion`, `help` and `options`
/// need only an entry.
pub struct CliSpec {
    pub program: String,
    pub about: &'static str,
    pub commands: &'static [CommandSpec],
    pub globals: &'static [Flag],
    pub env_prefix: &'static str,
    /// A line such as `[member add]` begins the examples of a command, and an empty line ends them.
    /// `{program}` stands for the program's name.
    pub examples: &'static str,
}
