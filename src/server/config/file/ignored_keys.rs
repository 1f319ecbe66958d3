//! Keys of the configuration file that set nothing, and what their author may have meant.

use std::fmt;

use serde_json::Value;

use super::sections::{SECTIONS, is_security_section};
use crate::config::flags::removed::removed_flag_advice;
use crate::config::flags::security::{find_misspelt, is_security_setting, typos};
use crate::config::flags::{find, nearest, nearest_of};

/// A key with one of these words is taken for a security setting, however the rest is spelt.
#[rustfmt::skip]
const SECURITY_WORDS: &[&str] = &[
    "allowed", "audit", "auth", "authentication", "ca", "cipher", "ciphers", "crl", "mtls", "password",
    "security", "ssl", "tls", "whitelist",
];
/// This counts within a word too, as in `requireClientCert`.
const SECURITY_STEM: &str = "cert";

/// Longer keys get no suggestion: no flag is nearly as long, and the search takes quadratic time.
const SUGGESTED_BYTES_MAX: usize = 100;

/// A key that sets nothing. It displays as the reason, with a remedy if one is known.
pub(super) struct IgnoredKey {
    /// `None`: the key is at the top level.
    pub(super) section: Option<&'static str>,
    /// In lower case.
    pub(super) key: String,
    pub(super) value: Value,
}

impl IgnoredKey {
    /// Whether the key seems to ask for a protection, so that it must not be ignored.
    pub(super) fn is_protection(&self) -> bool {
        let is_elsewhere = find(&self.key).is_some() && !is_security_setting(&self.key);
        let is_in_security_section = self.section.is_some_and(is_security_section) && !is_elsewhere;

        is_protection(&self.key, &self.value, is_in_security_section)
    }

    fn advice(&self) -> Option<String> {
        if self.key.len() > SUGGESTED_BYTES_MAX {
            return None;
        }

        // Keys are often copied from a command line or from environment variables.
        let name = self.key.replace('_', "-");
        let name = name.trim_start_matches('-').trim_start_matches("etcd-");
        match self.section {
            Some(section) => advice_in_section(section, name),
            None => advice_at_top_level(name),
        }
    }
}

impl fmt::Display for IgnoredKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let section = self.section.map_or_else(String::new, |section| format!("{section}."));
        write!(f, "unknown key {section}{}", self.key)?;
        if let Some(advice) = self.advice() {
            write!(f, ": {advice}")?;
        }
        Ok(())
    }
}

fn is_protection(key: &str, value: &Value, is_in_security_section: bool) -> bool {
    // By convention, a key with `x-` only holds an anchor. To ignore a key that skips a check is
    // safe.
    if key.starts_with("x-") || key.contains("skip") {
        return false;
    }

    let is_security = is_in_security_section || is_security_name(key);
    match value {
        Value::Null => false,
        // For a setting that is on by default, `false` is the protection.
        Value::Bool(false) => find_misspelt(key).is_some_and(|flag| flag.default == "true"),
        Value::String(text) if text.is_empty() => false,
        Value::Array(items) => items.iter().any(|item| is_protection("", item, is_security)),
        Value::Object(fields) => {
            fields.iter().any(|(key, value)| is_protection(&key.to_lowercase(), value, is_security))
        }
        _ => is_security,
    }
}

fn is_security_name(key: &str) -> bool {
    let mut words = key.split(|c: char| !c.is_alphanumeric());
    let mut sections = SECTIONS.iter().map(|(section, _, _)| *section);

    words.any(|word| SECURITY_WORDS.contains(&word))
        || key.contains(SECURITY_STEM)
        || find_misspelt(key.trim_start_matches("etcd")).is_some()
        || sections.any(|section| is_security_section(section) && typos(key, section).is_some())
}

fn advice_at_top_level(name: &str) -> Option<String> {
    if matches!(name, "config-file" | "version") {
        return Some("it is only a flag".to_owned());
    }
    if find(name).is_some() {
        return Some(did_you_mean(name));
    }
    if let Some((section, _, _)) = SECTIONS.iter().find(|(_, key, _)| *key == name) {
        return Some(format!("it belongs in a section, such as {section}"));
    }

    let sections = || SECTIONS.iter().map(|(section, _, _)| *section);
    removed_flag_advice(name)
        .or_else(|| nearest_of(name, sections()).or_else(|| nearest(name)).map(did_you_mean))
}

fn advice_in_section(section: &str, name: &str) -> Option<String> {
    let rows = || SECTIONS.iter().filter(|(own, _, _)| *own == section);
    if let Some((_, key, _)) = rows().find(|(_, key, flag)| *key == name || *flag == name) {
        return Some(did_you_mean(key));
    }
    if find(name).is_some() || SECTIONS.iter().any(|(section, _, _)| *section == name) {
        return Some("it belongs at the top level, so check its indentation".to_owned());
    }
    nearest_of(name, rows().map(|(_, key, _)| *key)).map(did_you_mean)
}

fn did_you_mean(key: &str) -> String {
    format!("did you mean {key}?")
}
