//! Reads `/readyz` at an endpoint.

use super::observed::{Observed, Unavailable};
use crate::commands::http_connection::Connection;

/// The readiness checks that fail.
pub(super) async fn failed_checks(connection: Connection) -> Observed<Vec<String>> {
    let response = connection.exchange("GET", "/readyz?verbose", "").await;
    let (status, body) =
        response.map_err(|error| Unavailable(format!("cannot read /readyz: {error}")))?;

    parse(status, &body)
}

fn parse(status: u16, body: &str) -> Observed<Vec<String>> {
    let failed = body.lines().filter_map(|line| line.strip_prefix("[-]"));
    let failed: Vec<_> = failed.map(str::to_owned).collect();

    match status {
        200 => Ok(failed),
        503 if !failed.is_empty() => Ok(failed),
        _ => Err(Unavailable::new("it does not serve /readyz at this endpoint")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_readiness_page_counts() {
        assert_eq!(parse(200, "[+]a ok\nok\n"), Ok(vec![]));
        assert_eq!(parse(503, "[+]a ok\n[-]b failed: c\n"), Ok(vec!["b failed: c".to_owned()]));
        assert!(parse(404, "").is_err() && parse(503, "no backend").is_err());
    }
}
