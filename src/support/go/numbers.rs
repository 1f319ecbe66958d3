//! Parses numbers and booleans, with Go's error messages.

use crate::quote;

/// Why a text is not a number or a boolean. `function` is the one that Go's message names.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    #[error("strconv.{function}: parsing {}: invalid syntax", quote(.text.as_bytes()))]
    Syntax { function: &'static str, text: String },
    #[error("strconv.{function}: parsing {}: value out of range", quote(.text.as_bytes()))]
    Range { function: &'static str, text: String },
}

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
        Some(rest) => parse_uint(rest).and_then(|magnitude| 0i64.checked_sub_unsigned(magnitude)),
        None => {
            let digits = text.strip_prefix('+').unwrap_or(text);
            parse_uint(digits).and_then(|magnitude| i64::try_from(magnitude).ok())
        }
    }
}

fn number_error(function: &'static str, text: &str, kind: &std::num::IntErrorKind) -> ParseError {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    let text = text.to_owned();
    match kind {
        PosOverflow | NegOverflow => ParseError::Range { function, text },
        _ => ParseError::Syntax { function, text },
    }
}

/// Parses a number like Go's `strconv.ParseInt(text, radix, 64)`.
pub fn parse_int_radix(text: &str, radix: u32) -> Result<i64, ParseError> {
    i64::from_str_radix(text, radix).map_err(|error| number_error("ParseInt", text, error.kind()))
}

/// Parses a number like Go's `strconv.ParseUint(text, radix, 64)`.
pub fn parse_uint_radix(text: &str, radix: u32) -> Result<u64, ParseError> {
    if text.starts_with('+') {
        return Err(number_error("ParseUint", text, &std::num::IntErrorKind::InvalidDigit));
    }
    u64::from_str_radix(text, radix).map_err(|error| number_error("ParseUint", text, error.kind()))
}

/// Parses `true`, `false` and their other spellings like Go's `strconv.ParseBool`.
pub fn parse_boolean(text: &str) -> Result<bool, ParseError> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err(ParseError::Syntax { function: "ParseBool", text: text.to_owned() }),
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
            parse_int_radix("zz", 16).unwrap_err().to_string(),
            "strconv.ParseInt: parsing \"zz\": invalid syntax"
        );
        assert_eq!(
            parse_uint_radix("fffffffffffffffff", 16).unwrap_err().to_string(),
            "strconv.ParseUint: parsing \"fffffffffffffffff\": value out of range"
        );
    }
}
