//! Deprecated names from earlier releases.

#![allow(deprecated)]

pub(crate) mod old_client;

pub mod session {
    pub use super::old_client::Session;
}

pub(crate) mod in_commands_kv {
    use crate::commands::kv::*;
    norn_alias::function! { serializable = is_serializable(line: &norn_command::flags::CommandLine) -> norn_command::exit::CommandResult<bool> }
}

pub(crate) mod in_connect {
    norn_alias::reexport! { Failure = crate::connect::CallFailure }
}

pub(crate) mod in_password_prompt {
    norn_alias::function! { ask_password = crate::password_prompt::read_password(prompt: &str) -> Result<String, String> }
}

pub(crate) mod in_print {
    norn_alias::reexport! { boxed = crate::print::render }
}

pub(crate) mod in_tls {
    use crate::tls::*;
    norn_alias::ty! { Files = TlsFiles }
    norn_alias::method! { TlsFiles: load = connector(self: &Self) -> Result<Tls, String> }
}

pub(crate) mod in_typed_line {
    use crate::typed_line::*;
    norn_alias::function! { text = decode_to_utf8(input: &mut dyn std::io::BufRead) -> std::io::Result<Box<dyn std::io::BufRead + '_>> }
}

mod methods {
    norn_alias::method! { crate::progress::Progress: at = update(self: &mut Self, done: u64, all: u64) }
}
