//! Go's rule for which unquoted YAML scalars are numbers. It differs from YAML's own for leading
//! zeros, and for numbers that exceed 64 bits.

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

/// Rewrites the scalars that look like numbers, so that any YAML parser reads them as Go does. The
/// lines stay where they are. Text after a syntax error stays unchanged, for the parser to report.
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
/// scalar is such an integer, or nothing like a number.
fn unambiguous_spelling(scalar: &str) -> Option<String> {
    let begins_with_digit =
        scalar.trim_start_matches(['+', '-', '.']).starts_with(|c: char| c.is_ascii_digit());
    let is_one_token = scalar.chars().all(|c| c.is_ascii_alphanumeric() || "+-._".contains(c));
    if !begins_with_digit || !is_one_token {
        return None;
    }

    let digits = scalar.replace('_', "");
    if norn_go::parse_int(&digits).is_some() || norn_go::parse_uint(&digits).is_some() {
        return None;
    }

    Some(match digits.parse::<f64>() {
        Ok(float) if float.is_finite() => format!("{float:e}"),
        _ => format!("'{scalar}'"),
    })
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
        let yaml = "# 080\na: '080'\nb: !!str 080\nc: |\n  080\nd: 080 1e999\ne: [1, -.inf]\nf: [";

        assert_eq!(super::respell(yaml), yaml);
    }
}
