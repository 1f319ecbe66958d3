//! Parses numbers and booleans, with Go's error messages.

use crate::quote;

/// Parses a number like Go's `strconv.ParseUint(text, 0, 64)`: the prefix selects the base, a
/// leading 0 means octal, and underscores may separate digits.
pub fn parse_uint(text: &str) -> Option<u64> {
    let prefix = text.get(..2).map(str::to_ascii_lowercase);
    let (base, digits) = match prefix.as_deref() {
        Some("0x") => (16, &text[2..]),
        Some("0o") => (8, &text[2..]),
        Some("0b") => (2, &text[2..]),
        Some(_) if text.starts_with('0') => (8, &text[1..]),
        _ => (10, text),
    };
    // An underscore needs a digit, or the prefix, on its left, and a digit on its right.
    let misplaced = |text: &str| text.ends_with('_') || text.contains("__");
    if misplaced(digits) || (base == 10 && digits.starts_with('_')) {
        return None;
    }
    let digits = digits.replace('_', "");
    // Refuse a sign, which Rust would accept.
    if !digits.bytes().all(|digit| digit.is_ascii_alphanumeric()) {
        return None;
    }
    u64::from_str_radix(&digits, base).ok()
}

/// Parses a number like Go's `strconv.ParseInt(text, 0, 64)`.
pub fn parse_int(text: &str) -> Option<i64> {
    match text.strip_prefix('-') {
        Some(rest) => parse_uint(rest).and_then(|n| 0i64.checked_sub_unsigned(n)),
        None => {
            let digits = text.strip_prefix('+').unwrap_or(text);
            parse_uint(digits).and_then(|n| i64::try_from(n).ok())
        }
    }
}

fn number_error(function: &str, text: &str, kind: &std::num::IntErrorKind) -> String {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    let why = match kind {
        PosOverflow | NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    format!("strconv.{function}: parsing {}: {why}", quote(text.as_bytes()))
}

pub fn parse_i64(text: &str, radix: u32) -> Result<i64, String> {
    i64::from_str_radix(text, radix).map_err(|e| number_error("ParseInt", text, e.kind()))
}

pub fn parse_u64(text: &str, radix: u32) -> Result<u64, String> {
    if text.starts_with('+') {
        return Err(number_error("ParseUint", text, &std::num::IntErrorKind::InvalidDigit));
    }
    u64::from_str_radix(text, radix).map_err(|e| number_error("ParseUint", text, e.kind()))
}

/// Parses `true`, `false` and their other spellings like Go's `strconv.ParseBool`.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err(format!("strconv.ParseBool: parsing {}: invalid syntax", quote(text.as_bytes()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_base_prefixes_and_underscores() {
        for (text, value) in [
            ("0x10", Some(16)),
            ("0X1f", Some(31)),
            ("010", Some(8)),
            ("0_7", Some(7)),
            ("1_000", Some(1000)),
            ("0b_11", Some(3)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            ("08", None),
            ("+5", None),
            ("0x+5", None),
            ("1__0", None),
            ("_1", None),
            ("1_", None),
            ("0x", None),
            ("", None),
        ] {
            assert_eq!(parse_uint(text), value, "{text}");
        }
        assert_eq!(parse_int("-9223372036854775808"), Some(i64::MIN));
        assert_eq!(parse_int("+7"), Some(7));
        assert_eq!(parse_int("--7"), None);
    }

    #[test]
    fn fixed_radix_errors_match_go() {
        assert_eq!(
            parse_i64("zz", 16),
            Err("strconv.ParseInt: parsing \"zz\": invalid syntax".into())
        );
        assert_eq!(
            parse_u64("fffffffffffffffff", 16),
            Err("strconv.ParseUint: parsing \"fffffffffffffffff\": value out of range".into())
        );
    }
}
