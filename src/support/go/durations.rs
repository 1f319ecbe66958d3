//! Durations: `1h30m`, `1.5s`.

use std::time::Duration;

use crate::quote;

/// Why a text is not a duration. The messages are Go's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// The text is malformed, or the value is out of range.
    #[error("time: invalid duration {}", quote(.text.as_bytes()))]
    Invalid { text: String },
    #[error("time: missing unit in duration {}", quote(.text.as_bytes()))]
    MissingUnit { text: String },
    #[error(
        "time: unknown unit {} in duration {}",
        quote(.unit.as_bytes()), quote(.text.as_bytes())
    )]
    UnknownUnit { unit: String, text: String },
}

/// A duration as Go's `time.Duration.String` prints it: `1.5s`, `300ms`, `2m3s`, `1h0m0s`.
pub fn format_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let decimal = |value: u128, unit: u128, name: &str| {
        let whole = value / unit;
        let mut rest = value % unit;
        let mut width = unit.ilog10() as usize;
        if rest == 0 {
            return format!("{whole}{name}");
        }
        while rest.is_multiple_of(10) {
            rest /= 10;
            width -= 1;
        }
        format!("{whole}.{rest:0width$}{name}")
    };

    match nanos {
        0 => "0s".into(),
        nanos if nanos < 1_000 => format!("{nanos}ns"),
        nanos if nanos < 1_000_000 => decimal(nanos, 1_000, "µs"),
        nanos if nanos < 1_000_000_000 => decimal(nanos, 1_000_000, "ms"),
        nanos => {
            let minutes = nanos / 60_000_000_000;
            let seconds = decimal(nanos % 60_000_000_000, 1_000_000_000, "s");
            match (minutes / 60, minutes % 60) {
                (0, 0) => seconds,
                (0, minutes) => format!("{minutes}m{seconds}"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}"),
            }
        }
    }
}

/// Parses a duration that is not negative, by the rules of [`parse_duration_ns`].
///
/// # Errors
/// The string is not such a duration. The message matches Go's.
pub fn parse_unsigned_duration(text: &str) -> Result<Duration, DurationError> {
    let nanos = parse(text)?;
    u64::try_from(nanos).map(Duration::from_nanos).map_err(|_| invalid(text))
}

/// Parses a duration like Go's `time.ParseDuration`: `1h30m`, `300ms`, `1.5s`. A unit is mandatory,
/// except for a bare 0. Returns nanoseconds, or `None` if the string is invalid or the value
/// overflows 64 bits.
pub fn parse_duration_ns(text: &str) -> Option<i64> {
    parse(text).ok()
}

fn invalid(text: &str) -> DurationError {
    DurationError::Invalid { text: text.to_owned() }
}

fn parse(text: &str) -> Result<i64, DurationError> {
    let invalid = || invalid(text);
    let (is_negative, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(invalid());
    }

    let mut total = 0u64;
    while !rest.is_empty() {
        let (whole, after) = split_digits(rest);
        let (fraction, after) = match after.strip_prefix('.') {
            Some(after) => split_digits(after),
            None => ("", after),
        };
        if whole.is_empty() && fraction.is_empty() {
            return Err(invalid());
        }
        let whole: u64 = match whole {
            "" => 0,
            whole => whole.parse().map_err(|_| invalid())?,
        };

        let end = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let unit = unit_ns(&after[..end], text)?;
        rest = &after[end..];
        let component = whole.checked_mul(unit).filter(|component| *component <= DURATION_MAX);
        let component = component.map(|component| component + fraction_ns(fraction, unit));
        let sum = component.and_then(|component| total.checked_add(component));
        total = sum.filter(|sum| *sum <= DURATION_MAX).ok_or_else(invalid)?;
    }

    let nanos =
        if is_negative { 0i64.checked_sub_unsigned(total) } else { i64::try_from(total).ok() };
    nanos.ok_or_else(invalid)
}

/// One more than the longest positive duration in nanoseconds, which is the magnitude of the
/// longest negative one.
const DURATION_MAX: u64 = 1 << 63;

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()))
}

fn unit_ns(unit: &str, text: &str) -> Result<u64, DurationError> {
    Ok(match unit {
        "ns" => 1,
        // Unicode has two signs for micro.
        "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        "" => return Err(DurationError::MissingUnit { text: text.to_owned() }),
        unit => {
            return Err(DurationError::UnknownUnit {
                unit: unit.to_owned(),
                text: text.to_owned(),
            });
        }
    })
}

/// Nanoseconds in `0.fraction` units, with as many digits as fit and with Go's rounding.
fn fraction_ns(fraction: &str, unit: u64) -> u64 {
    let mut value = 0u64;
    let mut scale = 1.0;
    for digit in fraction.bytes() {
        let more =
            value.checked_mul(10).and_then(|value| value.checked_add(u64::from(digit - b'0')));
        let Some(more) = more.filter(|more| *more <= DURATION_MAX) else { break };
        value = more;
        scale *= 10.0;
    }
    (value as f64 * (unit as f64 / scale)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations_like_go() {
        for (text, value) in [
            ("1h30m", Some(5_400_000_000_000)),
            ("1.5s", Some(1_500_000_000)),
            (".5ms", Some(500_000)),
            ("-1s", Some(-1_000_000_000)),
            ("2562047h47m16.854775807s", Some(i64::MAX)),
            ("2562048h", None),
            ("99999999999h", None),
            ("5", None),
            (".s", None),
            ("0", Some(0)),
        ] {
            assert_eq!(parse_duration_ns(text), value, "{text}");
        }
    }

    #[test]
    fn durations_round_trip() {
        for (text, nanos) in [
            ("3.477135ms", 3_477_135),
            ("1.5s", 1_500_000_000),
            ("2m3s", 123_000_000_000),
            ("1h0m0s", 3_600_000_000_000),
            ("12µs", 12_000),
            ("7ns", 7),
        ] {
            assert_eq!(format_duration(Duration::from_nanos(nanos)), text);
            assert_eq!(parse_unsigned_duration(text), Ok(Duration::from_nanos(nanos)));
        }
        let error = |text| parse_unsigned_duration(text).unwrap_err().to_string();
        assert_eq!(error("3"), "time: missing unit in duration \"3\"");
        assert_eq!(error("x"), "time: invalid duration \"x\"");
    }
}
