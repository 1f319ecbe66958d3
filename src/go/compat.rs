//! Deprecated names from earlier releases.

#[deprecated(note = "renamed to `escaped_arguments`")]
pub fn any_arguments() -> Vec<String> {
    crate::escaped_arguments()
}
#[deprecated(note = "renamed to `unescape_bytes`")]
pub fn bytes(word: &str) -> Vec<u8> {
    crate::unescape_bytes(word)
}
#[deprecated(note = "renamed to `format_duration`")]
pub fn duration(d: std::time::Duration) -> String {
    crate::format_duration(d)
}
#[deprecated(note = "renamed to `exit_on_broken_pipe`")]
pub fn end_when_unread() {
    crate::exit_on_broken_pipe();
}
#[deprecated(note = "renamed to `exit_with_sigpipe_status`")]
pub fn reader_has_gone() -> ! {
    crate::exit_with_sigpipe_status()
}
#[deprecated(note = "renamed to `signal_name`")]
pub fn signal(number: i32) -> String {
    crate::signal_name(number)
}
#[deprecated(note = "renamed to `format_size`")]
pub fn size(bytes: u64) -> String {
    crate::format_size(bytes)
}
#[deprecated(note = "renamed to `env_vars_with_prefix`")]
pub fn variables(prefix: &str) -> Result<Vec<(String, String)>, String> {
    crate::env_vars_with_prefix(prefix)
}
#[deprecated(note = "renamed to `escape_bytes`")]
pub fn word(bytes: &[u8]) -> String {
    crate::escape_bytes(bytes)
}

pub(crate) mod in_urls {
    #[deprecated(note = "renamed to `parse_initial_cluster`")]
    pub fn members(text: &str) -> Result<std::collections::BTreeMap<String, Vec<String>>, String> {
        crate::urls::parse_initial_cluster(text)
    }
    #[deprecated(note = "renamed to `normalize`")]
    pub fn normal(url: &str) -> String {
        crate::urls::normalize(url)
    }
    #[deprecated(note = "renamed to `percent_decode`")]
    pub fn unescaped(path: &str) -> Option<String> {
        crate::urls::percent_decode(path)
    }
}
