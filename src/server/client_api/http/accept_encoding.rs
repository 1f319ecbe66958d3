//! The header `Accept-Encoding` (RFC 9110, section 12.5.3).

use http::HeaderMap;
use http::header::ACCEPT_ENCODING;

/// Whether the client accepts gzip, and does not prefer an uncompressed response.
pub(super) fn prefers_gzip(request: &HeaderMap) -> bool {
    let lists = request.get_all(ACCEPT_ENCODING).iter().filter_map(|list| list.to_str().ok());
    let codings: Vec<_> = lists.flat_map(|list| list.split(',')).filter_map(parse_coding).collect();

    let listed = |wanted: &str| codings.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted));
    let weight = |name| listed(name).or_else(|| listed("*")).map_or(0.0, |(_, weight)| *weight);

    weight("gzip") > 0.0 && weight("gzip") >= weight("identity")
}

/// Parses an item such as `gzip;q=0.5` into its name and weight. `None` if it is malformed.
fn parse_coding(item: &str) -> Option<(&str, f32)> {
    let Some((name, parameter)) = item.split_once(';') else { return Some((item.trim(), 1.0)) };
    let weight = parameter.trim().strip_prefix(['q', 'Q'])?.strip_prefix('=')?;

    Some((name.trim(), weight.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefers(lines: &[&str]) -> bool {
        prefers_gzip(&lines.iter().map(|line| (ACCEPT_ENCODING, line.parse().unwrap())).collect())
    }

    #[test]
    fn weights_and_the_wildcard_decide() {
        for list in ["gzip", "GZip", "gzip;q=1.0", "*", "br, gzip ; Q=0.5", "identity;q=0.1, *"] {
            assert!(prefers(&[list]), "{list}");
        }
        for list in ["", "br", "gzip;q=0", "*, gzip;q=0.0", "gzip;q=0.5, identity", "gzip;q=x"] {
            assert!(!prefers(&[list]), "{list}");
        }

        assert!(prefers(&["br", "gzip"]));
        assert!(!prefers(&[]));
    }
}
