//! The command line and environment: arbitrary arguments, and values checked against reference
//! implementations of Go's parsers.

use std::collections::BTreeMap;

use norn_server::config::MemberConfig;
use norn_server::config::flags::{self, FLAGS, Flag, FlagKind, FlagValues, FlagsError};

use crate::choices::FuzzInput;

/// The largest magnitude of a Go duration, which is that of the most negative one.
const DURATION_NS_MAX: u64 = 1 << 63;

/// Parses one value, or arguments and environment. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    match choices.byte() % 4 {
        0 => check_value(&String::from_utf8_lossy(choices.rest())),
        1 => check_value(&generate_number(&mut choices)),
        _ => check_args_and_env(&mut choices),
    }
}

/// Generates text that resembles a number or a duration, which random bytes rarely do.
fn generate_number(choices: &mut FuzzInput<'_>) -> String {
    const FRAGMENTS: [&str; 24] = [
        "0",
        "1",
        "7",
        "8",
        "9",
        "-",
        "+",
        "_",
        "0x",
        "0o",
        "0b",
        ".",
        "s",
        "ms",
        "us",
        "ns",
        "m",
        "h",
        "µs",
        "e",
        "f",
        // These are `u64::MAX`, `i64::MAX + 1`, and the most hours that a duration holds.
        "18446744073709551615",
        "9223372036854775808",
        "2562047",
    ];

    let count = choices.below(8);
    (0..count).map(|_| FRAGMENTS[choices.below(FRAGMENTS.len())]).collect()
}

/// Passes the text to a flag of each kind. It must be accepted exactly when Go accepts it, and with
/// the same value.
fn check_value(text: &str) {
    let parse = |name: &str| flags::parse(&[format!("--{name}={text}")], []);

    let uint = parse("snapshot-count").ok().map(|values| values.uint("snapshot-count"));
    assert_eq!(uint, go_uint(text), "an unsigned number: {text:?}");

    let int = parse("quota-backend-bytes").ok().map(|values| values.int("quota-backend-bytes"));
    assert_eq!(int, go_int(text), "a number: {text:?}");

    let duration = go_duration(text);
    assert_eq!(norn_go::parse_duration_ns(text), duration, "a duration: {text:?}");
    let is_rejected = parse("raft-read-timeout").is_err();
    assert_eq!(is_rejected, duration.is_none());
}

/// Go's `strconv.ParseUint(text, 0, 64)`.
fn go_uint(text: &str) -> Option<u64> {
    let lower = text.to_ascii_lowercase();
    let (base, digits) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, &lower[..]),
    };

    // An underscore must be between digits, or between the base prefix and a digit.
    let mut previous = if base == 10 { '_' } else { '0' };
    let mut value = 0u64;
    let mut has_digit = false;
    for character in digits.chars() {
        if character != '_' {
            let digit = u64::from(character.to_digit(base)?);
            value = value.checked_mul(u64::from(base))?.checked_add(digit)?;
            has_digit = true;
        } else if previous == '_' {
            return None;
        }
        previous = character;
    }

    (has_digit && previous != '_').then_some(value)
}

/// Go's `strconv.ParseInt(text, 0, 64)`.
fn go_int(text: &str) -> Option<i64> {
    match text.strip_prefix('-') {
        Some(rest) => i64::try_from(-i128::from(go_uint(rest)?)).ok(),
        None => i64::try_from(go_uint(text.strip_prefix('+').unwrap_or(text))?).ok(),
    }
}

/// Go's `time.ParseDuration`, in nanoseconds. Uses floating point only where Go does.
fn go_duration(text: &str) -> Option<i64> {
    let (is_negative, mut rest) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    if rest == "0" {
        return Some(0);
    }
    if rest.is_empty() {
        return None;
    }

    let mut total_ns = 0u64;
    while !rest.is_empty() {
        let (component_ns, after) = split_duration_component(rest)?;
        total_ns = total_ns.checked_add(component_ns).filter(|sum| *sum <= DURATION_NS_MAX)?;
        rest = after;
    }

    match (is_negative, i64::try_from(total_ns)) {
        (true, Ok(total)) => Some(-total),
        (true, Err(_)) => Some(i64::MIN),
        (false, total) => total.ok(),
    }
}

/// Parses a leading number with its unit, such as `1.5h`. Returns its nanoseconds and the rest.
fn split_duration_component(text: &str) -> Option<(u64, &str)> {
    let (whole_digits, rest) = split_digits(text);
    let (fraction_digits, rest) = match rest.strip_prefix('.') {
        Some(after_point) => split_digits(after_point),
        None => ("", rest),
    };
    if whole_digits.is_empty() && fraction_digits.is_empty() {
        return None;
    }

    let unit_len = rest.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(rest.len());
    let (unit, rest) = rest.split_at(unit_len);
    let unit_ns = nanoseconds_per(unit)?;

    let whole: u64 = if whole_digits.is_empty() { 0 } else { whole_digits.parse().ok()? };
    let whole_ns = whole.checked_mul(unit_ns).filter(|ns| *ns <= DURATION_NS_MAX)?;
    Some((whole_ns + fraction_ns(fraction_digits, unit_ns), rest))
}

/// Splits a text after its leading decimal digits.
fn split_digits(text: &str) -> (&str, &str) {
    let len = text.bytes().take_while(u8::is_ascii_digit).count();
    text.split_at(len)
}

fn nanoseconds_per(unit: &str) -> Option<u64> {
    match unit {
        "ns" => Some(1),
        // The prefix is the micro sign or the Greek letter mu.
        "us" | "µs" | "μs" => Some(1_000),
        "ms" => Some(1_000_000),
        "s" => Some(1_000_000_000),
        "m" => Some(60_000_000_000),
        "h" => Some(3_600_000_000_000),
        _ => None,
    }
}

/// The nanoseconds in a fraction of a unit, given the digits after the decimal point.
fn fraction_ns(digits: &str, unit_ns: u64) -> u64 {
    let mut numerator = 0u64;
    let mut denominator = 1f64;
    for digit in digits.bytes() {
        // Go ignores the digits that would overflow the numerator.
        let next = u128::from(numerator) * 10 + u128::from(digit - b'0');
        if next > u128::from(DURATION_NS_MAX) {
            break;
        }

        numerator = next as u64;
        denominator *= 10.0;
    }

    (numerator as f64 * (unit_ns as f64 / denominator)) as u64
}

/// Parses arguments and variables. Parsing and configuration may each fail, but only with a
/// message. The order of variables does not matter.
fn check_args_and_env(choices: &mut FuzzInput<'_>) {
    let (args, env) = generate_args_and_env(choices);

    match flags::parse(&args, env.clone()) {
        Ok(values) => {
            let reversed_env = env.into_iter().rev();
            assert!(flags::parse(&args, reversed_env).is_ok(), "the order of variables matters");
            check_parsed_values(&values);
        }
        Err(FlagsError::Usage(text) | FlagsError::Verify(text) | FlagsError::Conflict(text)) => {
            assert!(!text.is_empty());
        }
        Err(FlagsError::Help) => {}
    }
}

fn check_parsed_values(values: &FlagValues) {
    for flag in FLAGS {
        let text = values.text(flag.name);
        if flag.kind == FlagKind::Duration {
            assert!(go_duration(text).is_some(), "--{}={text}", flag.name);
        }
    }

    if let Err(error) = MemberConfig::from_flags(values) {
        assert!(!error.to_string().is_empty());
    }
}

/// Generates arguments and variables. The variables are a map, because the environment of a process
/// has each only once.
fn generate_args_and_env(choices: &mut FuzzInput<'_>) -> (Vec<String>, BTreeMap<String, String>) {
    let mut args = Vec::new();
    let mut env = BTreeMap::new();
    for _ in 0..choices.below(8) {
        let flag = &FLAGS[choices.below(FLAGS.len())];
        let value = generate_value(flag, choices);

        match choices.byte() % 5 {
            0 => args.push(format!("-{}={value}", flag.name)),
            1 => args.extend([format!("--{}", flag.name), value]),
            2 => args.push(String::from_utf8_lossy(choices.bytes(12)).into_owned()),
            _ => {
                let name = flag.name.to_uppercase().replace('-', "_");
                env.insert(format!("ETCD_{name}"), value);
            }
        }
    }
    (args, env)
}

/// A value of any kind, which may not be the kind that `flag` takes.
fn generate_value(flag: &Flag, choices: &mut FuzzInput<'_>) -> String {
    match choices.byte() % 6 {
        0 => generate_number(choices),
        1 => String::from_utf8_lossy(choices.bytes(30)).into_owned(),
        2 => "http://127.0.0.1:2380".to_owned(),
        3 => flag.default.to_owned(),
        4 => ["true", "false", "1", "T", ""][choices.below(5)].to_owned(),
        _ => {
            let first_port = choices.u16();
            let second_port = choices.byte();
            format!("a=http://h:{first_port},b=https://[::1]:{second_port}")
        }
    }
}
