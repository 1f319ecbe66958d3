//! Log lines on stderr, as etcd's client library writes them.

use std::time::{SystemTime, UNIX_EPOCH};

use norn_go as go;

/// Writes a line of JSON to stderr, as etcd's logger does. An empty `logger` is left out.
pub fn line(level: &str, logger: &str, message: &str, fields: &[(&str, &str)]) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut text = format!("{{\"level\":\"{level}\",\"ts\":\"{}\"", go::timestamp(now));
    let named = [("logger", logger), ("msg", message)];
    for (name, value) in named.iter().filter(|(_, value)| !value.is_empty()).chain(fields) {
        text.push_str(&format!(",\"{name}\":{}", json_string(value)));
    }
    eprintln!("{text}}}");
}

/// Quotes a JSON string. Unlike `encoding/json`, etcd's logger does not escape `<`, `>` and `&`.
pub fn json_string(text: &str) -> String {
    go::json_string(text).replace("\\u003c", "<").replace("\\u003e", ">").replace("\\u0026", "&")
}
