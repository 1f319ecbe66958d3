//! Go's rule for which unquoted YAML scalars are numbers. It differs from YAML's own for leading
//! zeros, and for numbers that exceed 64 bits.

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

/// Rewrites the scalars on which the two rules differ, so that the parser reads them as Go does.
/// The lines stay where they are. Text after a syntax error stays unchanged, for the parser to
/// report.
pub(super) fn respell(yaml: &str) -> String {
    let mut respelled = String::with_capacity(yaml.len());
    let mut copied = 0;

    for (event, span) in Parser::new_from_str(yaml).map_while(Result::ok) {
        if let Event::Scalar { value, style: ScalarStyle::Plain { .. }, tag: None, .. } = event
            && let Some(spelling) = unambiguous_spelling(&value)
            && let Some(range) = span.byte_range()
        {
            respelled.push_str(&yaml[copied..range.start]);
            respelled.push_str(&spelling);
            copied = range.end;
        }
    }

    respelled + &yaml[copied..]
}

/// Go tries an integer of 64 bits, then a finite float, and otherwise keeps the text. `None` if the
/// parser gets the same result, so that its messages quote what the file says.
fn unambiguous_spelling(scalar: &str) -> Option<String> {
    let number = scalar.replace('_', "");
    let unsigned = number.trim_start_matches(['+', '-']);
    if scalar.starts_with('_') || !unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }
    if norn_go::parse_int(&number).is_some() || norn_go::parse_uint(&number).is_some() {
        return None;
    }

    let is_decimal = unsigned.bytes().all(|byte| byte.is_ascii_digit());
    let may_have_radix = unsigned.starts_with('0') && unsigned.chars().all(char::is_alphanumeric);
    match number.parse::<f64>() {
        Ok(float) if float.is_finite() => is_decimal.then(|| format!("{float:e}")),
        Ok(_) => Some(format!("'{scalar}'")),
        Err(_) => may_have_radix.then(|| format!("'{scalar}'")),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::file::read;

    #[test]
    fn leading_zero_means_octal_only_with_octal_digits() {
        let values = read("heartbeat-interval: 080\nelection-timeout: 01750\n").unwrap();

        assert_eq!(values.text("heartbeat-interval"), "80");
        assert_eq!(values.text("election-timeout"), "1000");
        assert!(read("name: 089\n").is_err());
        assert!(read("heartbeat-interval: '080'\n").is_err());
    }

    #[test]
    fn integer_beyond_64_bits_is_text_or_a_float() {
        let token = "0xffffffffffffffffffff";
        let yaml =
            format!("# \u{e9}\nold: 99999999999999999999\ninitial-cluster-token: &a {token}");

        assert_eq!(read(&yaml).unwrap().text("initial-cluster-token"), token);
        assert!(read("name: 99999999999999999999\n").is_err());
    }

    #[test]
    fn other_text_is_unchanged() {
        let yaml = "# 080\na: '080'\nb: !!str 080\nc: |\n  080\nd: 080 1e999\ne: [1, 3.10, .5_, 1a, -.inf]\nf: [";

        assert_eq!(super::respell(yaml), yaml);
    }
}
