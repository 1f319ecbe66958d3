//! Formats and parses values like Go's standard library. Norn's flags, output, logs and errors must
//! match etcd's exactly. Shared by the server and the command line tools.

mod args;
mod broken_pipe;
mod durations;
mod lists;
mod numbers;
mod quoting;
mod signals;
mod sizes;
pub mod text;
mod timestamps;
pub mod urls;
mod user_info;

pub use args::{
    NotUtf8Error, env_vars, escape_bytes, escaped_arguments, unescape_bytes, utf8_arguments,
    utf8_env_vars,
};
pub use broken_pipe::{exit_on_broken_pipe, exit_on_print_failure, exit_with_sigpipe_status};
pub use durations::{DurationError, format_duration, parse_duration_ns, parse_unsigned_duration};
pub use lists::{ListError, parse_list};
pub use numbers::{
    ParseError, parse_boolean, parse_int, parse_int_radix, parse_uint, parse_uint_radix,
};
pub use quoting::{json_string, quote, quote_byte, unquote};
pub use signals::{Handled, exit_on_signals_as_init, ignore_unused_signals, signal_name};
pub use sizes::format_size;
pub use timestamps::{parse_timestamp, timestamp};
pub use user_info::hide_user_info;
