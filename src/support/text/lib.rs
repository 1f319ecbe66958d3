//! Decodes text as editors and shells save it: with a byte order mark, in UTF-16, with any line
//! ending, and with empty last lines. Every text file that a user gives to a program is read
//! through this crate. Values and binary secrets are bytes, and are not. In the other direction,
//! [`hide_user_info`] keeps the passwords in such text out of messages.
//!
//! ```
//! let text = norn_text::decode(b"\xff\xfeo\0k\0\r\0\n\0")?;
//! assert_eq!(norn_text::single_line(&text), Some("ok"));
//! # Ok::<(), norn_text::DecodeError>(())
//! ```

mod encoding;
mod error;
mod file;
mod secrets;
mod stream;

pub use error::DecodeError;
pub use file::{decode, decode_ascii, decode_verbatim, read_text_file, single_line, trim};
pub use secrets::hide_user_info;
pub use stream::{TextReader, read_stdin_line};
