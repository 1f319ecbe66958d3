//! The `grpc-timeout` header: up to eight digits and a unit.

use std::time::Duration;

use super::ErrorStatus;

/// Parses the value of `grpc-timeout`.
///
/// # Errors
/// The value is malformed. The error message is that of grpc-go's server.
pub fn parse(value: &[u8]) -> Result<Duration, ErrorStatus> {
    let text = String::from_utf8_lossy(value);
    let malformed = |what: String| ErrorStatus::internal(format!("malformed grpc-timeout: {what}"));
    match text.len() {
        0 | 1 => {
            return Err(malformed(format!("transport: timeout string is too short: {text:?}")));
        }
        2..=9 => {}
        _ => return Err(malformed(format!("transport: timeout string is too long: {text:?}"))),
    }

    let unit_ns: u64 = match text.as_bytes()[text.len() - 1] {
        b'n' => 1,
        b'u' => 1_000,
        b'm' => 1_000_000,
        b'S' => 1_000_000_000,
        b'M' => 60_000_000_000,
        b'H' => 3_600_000_000_000,
        _ => {
            let what = format!("transport: timeout unit is not recognized: {text:?}");
            return Err(malformed(what));
        }
    };

    let digits = &text[..text.len() - 1];
    // `parse` accepts a plus sign, but gRPC does not.
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        let what = format!("strconv.ParseUint: parsing {digits:?}: invalid syntax");
        return Err(malformed(what));
    }
    let count: u64 = digits.parse().expect("up to eight digits");
    Ok(Duration::from_nanos(count.saturating_mul(unit_ns)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_grpc_timeout() {
        let took = |text: &str| parse(text.as_bytes()).unwrap();
        assert_eq!(took("5S"), Duration::from_secs(5));
        assert_eq!(took("4999996u"), Duration::from_micros(4_999_996));
        assert_eq!(took("0n"), Duration::ZERO);
        assert_eq!(took("99999999H"), Duration::from_nanos(u64::MAX));
        for (text, what) in [
            ("", "transport: timeout string is too short: \"\""),
            ("S", "transport: timeout string is too short: \"S\""),
            ("999999999S", "transport: timeout string is too long: \"999999999S\""),
            ("5", "transport: timeout string is too short: \"5\""),
            ("55", "transport: timeout unit is not recognized: \"55\""),
            ("+5S", "strconv.ParseUint: parsing \"+5\": invalid syntax"),
        ] {
            let refusal = parse(text.as_bytes()).unwrap_err();
            assert_eq!(refusal.message, format!("malformed grpc-timeout: {what}"));
        }
    }
}
