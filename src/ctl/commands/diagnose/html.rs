//! The report as one static page. It has no scripts, loads nothing, and shows no values of keys.

use std::f64::consts::TAU;

use norn_go::{self as go, format_size};

use super::observed::{Cluster, Member, Observed};
use super::report::{Report, printable};

/// The rows of the chart of prefixes, as in the first screen of `du`.
const PREFIXES_SHOWN: usize = 10;
/// What fits into a box of the topology. The table has the whole name.
const NAME_CHARS_MAX: usize = 16;
/// The percentile of the alert `NornDiskSlow`.
const FSYNC_QUANTILE: f64 = 0.99;

/// All text from a server passes through here.
fn escape(text: &str) -> String {
    let escape = |c: char| match c {
        '&' | '<' | '>' | '"' | '\'' => format!("&#{};", u32::from(c)),
        _ => c.into(),
    };
    printable(text).chars().map(escape).collect()
}

pub(super) fn render(cluster: &Cluster, report: &Report) -> String {
    let id = cluster.id().map_or_else(|| "unknown".to_owned(), |id| format!("{id:x}"));
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" \
         content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>Diagnosis of cluster {id}</title>\n<style>\n{}</style>\n\
         <h1>Diagnosis of cluster {id}</h1>\n<p>{} <small>{}</small></p>\n\
         {}{}<div class=\"charts\">\n{}</div>\n{}</html>\n",
        include_str!("page.css"),
        report.summary(),
        go::timestamp(cluster.time),
        findings(report),
        section("Members", &(topology(cluster) + &members(cluster))),
        charts(cluster),
        section("Checks", &checks(report)),
    )
}

/// An empty section is left out.
fn section(title: &str, body: &str) -> String {
    match body {
        "" => String::new(),
        _ => format!("<section>\n<h2>{title}</h2>\n{body}</section>\n"),
    }
}

fn findings(report: &Report) -> String {
    let articles = report.findings().into_iter().map(|(check, finding)| {
        format!(
            "<article class=\"{0}\"><p><b>{0}</b> {check}: {1}</p>\
             <p>{2}</p><p><small>Runbook: <code>{3}</code></small></p></article>\n",
            finding.severity.name(),
            escape(&finding.summary),
            escape(&finding.remedy),
            finding.problem.runbook,
        )
    });
    section("Findings", &articles.collect::<String>())
}

/// The members on an ellipse, with a line for each pair.
fn topology(cluster: &Cluster) -> String {
    let count = cluster.members.len();
    let (height, radius) = if count > 2 { (280.0, 110.0) } else { (60.0, 0.0) };
    let place = |at: usize| {
        let angle = TAU * (at as f64 / count as f64 + if count == 2 { 0.75 } else { 0.0 });
        (320.0 + 230.0 * angle.sin(), height / 2.0 - radius * angle.cos())
    };

    let mut lines = String::new();
    let mut boxes = String::new();
    for (at, member) in cluster.members.iter().enumerate() {
        let (x, y) = place(at);
        for (other, peer) in cluster.members[..at].iter().enumerate() {
            let views = [(member, peer), (peer, member)].map(|(from, to)| {
                cluster.ensure_serving(from).and_then(|()| from.is_connected_to(to)).ok()
            });
            let class = match views {
                _ if member.listed.is_none() => continue,
                [Some(false), _] | [_, Some(false)] => "critical",
                [None, None] => "skipped",
                _ => "passed",
            };
            let (x2, y2) = place(other);
            lines += &format!(
                "<line class=\"{class}\" x1=\"{x:.0}\" y1=\"{y:.0}\" \
                 x2=\"{x2:.0}\" y2=\"{y2:.0}\"/>\n"
            );
        }

        let mut name = member.label();
        if let Some((end, _)) = name.char_indices().nth(NAME_CHARS_MAX) {
            name.replace_range(end.., "…");
        }
        boxes += &format!(
            "<g class=\"{0}\" transform=\"translate({x:.0} {y:.0})\">\
             <rect x=\"-78\" y=\"-24\" width=\"156\" height=\"48\" rx=\"6\"/>\
             <text class=\"name\" y=\"-4\">{1}</text><text y=\"14\">{0}</text></g>\n",
            member.role(),
            escape(&name),
        );
    }

    format!(
        "<svg viewBox=\"0 0 640 {height}\" role=\"img\" aria-label=\"Topology\">\n{lines}{boxes}\
         </svg>\n<p><small>Peer connections: solid is connected, dashed is disconnected, dotted is \
         unknown.</small></p>\n"
    )
}

fn members(cluster: &Cluster) -> String {
    let rows = cluster.members.iter().map(|member| {
        format!(
            "<tr class=\"{0}\"><td>{1}<td><b>{0}</b><td>{2}<td>{3}<td>{4}\n",
            member.role(),
            escape(&member.label()),
            member.id().map(|id| format!("{id:x}")).unwrap_or_default(),
            escape(&member.endpoint),
            escape(&member.second.build().unwrap_or_default()),
        )
    });
    let rows: String = rows.collect();
    let head = "<tr><th>Name<th>Role<th>ID<th>Endpoint<th>Build";
    format!("<table class=\"members\">\n{head}\n{rows}</table>\n")
}

fn checks(report: &Report) -> String {
    let rows = report.0.iter().map(|outcome| {
        let skips = outcome.skips.iter().map(|skip| escape(&skip.describe()));
        format!(
            "<tr class=\"{0}\"><th>{1}<td><b>{0}</b><td><small>{2}</small>\n",
            outcome.status(),
            outcome.check,
            skips.collect::<Vec<_>>().join("<br>"),
        )
    });
    format!(
        "<table>\n<tr><th>Check<th>Result<th>Not checked\n{}</table>\n",
        rows.collect::<String>()
    )
}

/// A label, a length, and the figure as text.
type Bar = (String, f64, String);

/// The full width stands for `scale`, or for the longest bar if that is more.
fn chart(title: &str, scale: f64, bars: &[Bar]) -> String {
    if bars.is_empty() {
        return String::new();
    }
    let scale = bars.iter().map(|(_, length, _)| *length).fold(scale, f64::max);
    let rows = bars.iter().map(|(label, length, figure)| {
        format!(
            "<span>{}</span><div class=\"track\"><div style=\"width:{:.1}%\"></div></div>\
             <small>{}</small>\n",
            escape(label),
            100.0 * length / scale,
            escape(figure),
        )
    });
    section(title, &format!("<div class=\"chart\">\n{}</div>\n", rows.collect::<String>()))
}

fn charts(cluster: &Cluster) -> String {
    let by_member = |bar: &dyn Fn(&Member) -> Observed<(f64, String)>| {
        let bars = cluster.serving().filter_map(|member| Some((member, bar(member).ok()?)));
        bars.map(|(member, (length, figure))| (member.label(), length, figure)).collect::<Vec<_>>()
    };

    let sizes = by_member(&|member| {
        let size = member.second.size()?;
        let quota = member.second.quota()?;
        Ok((size as f64 / quota as f64, format!("{} of {}", format_size(size), format_size(quota))))
    });
    let fsyncs = by_member(&|member| Ok(fsync_bar(&member.second.fsyncs()?)));
    let lags =
        by_member(&|member| cluster.lag(member).map(|lag| (lag as f64, format!("{lag} entries"))));
    let loads = by_member(&|member| {
        let load = member.load.as_ref().map_err(Clone::clone)?;
        let total = load.total.clone().unwrap_or_default();
        let micros = load.duration_us.max(1);
        let cores = total.cost_ns as f64 / 1e3 / micros as f64;
        let rate = total.requests as f64 * 1e6 / micros as f64;
        Ok((cores, format!("{:.0}%, {rate:.0} requests/s", 100.0 * cores)))
    });

    let prefixes = cluster.prefixes.iter().flat_map(|found| &found.groups).take(PREFIXES_SHOWN);
    let prefixes: Vec<_> = prefixes
        .map(|prefix| {
            let figure = format!("{}, {} keys", format_size(prefix.bytes), prefix.keys);
            (go::quote(&prefix.name), prefix.bytes as f64, figure)
        })
        .collect();

    // With these scales, the bars of a healthy member are short.
    [
        chart("Database size and quota", 1.0, &sizes),
        chart("WAL fsync since the start, 99th percentile", 0.128, &fsyncs),
        chart("Lag", 1_000.0, &lags),
        chart("Load from clients, of one core", 1.0, &loads),
        chart("Largest prefixes, estimated", 1.0, &prefixes),
    ]
    .concat()
}

fn fsync_bar(buckets: &[(f64, f64)]) -> (f64, String) {
    let all = buckets.last().map_or(0.0, |(_, count)| *count);
    if all == 0.0 {
        return (0.0, "no fsyncs".to_owned());
    }
    let mut finite = buckets.iter().filter(|(bound, _)| bound.is_finite());
    let largest = finite.clone().next_back().map_or(0.0, |(bound, _)| *bound);
    match finite.find(|(_, count)| *count >= all * FSYNC_QUANTILE) {
        Some((bound, _)) => (*bound, format!("up to {:.0} ms", bound * 1e3)),
        None => (largest, format!("over {:.0} ms", largest * 1e3)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::checks;
    use super::super::fixtures::{healthy, set, stop};
    use super::super::observed::Unavailable;
    use super::*;

    #[test]
    fn names_stay_text() {
        const NAME: &str = "\"><xmp>&";
        let mut cluster = healthy();
        stop(&mut cluster, 2);
        for member in &mut cluster.members {
            member.listed.as_mut().unwrap().name = NAME.to_owned();
            member.endpoint = NAME.to_owned();
        }
        set(&mut cluster.members[0], "norn_build_info{version=\"<xmp>\"} 1");
        cluster.members[0].hash = Err(Unavailable::new(NAME));
        cluster.prefixes.as_mut().unwrap().groups[0].name = NAME.into();
        let page = render(&cluster, &checks::run(&cluster));
        assert!(page.contains("&#34;&#62;&#60;xmp&#62;&#38;"));
        assert!(!page.contains("<xmp") && !page.contains("NaN"), "{page}");
    }
}
