//! The result of a run, as text and as JSON.

use serde_json::{Map, Value, json};

use crate::options::Options;
use crate::run::Report;

const QUANTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];

pub(crate) fn text(report: &Report, with_server: bool) -> String {
    let mut out = String::new();
    let mut row = |name: &str, value: String| out += &format!("{name:<18} {value:>14}\n");

    row("operations", report.operations.to_string());
    row("operations/s", format!("{:.0}", report.per_second()));
    if report.events > 0 {
        row("events/s", format!("{:.0}", report.events as f64 / report.elapsed.as_secs_f64()));
    }
    for (name, quantile) in QUANTILES {
        row(
            &format!("latency {name}"),
            format!("{:.1} us", report.latency.quantile_micros(quantile)),
        );
    }
    if report.unanswered > 0 {
        row("no response", report.unanswered.to_string());
    }
    for (error, count) in &report.errors {
        row("errors", format!("{count} {error}"));
    }

    if with_server {
        row("server CPU/op", format!("{:.2} us", report.server_cpu_us_per_op()));
        row("busiest thread/op", format!("{:.2} us", report.busiest_thread_us_per_op()));
        row("server resident", format!("{:.1} MB", report.rss_bytes as f64 / 1e6));
        row("server writes/op", format!("{:.0} B", report.written_bytes_per_op()));
    }
    row("loader CPU/op", format!("{:.2} us", report.own_cpu_us_per_op()));
    out
}

pub(crate) fn json(name: &str, options: &Options, report: &Report) -> Value {
    let latency: Map<String, Value> = QUANTILES
        .iter()
        .map(|(name, quantile)| {
            ((*name).to_owned(), report.latency.quantile_micros(*quantile).into())
        })
        .collect();

    json!({
        "workload": name,
        "clients": options.clients,
        "conns": options.conns,
        "rate": options.rate,
        "operations": report.operations,
        "per_second": report.per_second(),
        "events": report.events,
        "latency_us": latency,
        "errors": report.errors,
        "unanswered": report.unanswered,
        "server_cpu_us_per_op": report.server_cpu_us_per_op(),
        "server_busiest_thread_us_per_op": report.busiest_thread_us_per_op(),
        "server_rss_bytes": report.rss_bytes,
        "server_rss_max_bytes": report.rss_max_bytes,
        "server_written_bytes_per_op": report.written_bytes_per_op(),
        "loader_cpu_us_per_op": report.own_cpu_us_per_op(),
    })
}
