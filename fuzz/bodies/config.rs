//! The configuration file: arbitrary bytes as YAML, and settings whose validity is known.

use std::collections::BTreeMap;

use norn_server::config::ServerConfig;
use norn_server::config::file::{self, Problem};
use norn_server::config::flags::{FLAGS, Flag, Kind, Values};

use crate::choices::Choices;
use crate::memory;

/// Memory allowed for expanding a file's aliases. The parser's budget is 64 MiB of text, briefly
/// held twice, and 250,000 nodes.
const UNFOLDED_BYTES: usize = 192 << 20;

/// Parses arbitrary bytes, YAML-like text, or known settings. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = Choices::new(bytes);
    match choices.byte() % 4 {
        0 => drop(read(&String::from_utf8_lossy(choices.rest()))),
        1 => drop(read(&written(&mut choices))),
        _ => settings(&mut choices),
    }
}

/// Parses a file and builds a server configuration from it. Either step may fail, but only with a
/// non-empty message.
fn read(yaml: &str) -> Result<Values, Problem> {
    let fixed = if yaml.contains('*') { UNFOLDED_BYTES } else { 256 << 10 };
    // The factor 1000 covers one-letter scalars: each, with its comma, becomes a node, a position
    // and a string.
    let read = memory::bounded(yaml.len(), 1000, fixed, || file::read(yaml));
    match &read {
        Ok(values) => {
            if let Err(text) = ServerConfig::new(values) {
                assert!(!text.is_empty());
            }
        }
        Err(Problem::Verify(text) | Problem::Line(text)) => assert!(!text.is_empty()),
    }
    read
}

/// Generates YAML-like text.
fn written(choices: &mut Choices<'_>) -> String {
    const PIECES: [&str; 28] = [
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
            _ => text.push_str(PIECES[choices.below(PIECES.len())]),
        }
    }
    text
}

/// The value that a file gives to a setting.
#[derive(Clone, Copy, Debug)]
enum Said {
    Nothing,
    Bool(bool),
    Number(i64),
    Fraction,
    Text,
    List,
}

/// Generates settings whose validity is known. If all are valid, parsing returns the same values.
/// Otherwise the file is rejected.
fn settings(choices: &mut Choices<'_>) {
    let known = |flag: &&Flag| {
        let is_kind = matches!(flag.kind, Kind::Bool | Kind::Uint | Kind::Int | Kind::Duration);
        is_kind && flag.name != "version"
    };
    let flags: Vec<&Flag> = FLAGS.iter().filter(known).collect();
    let mut said = BTreeMap::new();
    let mut yaml = String::new();
    for _ in 0..choices.below(6) {
        let flag = flags[choices.below(flags.len())];
        let value = match choices.byte() % 12 {
            0 => Said::Nothing,
            1 => Said::Fraction,
            2 => Said::Text,
            3 => Said::List,
            4..8 => Said::Bool(choices.bool()),
            // The shift gives numbers of every magnitude.
            _ => Said::Number(choices.long() as i64 >> choices.below(64)),
        };
        let text = match value {
            Said::Nothing => String::new(),
            Said::Bool(is) => is.to_string(),
            Said::Number(number) => number.to_string(),
            Said::Fraction => "1.5".to_owned(),
            Said::Text => "'1'".to_owned(),
            Said::List => "[1]".to_owned(),
        };
        // Each name comes only once: how a repeated name is treated is up to the parser.
        if said.contains_key(flag.name) {
            continue;
        }
        said.insert(flag.name, (flag, value));
        yaml.push_str(&format!("{}: {text}\n", flag.name));
    }
    let is_right = |(flag, value): &(&Flag, Said)| match (flag.kind, value) {
        (_, Said::Nothing) | (Kind::Bool, Said::Bool(_)) => true,
        (Kind::Uint, Said::Number(number)) => *number >= 0,
        (Kind::Int | Kind::Duration, Said::Number(_)) => true,
        _ => false,
    };
    let read = read(&yaml);
    if !said.values().all(is_right) {
        assert!(read.is_err(), "accepted:\n{yaml}");
        return;
    }
    let values = read.unwrap_or_else(|problem| panic!("{problem:?}:\n{yaml}"));
    for (name, (flag, value)) in said {
        match (flag.kind, value) {
            (Kind::Bool, Said::Bool(is)) => assert_eq!(values.bool(name), is, "{yaml}"),
            (Kind::Uint, Said::Number(n)) => {
                assert_eq!(i64::try_from(values.uint(name)), Ok(n), "{yaml}");
            }
            (Kind::Int, Said::Number(n)) => assert_eq!(values.int(name), n, "{yaml}"),
            // A duration in nanoseconds. Negative durations read as 0.
            (_, Said::Number(n)) => {
                let ms = u64::try_from(n / 1_000_000).unwrap_or(0);
                assert_eq!(values.duration_ms(name), ms, "{yaml}");
            }
            _ => assert!(!values.is_set(name), "{yaml}"),
        }
    }
}
