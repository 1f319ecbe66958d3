//! Names of metrics, each with the names of its labels.

use std::collections::BTreeSet;

use norn_tests::http::get;

/// Metrics of etcd that Norn does not have, with the reason. A name that ends in `*` is a prefix.
const EXCLUDED: &[(&str, &str)] = &[
    ("go_*", "there is no Go runtime to measure"),
    ("promhttp_*", "a scrape is rendered in one step, so scrapes never overlap"),
    ("etcd_debugging_store_reads_*", "belongs to the v2 store, which Norn never had"),
    ("etcd_debugging_store_writes_*", "the same"),
    ("process_network_*", "describes the machine, not the process; node_exporter has them"),
];

/// Metrics that etcd has and Norn lacks, except those in `EXCLUDED`.
pub(crate) fn missing_metrics(etcd: &str, norn: &str) -> Vec<String> {
    let etcd = metric_names(etcd);
    let norn = metric_names(norn);
    let is_left_out = |name: &str| {
        EXCLUDED.iter().any(|(left, _)| match left.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == *left,
        })
    };
    etcd.difference(&norn).filter(|name| !is_left_out(name)).cloned().collect()
}

fn metric_names(address: &str) -> BTreeSet<String> {
    let page = get(address, "/metrics").text();
    page.lines().filter(|line| !line.starts_with('#')).filter_map(metric_signature).collect()
}

/// `a{b="c",d="e"} 1` as `a{b,d}`. Labels hold no quotes.
fn metric_signature(line: &str) -> Option<String> {
    let Some((name, rest)) = line.split_once('{') else {
        return line.split(' ').next().filter(|name| !name.is_empty()).map(str::to_owned);
    };
    let (labels, _) = rest.rsplit_once('}')?;
    // Split at the quotes: every other part is a label name with its comma and equals sign.
    let labels = labels.split('"').step_by(2).map(|label| label.trim_matches([',', '=']));
    let labels: Vec<&str> = labels.filter(|label| !label.is_empty()).collect();
    Some(format!("{name}{{{}}}", labels.join(",")))
}
