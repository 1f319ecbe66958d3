//! A member's `/metrics`.

use std::collections::BTreeMap;

use norn_server::platform::runtime::time::timeout;

use super::REQUEST_TIMEOUT;
use crate::cluster_tier::channel::{CallError, connect_http2};

/// The value of each series that is not 0, by its name with its labels.
pub(super) struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    pub(super) async fn scrape(member: usize) -> Result<Metrics, String> {
        let page = timeout(REQUEST_TIMEOUT, fetch(member)).await;
        let page = page.map_err(|_| "no metrics")?.map_err(|error| format!("{error:?}"))?;
        let page = String::from_utf8_lossy(&page);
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
    pub(super) fn series(&self, family: &'static str) -> impl Iterator<Item = (&str, f64)> {
        let labels = move |name| str::strip_prefix(name, family)?.strip_prefix('{');
        self.0.iter().filter_map(move |(name, value)| Some((labels(name)?, *value)))
    }

    /// The sum of the series of a family whose labels contain `part`.
    pub(super) fn sum(&self, family: &'static str, part: &str) -> f64 {
        self.series(family)
            .filter(|(labels, _)| labels.contains(part))
            .map(|(_, value)| value)
            .sum()
    }

    /// Bytes of the memory budget that have this use, or any if it is empty.
    pub(super) fn budget_used(&self, what: &str) -> usize {
        self.sum("norn_memory_budget_used_bytes", what) as usize
    }
}

async fn fetch(member: usize) -> Result<Vec<u8>, CallError> {
    let mut connection = connect_http2(member, REQUEST_TIMEOUT).await?.ready().await?;
    let request = http::Request::get("http://norn/metrics").body(()).expect("it is valid");
    let mut body = connection.send_request(request, true)?.0.await?.into_body();
    let mut page = Vec::new();
    while let Some(data) = body.data().await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
        page.extend(data);
    }
    Ok(page)
}
