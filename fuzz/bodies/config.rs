//! The configuration file: arbitrary bytes as YAML, and settings whose validity is known.

use std::collections::BTreeMap;

use norn_server::config::MemberConfig;
use norn_server::config::file::{self, ConfigFileError};
use norn_server::config::flags::{FLAGS, Flag, FlagKind, FlagValues};

use crate::choices::FuzzInput;
use crate::memory;

/// Memory allowed for expanding a file's aliases. The parser's budget is 64 MiB of text, briefly
/// held twice, and 250,000 nodes.
const ALIAS_EXPANSION_BYTES: usize = 192 << 20;

/// Parses arbitrary bytes, YAML-like text, or known settings. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    match choices.byte() % 4 {
        0 => drop(check_parse(&String::from_utf8_lossy(choices.rest()))),
        1 => drop(check_parse(&generate_yaml(&mut choices))),
        _ => check_known_settings(&mut choices),
    }
}

/// Parses a file and builds a server configuration from it. Either step may fail, but only with a
/// non-empty message.
fn check_parse(yaml: &str) -> Result<FlagValues, ConfigFileError> {
    let fixed = if yaml.contains('*') { ALIAS_EXPANSION_BYTES } else { 256 << 10 };
    // The factor 1000 covers one-letter scalars: each, with its comma, becomes a node, a position
    // and a string.
    let read = memory::with_limit(yaml.len(), 1000, fixed, || file::read(yaml));
    match &read {
        Ok(values) => {
            if let Err(error) = MemberConfig::from_flags(values) {
                assert!(!error.to_string().is_empty());
            }
        }
        Err(ConfigFileError::Verify(text) | ConfigFileError::Line(text)) => {
            assert!(!text.is_empty());
        }
    }
    read
}

/// Generates YAML-like text.
fn generate_yaml(choices: &mut FuzzInput<'_>) -> String {
    const FRAGMENTS: [&str; 28] = [
        "\n",
        ": ",
        "- ",
        "  ",
        "[",
        "]",
        "{",
        "}",
        ",",
        "'",
        "\"",
        "|",
        ">",
        "#",
        "&a ",
        "*a",
        "!!str ",
        "? ",
        "---\n",
        "null",
        "true",
        "1",
        "-1.5",
        "1e3",
        "http://h:1",
        "client-transport-security:\n  ",
        "é",
        "\t",
    ];
    let mut text = String::new();
    while !choices.is_done() {
        match choices.byte() % 3 {
            0 => {
                text.push_str(FLAGS[choices.below(FLAGS.len())].name);
                text.push_str(": ");
            }
            _ => text.push_str(FRAGMENTS[choices.below(FRAGMENTS.len())]),
        }
    }
    text
}

/// The value that a file gives to a setting.
#[derive(Clone, Copy, Debug)]
enum SettingValue {
    Nothing,
    Bool(bool),
    Number(i64),
    Fraction,
    Text,
    List,
}

/// Generates settings whose validity is known. If all are valid, parsing returns the same values.
/// Otherwise the file is rejected.
fn check_known_settings(choices: &mut FuzzInput<'_>) {
    let known = |flag: &&Flag| {
        let is_kind = matches!(
            flag.kind,
            FlagKind::Bool | FlagKind::Uint | FlagKind::Int | FlagKind::Duration
        );
        is_kind && flag.name != "version"
    };
    let flags: Vec<&Flag> = FLAGS.iter().filter(known).collect();
    let mut settings = BTreeMap::new();
    let mut yaml = String::new();
    for _ in 0..choices.below(6) {
        let flag = flags[choices.below(flags.len())];
        let value = match choices.byte() % 12 {
            0 => SettingValue::Nothing,
            1 => SettingValue::Fraction,
            2 => SettingValue::Text,
            3 => SettingValue::List,
            4..8 => SettingValue::Bool(choices.bool()),
            // The shift gives numbers of every magnitude.
            _ => SettingValue::Number(choices.u64() as i64 >> choices.below(64)),
        };
        let text = match value {
            SettingValue::Nothing => String::new(),
            SettingValue::Bool(is) => is.to_string(),
            SettingValue::Number(number) => number.to_string(),
            SettingValue::Fraction => "1.5".to_owned(),
            SettingValue::Text => "'1'".to_owned(),
            SettingValue::List => "[1]".to_owned(),
        };
        // Each name comes only once: how a repeated name is treated is up to the parser.
        if settings.contains_key(flag.name) {
            continue;
        }
        settings.insert(flag.name, (flag, value));
        yaml.push_str(&format!("{}: {text}\n", flag.name));
    }
    let is_valid = |(flag, value): &(&Flag, SettingValue)| match (flag.kind, value) {
        (_, SettingValue::Nothing) | (FlagKind::Bool, SettingValue::Bool(_)) => true,
        (FlagKind::Uint, SettingValue::Number(number)) => *number >= 0,
        (FlagKind::Int | FlagKind::Duration, SettingValue::Number(_)) => true,
        _ => false,
    };
    let read = check_parse(&yaml);
    if !settings.values().all(is_valid) {
        assert!(read.is_err(), "accepted:\n{yaml}");
        return;
    }
    let values = read.unwrap_or_else(|problem| panic!("{problem:?}:\n{yaml}"));
    for (name, (flag, value)) in settings {
        match (flag.kind, value) {
            (FlagKind::Bool, SettingValue::Bool(is)) => assert_eq!(values.bool(name), is, "{yaml}"),
            (FlagKind::Uint, SettingValue::Number(n)) => {
                assert_eq!(i64::try_from(values.uint(name)), Ok(n), "{yaml}");
            }
            (FlagKind::Int, SettingValue::Number(n)) => assert_eq!(values.int(name), n, "{yaml}"),
            // A duration in nanoseconds. Negative durations read as 0.
            (_, SettingValue::Number(n)) => {
                let ms = u64::try_from(n / 1_000_000).unwrap_or(0);
                assert_eq!(values.duration_ms(name), ms, "{yaml}");
            }
            _ => assert!(!values.is_set(name), "{yaml}"),
        }
    }
}
