//! Deprecated names from earlier releases.

pub(crate) mod in_completion {
    #[deprecated(note = "renamed to `COMPLETE_COMMAND`")]
    pub const ASK: &str = crate::completion::COMPLETE_COMMAND;
}

pub(crate) mod in_exit {
    #[deprecated(note = "renamed to `CommandError`")]
    pub type Exit = crate::exit::CommandError;
    #[deprecated(note = "renamed to `CommandResult`")]
    pub use crate::exit::CommandResult as Outcome;
}

pub(crate) mod in_flags {
    #[deprecated(note = "renamed to `CliSpec`")]
    pub type Grammar = crate::flags::CliSpec;
    #[deprecated(note = "renamed to `FlagKind`")]
    pub use crate::flags::FlagKind as Kind;
    #[deprecated(note = "renamed to `CommandLine`")]
    pub type Line = crate::flags::CommandLine;
    #[deprecated(note = "renamed to `ParseOutcome`")]
    pub use crate::flags::ParseOutcome as Parsed;
    #[deprecated(note = "renamed to `CommandSpec`")]
    pub type Spec = crate::flags::CommandSpec;
    #[deprecated(note = "renamed to `with_short`")]
    pub const fn short(short: char, flag: crate::flags::Flag) -> crate::flags::Flag {
        crate::flags::with_short(short, flag)
    }
}

pub(crate) mod in_log {
    #[deprecated(note = "renamed to `json_string`")]
    pub fn string(text: &str) -> String {
        crate::log::json_string(text)
    }
}

pub(crate) mod in_table {
    #[deprecated(note = "renamed to `render`")]
    pub fn boxed(head: &[&str], rows: &[Vec<String>]) -> String {
        crate::table::render(head, rows)
    }
}

#[doc(hidden)]
impl crate::flags::CliSpec {
    #[deprecated(note = "renamed to `global_options_help`")]
    pub fn options(&self) -> String {
        self.global_options_help()
    }
}

#[doc(hidden)]
impl crate::flags::CommandLine {
    #[deprecated(note = "renamed to `duration`")]
    pub fn time(&self, name: &str) -> std::time::Duration {
        self.duration(name)
    }
    #[deprecated(note = "renamed to `require_utf8`")]
    pub fn expect_text(&mut self, takes_bytes: bool) -> crate::exit::CommandResult {
        self.require_utf8(takes_bytes)
    }
}
