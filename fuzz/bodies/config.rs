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
/// Memory allowed for a file without aliases, regardless of its length.
const FIXED_MEMORY_BYTES: usize = 256 << 10;
/// Each one-letter scalar, with its comma, becomes a node, a position and a string.
const MEMORY_FACTOR: usize = 1000;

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
    let may_have_aliases = yaml.contains('*');
    let fixed_bytes = if may_have_aliases { ALIAS_EXPANSION_BYTES } else { FIXED_MEMORY_BYTES };
    let result = memory::with_limit(yaml.len(), MEMORY_FACTOR, fixed_bytes, || file::read(yaml));

    match &result {
        Ok(values) => {
            if let Err(error) = MemberConfig::from_flags(values) {
                assert!(!error.to_string().is_empty());
            }
        }
        Err(ConfigFileError::Verify(text) | ConfigFileError::Line(text)) => {
            assert!(!text.is_empty());
        }
    }

    result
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
#[derive(Clone, Copy)]
enum SettingValue {
    Nothing,
    Bool(bool),
    Number(i64),
    Fraction,
    Text,
    List,
}

impl SettingValue {
    fn generate(choices: &mut FuzzInput<'_>) -> SettingValue {
        match choices.byte() % 12 {
            0 => SettingValue::Nothing,
            1 => SettingValue::Fraction,
            2 => SettingValue::Text,
            3 => SettingValue::List,
            4..8 => SettingValue::Bool(choices.bool()),
            _ => {
                // The shift gives numbers of every magnitude.
                let bits = choices.u64() as i64;
                let shift = choices.below(64);
                SettingValue::Number(bits >> shift)
            }
        }
    }

    fn to_yaml(self) -> String {
        match self {
            SettingValue::Nothing => String::new(),
            SettingValue::Bool(is_on) => is_on.to_string(),
            SettingValue::Number(number) => number.to_string(),
            SettingValue::Fraction => "1.5".to_owned(),
            SettingValue::Text => "'1'".to_owned(),
            SettingValue::List => "[1]".to_owned(),
        }
    }

    fn is_valid_for(self, kind: FlagKind) -> bool {
        match (kind, self) {
            (_, SettingValue::Nothing) | (FlagKind::Bool, SettingValue::Bool(_)) => true,
            (FlagKind::Uint, SettingValue::Number(number)) => number >= 0,
            (FlagKind::Int | FlagKind::Duration, SettingValue::Number(_)) => true,
            _ => false,
        }
    }
}

/// Generates settings whose validity is known. If all are valid, parsing returns the same values.
/// Otherwise the file is rejected.
fn check_known_settings(choices: &mut FuzzInput<'_>) {
    let flags: Vec<&Flag> = FLAGS.iter().filter(|flag| has_known_validity(flag)).collect();

    let mut settings = BTreeMap::new();
    let mut yaml = String::new();
    for _ in 0..choices.below(6) {
        let flag = flags[choices.below(flags.len())];
        let value = SettingValue::generate(choices);

        // Each name comes only once: how a repeated name is treated is up to the parser.
        if settings.contains_key(flag.name) {
            continue;
        }
        settings.insert(flag.name, (flag, value));
        yaml.push_str(&format!("{}: {}\n", flag.name, value.to_yaml()));
    }

    let result = check_parse(&yaml);
    let are_all_valid = settings.values().all(|(flag, value)| value.is_valid_for(flag.kind));
    if !are_all_valid {
        assert!(result.is_err(), "accepted:\n{yaml}");
        return;
    }

    let values = result.unwrap_or_else(|error| panic!("{error:?}:\n{yaml}"));
    for (flag, value) in settings.into_values() {
        assert_parsed_as(&values, flag, value, &yaml);
    }
}

/// Whether [`SettingValue::is_valid_for`] knows which values a file may give to this flag.
fn has_known_validity(flag: &Flag) -> bool {
    let is_bool_or_number =
        matches!(flag.kind, FlagKind::Bool | FlagKind::Uint | FlagKind::Int | FlagKind::Duration);
    is_bool_or_number && flag.name != "version"
}

/// Checks that `flag` has the valid `value` that `yaml` gave to it.
fn assert_parsed_as(values: &FlagValues, flag: &Flag, value: SettingValue, yaml: &str) {
    let name = flag.name;
    match (flag.kind, value) {
        (FlagKind::Bool, SettingValue::Bool(is_on)) => {
            assert_eq!(values.bool(name), is_on, "{yaml}");
        }
        (FlagKind::Uint, SettingValue::Number(number)) => {
            assert_eq!(i64::try_from(values.uint(name)), Ok(number), "{yaml}");
        }
        (FlagKind::Int, SettingValue::Number(number)) => {
            assert_eq!(values.int(name), number, "{yaml}");
        }
        // A file gives a duration in nanoseconds. A negative duration reads as 0.
        (_, SettingValue::Number(ns)) => {
            let ms = u64::try_from(ns / 1_000_000).unwrap_or(0);
            assert_eq!(values.duration_ms(name), ms, "{yaml}");
        }
        _ => assert!(!values.is_set(name), "{yaml}"),
    }
}
