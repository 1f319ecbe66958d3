//! A member's `/metrics`.

use std::collections::BTreeMap;

use super::REQUEST_TIMEOUT;
use super::unusual_requests::{METRICS, send};
use crate::cluster::channel::connect_http2;

/// The value of each series that is not 0, by its name with its labels.
pub(super) struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    pub async fn scrape(member: usize) -> Result<Metrics, String> {
        let connection = connect_http2(member, REQUEST_TIMEOUT).await;
        let page = send(&connection.map_err(|error| format!("{error:?}"))?, &METRICS).await?.body;
        let mut all = BTreeMap::new();
        for line in page.lines().filter(|line| !line.starts_with('#') && !line.ends_with(" 0")) {
            let sample =
                line.rsplit_once(' ').and_then(|(name, value)| Some((name, value.parse().ok()?)));
            match sample {
                Some((name, value)) if all.insert(name.to_owned(), value).is_none() => {}
                _ => return Err(format!("an invalid or repeated line: {line}")),
            }
        }
        Ok(Metrics(all))
    }

    /// The series of a family, each with its labels.
    pub fn series(&self, family: &'static str) -> impl Iterator<Item = (&str, f64)> {
        let labels = move |name| str::strip_prefix(name, family)?.strip_prefix('{');
        self.0.iter().filter_map(move |(name, value)| Some((labels(name)?, *value)))
    }

    /// The sum of the series of a family whose labels contain `part`.
    pub fn sum(&self, family: &'static str, part: &str) -> f64 {
        self.series(family)
            .filter(|(labels, _)| labels.contains(part))
            .map(|(_, value)| value)
            .sum()
    }

    /// Bytes of the memory budget that have this use, or any if it is empty.
    pub fn budget_used(&self, what: &str) -> usize {
        self.sum("norn_memory_budget_used_bytes", what) as usize
    }
}
