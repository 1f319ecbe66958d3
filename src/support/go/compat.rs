//! Deprecated names from earlier releases.

use crate::*;

norn_alias::function! { any_arguments = escaped_arguments() -> Vec<String> }
norn_alias::function! { arguments = utf8_arguments() -> Result<Vec<String>, String> }
norn_alias::function! { bytes = unescape_bytes(word: &str) -> Vec<u8> }
norn_alias::function! { duration = format_duration(d: std::time::Duration) -> String }
norn_alias::function! { end_when_unread = exit_on_broken_pipe() }
norn_alias::function! { env_vars_with_prefix = utf8_env_vars(prefix: &str) -> Result<Vec<(String, String)>, String> }
norn_alias::function! { parse_bool = parse_boolean(text: &str) -> Result<bool, String> }
norn_alias::function! { parse_duration = parse_unsigned_duration(text: &str) -> Result<std::time::Duration, String> }
norn_alias::function! { parse_i64 = parse_int_radix(text: &str, radix: u32) -> Result<i64, String> }
norn_alias::function! { parse_u64 = parse_uint_radix(text: &str, radix: u32) -> Result<u64, String> }
norn_alias::function! { reader_has_gone = exit_with_sigpipe_status() -> ! }
norn_alias::function! { signal = signal_name(number: i32) -> String }
norn_alias::function! { size = format_size(bytes: u64) -> String }
norn_alias::function! { variables = utf8_env_vars(prefix: &str) -> Result<Vec<(String, String)>, String> }
norn_alias::function! { word = escape_bytes(bytes: &[u8]) -> String }

pub(crate) mod in_urls {
    use crate::urls::*;
    norn_alias::function! { check = validate(url: &str) -> Result<(), String> }
    norn_alias::function! { members = parse_cluster(text: &str) -> Result<std::collections::BTreeMap<String, Vec<String>>, String> }
    norn_alias::function! { normal = normalize(url: &str) -> String }
    norn_alias::function! { parse_initial_cluster = parse_cluster(text: &str) -> Result<std::collections::BTreeMap<String, Vec<String>>, String> }
    norn_alias::function! { unescaped = percent_decode(path: &str) -> Option<String> }
}
