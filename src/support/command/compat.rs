//! Deprecated names from earlier releases.

pub(crate) mod in_completion {
    use crate::completion::*;
    norn_alias::constant! { ASK = COMPLETE_COMMAND: &str }
}

pub(crate) mod in_exit {
    use crate::exit::*;
    norn_alias::ty! { Exit = CommandError }
    norn_alias::reexport! { Outcome = crate::exit::CommandResult }
}

pub(crate) mod in_flags {
    use crate::flags::*;
    norn_alias::ty! { Grammar = CliSpec }
    norn_alias::reexport! { Kind = crate::flags::FlagKind }
    norn_alias::ty! { Line = CommandLine }
    norn_alias::reexport! { Parsed = crate::flags::ParseOutcome }
    norn_alias::ty! { Spec = CommandSpec }
    #[deprecated(note = "renamed to `with_short`")]
    pub const fn short(short: char, flag: crate::flags::Flag) -> crate::flags::Flag {
        crate::flags::with_short(short, flag)
    }
}

pub(crate) mod in_log {
    use crate::log::*;
    norn_alias::function! { string = json_string(text: &str) -> String }
}

pub(crate) mod in_table {
    use crate::table::*;
    norn_alias::function! { boxed = render(head: &[&str], rows: &[Vec<String>]) -> String }
}

mod methods {
    norn_alias::method! { crate::flags::CliSpec: options = global_options_help(self: &Self) -> String }
    norn_alias::method! { crate::flags::CommandLine: time = duration(self: &Self, name: &str) -> std::time::Duration }
    norn_alias::method! { crate::flags::CommandLine: expect_text = require_utf8(self: &mut Self, takes_bytes: bool) -> crate::exit::CommandResult }
}
