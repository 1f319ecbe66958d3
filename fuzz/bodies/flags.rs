//! The command line and environment: arbitrary arguments, and values checked against reference
//! implementations of Go's parsers.

use norn_server::config::MemberConfig;
use norn_server::config::flags::{self, FLAGS, FlagKind, FlagsError};

use crate::choices::FuzzInput;

/// Parses one value, or arguments and environment. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    match choices.byte() % 4 {
        0 => {
            let text = String::from_utf8_lossy(choices.rest()).into_owned();
            check_value(&text);
        }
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
    assert_eq!(norn_go::parse_duration_ns(text), go_duration(text), "a duration: {text:?}");
    let refused = parse("raft-read-timeout").is_err();
    assert_eq!(refused, go_duration(text).is_none());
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
    let mut before = if base == 10 { '_' } else { '0' };
    let mut value = 0u64;
    let mut count = 0;
    for digit in digits.chars() {
        if digit == '_' {
            if before == '_' {
                return None;
            }
        } else {
            let digit = u64::from(digit.to_digit(base)?);
            value = value.checked_mul(u64::from(base))?.checked_add(digit)?;
            count += 1;
        }
        before = digit;
    }
    // `0_` has a digit, but none after its underscore.
    (count > 0 && before != '_').then_some(value)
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
    let (negative, mut rest) = match text.as_bytes().first() {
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
    let most = 1u64 << 63;
    let mut total = 0u64;
    while !rest.is_empty() {
        let digits = rest.len() - rest.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        let mut whole = 0u64;
        for digit in rest[..digits].bytes() {
            whole = whole.checked_mul(10)?.checked_add(u64::from(digit - b'0'))?;
        }
        if whole > most {
            return None;
        }
        rest = &rest[digits..];
        let mut fraction = 0u64;
        let mut scale = 1f64;
        let mut fraction_digits = 0;
        if let Some(after) = rest.strip_prefix('.') {
            fraction_digits =
                after.len() - after.trim_start_matches(|c: char| c.is_ascii_digit()).len();
            let mut full = false;
            for digit in after[..fraction_digits].bytes() {
                // Digits beyond what a number holds are dropped.
                let next = u128::from(fraction) * 10 + u128::from(digit - b'0');
                full |= next > u128::from(most);
                if !full {
                    fraction = next as u64;
                    scale *= 10.0;
                }
            }
            rest = &after[fraction_digits..];
        }
        if digits + fraction_digits == 0 {
            return None;
        }
        let end = rest.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(rest.len());
        let unit: u64 = match &rest[..end] {
            "ns" => 1,
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            _ => return None,
        };
        rest = &rest[end..];
        let mut component = whole.checked_mul(unit).filter(|component| *component <= most)?;
        if fraction > 0 {
            component += (fraction as f64 * (unit as f64 / scale)) as u64;
        }
        total = component.checked_add(total).filter(|total| *total <= most)?;
    }
    match (negative, i64::try_from(total)) {
        (true, Ok(total)) => Some(-total),
        (true, Err(_)) => Some(i64::MIN),
        (false, total) => total.ok(),
    }
}

/// Parses arguments and variables. Parsing and configuration may each fail, but only with a
/// message. The order of variables does not matter.
fn check_args_and_env(choices: &mut FuzzInput<'_>) {
    let mut args = Vec::new();
    let mut env = Vec::new();
    for _ in 0..choices.below(8) {
        let flag = &FLAGS[choices.below(FLAGS.len())];
        let value = match choices.byte() % 6 {
            0 => generate_number(choices),
            1 => String::from_utf8_lossy(choices.bytes(30)).into_owned(),
            2 => "http://127.0.0.1:2380".to_owned(),
            3 => flag.default.to_owned(),
            4 => ["true", "false", "1", "T", ""][choices.below(5)].to_owned(),
            _ => format!("a=http://h:{},b=https://[::1]:{}", choices.u16(), choices.byte()),
        };
        match choices.byte() % 5 {
            0 => args.push(format!("-{}={value}", flag.name)),
            1 => args.extend([format!("--{}", flag.name), value]),
            2 => args.push(String::from_utf8_lossy(choices.bytes(12)).into_owned()),
            _ => {
                let name = flag.name.to_uppercase().replace('-', "_");
                env.push((format!("ETCD_{name}"), value));
            }
        }
    }
    // The environment of a process has each variable only once.
    let env: std::collections::BTreeMap<_, _> = env.into_iter().collect();
    let parsed = flags::parse(&args, env.clone());
    let env: Vec<_> = env.into_iter().rev().collect();
    match parsed {
        Ok(values) => {
            assert!(flags::parse(&args, env).is_ok(), "the order of variables matters");
            for flag in FLAGS {
                let text = values.text(flag.name);
                if flag.kind == FlagKind::Duration {
                    assert!(go_duration(text).is_some(), "--{}={text}", flag.name);
                }
            }
            if let Err(error) = MemberConfig::from_flags(&values) {
                assert!(!error.to_string().is_empty());
            }
        }
        Err(FlagsError::Usage(text) | FlagsError::Verify(text) | FlagsError::Conflict(text)) => {
            assert!(!text.is_empty());
        }
        Err(FlagsError::Help) => {}
    }
}
