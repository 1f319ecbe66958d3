//! Formats and parses values like Go's standard library. Norn's flags, output, logs and errors must
//! match etcd's exactly. Shared by the server and the command line tools.

mod durations;
mod numbers;
mod quoting;
mod signals;
mod sizes;
mod started;
mod timestamps;
mod unread;
pub mod urls;

pub use durations::{duration, parse_duration, parse_duration_ns};
pub use numbers::{parse_bool, parse_i64, parse_int, parse_u64, parse_uint};
pub use quoting::{json_string, quote, quote_byte, unquote};
pub use signals::signal;
pub use sizes::size;
pub use started::{any_arguments, arguments, bytes, variables, word};
pub use timestamps::timestamp;
pub use unread::{end_when_unread, reader_has_gone};
