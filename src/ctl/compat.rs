//! Deprecated names from earlier releases.

#![allow(deprecated)]

pub(crate) mod old_client;

pub mod session {
    pub use super::old_client::Session;
}

pub(crate) mod in_commands_kv {
    #[deprecated(note = "renamed to `is_serializable`")]
    pub fn serializable(
        line: &norn_command::flags::CommandLine,
    ) -> norn_command::exit::CommandResult<bool> {
        crate::commands::kv::is_serializable(line)
    }
}

pub(crate) mod in_connect {
    #[deprecated(note = "renamed to `CallFailure`")]
    pub use crate::connect::CallFailure as Failure;
}

pub(crate) mod in_print {
    #[deprecated(note = "renamed to `render`")]
    pub use crate::print::render as boxed;
}

pub(crate) mod in_tls {
    #[deprecated(note = "renamed to `TlsFiles`")]
    pub type Files = crate::tls::TlsFiles;
}

pub(crate) mod in_typed_line {
    #[deprecated(note = "renamed to `decode_to_utf8`")]
    pub fn text(
        input: &mut dyn std::io::BufRead,
    ) -> std::io::Result<Box<dyn std::io::BufRead + '_>> {
        crate::typed_line::decode_to_utf8(input)
    }
}

#[doc(hidden)]
impl crate::progress::Progress {
    #[deprecated(note = "renamed to `update`")]
    pub fn at(&mut self, done: u64, all: u64) {
        self.update(done, all);
    }
}
