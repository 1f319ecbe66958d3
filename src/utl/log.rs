//! Log lines on stderr, in etcdutl's human-readable format.

use std::time::{SystemTime, UNIX_EPOCH};

/// Writes a line of the form `time, level, text, {"name":"value"}`, separated by tabs. Hexadecimal
/// numbers are in quotes, like text.
pub(crate) fn line(level: &str, text: &str, fields: &[(&str, &str)]) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let time = norn_go::timestamp(now);
    let time = format!("{}Z", time.split('.').next().unwrap_or_default());

    let fields: Vec<String> = fields
        .iter()
        .map(|(name, value)| format!("\"{name}\": {}", norn_command::log::json_string(value)))
        .collect();
    let fields =
        if fields.is_empty() { String::new() } else { format!("\t{{{}}}", fields.join(", ")) };
    eprintln!("{time}\t{level}\t{text}{fields}");
}
