//! Formats and parses values like Go's standard library. Norn's flags, output, logs and errors must
//! match etcd's exactly. Shared by the server and the command line tools.

mod args;
mod broken_pipe;
mod compat;
mod durations;
mod numbers;
mod quoting;
mod signals;
mod sizes;
mod timestamps;
pub mod urls;

pub use args::{arguments, env_vars_with_prefix, escape_bytes, escaped_arguments, unescape_bytes};
pub use broken_pipe::{exit_on_broken_pipe, exit_on_print_failure, exit_with_sigpipe_status};
pub use durations::{format_duration, parse_duration, parse_duration_ns};
pub use numbers::{parse_bool, parse_i64, parse_int, parse_u64, parse_uint};
pub use quoting::{json_string, quote, quote_byte, unquote};
pub use signals::signal_name;
pub use sizes::format_size;
pub use timestamps::timestamp;

#[doc(hidden)]
pub use compat::*;
