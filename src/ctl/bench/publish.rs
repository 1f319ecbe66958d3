//! Reports: a Markdown page and its charts.

use std::path::Path;

use crate::compare::{ComparisonResults, budget};
use crate::growth::GrowthChart;
use crate::table::Table;
use crate::{chart, machine};

pub struct MarkdownReport {
    file: &'static str,
    pub text: String,
    /// File names and SVG sources of the charts.
    charts: Vec<(String, String)>,
}

impl MarkdownReport {
    pub fn write(&self, folder: &Path) -> std::io::Result<()> {
        std::fs::create_dir_all(folder)?;
        std::fs::write(folder.join(self.file), &self.text)?;
        for (name, svg) in &self.charts {
            std::fs::write(folder.join(name), svg)?;
        }
        Ok(())
    }
}

/// The command line without its paths: they mean nothing to readers, and may be private.
fn redacted_command(args: &[String]) -> String {
    let name = |arg: &str| arg.rsplit('/').next().unwrap_or_default().to_owned();
    let shown = args.iter().map(|arg| match arg.split_once('=') {
        Some((flag, value)) => {
            format!("{flag}={}", value.split(',').map(name).collect::<Vec<_>>().join(","))
        }
        None => arg.split(',').map(name).collect::<Vec<_>>().join(","),
    });
    format!("nornbench {}", shown.collect::<Vec<_>>().join(" "))
}

fn provenance(args: &[String]) -> String {
    let commit = machine::commit().map_or_else(String::new, |commit| format!(", commit {commit}"));
    format!("`{}`{commit}, on {}.\n", redacted_command(args), machine::description())
}

pub fn comparison_report(figures: &ComparisonResults, args: &[String]) -> MarkdownReport {
    let last = figures.costs.servers.len() - 1;
    let (first, norn) = (&figures.costs.servers[0], &figures.costs.servers[last]);
    let ratios: Vec<(String, f64)> = figures
        .costs
        .rows
        .iter()
        .filter_map(|row| Some((row.name.clone(), row.ratio(0)?)))
        .collect();
    let title = format!("Cost of {first} relative to {norn}");
    let text = format!(
        "# Norn compared with etcd\n\n\
         Made by {}\n\
         The servers ran one after the other on the same machine, with real fsync, over loopback. CPU is user and system time of \
         the server's process per operation; keys of 16 bytes, values of 256, 100 clients on 10 connections unless a row says otherwise \
         (lists and watches: 10). Means of the rounds, ± half their spread. `must` and `goal` are the project's budgets on the machine they \
         were written on, and in brackets the ratio to etcd 3.7.1 that they were there: on another machine that is what to compare.\n\n\
         ![{title}](ratios.svg)\n\n{}\n## Throughput and latency\n\nClosed loops; the load generator shares the machine. For a rate, a ratio below 1 means that Norn is faster.\n\n{}",
        provenance(args),
        figures.costs.markdown(budget),
        figures.speeds.markdown(|_| None),
    );
    let charts = vec![("ratios.svg".to_owned(), chart::bar_chart(&title, &ratios))];
    MarkdownReport { file: "REPORT.md", text, charts }
}

pub fn growth_report(all: &[GrowthChart], args: &[String]) -> MarkdownReport {
    let mut text = format!("# How costs grow\n\nMade by {}", provenance(args));
    let mut charts = Vec::new();
    for growth in all {
        let file = format!("{}.svg", growth.file);
        text += &format!(
            "\n## {}\n\n![{}]({file})\n\n| {} |",
            growth.title, growth.title, growth.x_name
        );
        let servers = growth.curves.len();
        growth.curves.iter().for_each(|curve| text += &format!(" {} |", curve.name));
        text += &format!("\n|---|{}\n", "---|".repeat(servers));
        let points = growth.curves.iter().map(|curve| curve.points.len()).max().unwrap_or(0);
        for n in 0..points {
            let x = growth.curves.iter().find_map(|curve| curve.points.get(n)).map_or(0.0, |p| p.0);
            text += &format!("| {x:.0} |");
            for curve in &growth.curves {
                let y = curve.points.get(n).map_or(f64::NAN, |p| p.1);
                text += &format!(" {y:.2} {} |", growth.unit);
            }
            text.push('\n');
        }
        let svg_text = chart::line_chart(growth.title, growth.x_name, growth.unit, &growth.curves);
        charts.push((file, svg_text));
    }
    MarkdownReport { file: "GROWTH.md", text, charts }
}

pub fn interference_report(table: &Table, args: &[String]) -> MarkdownReport {
    let text = format!(
        "# Put latency during long operations\n\n\
         Made by {}\n\
         Clients put at a fixed rate. Latency counts from when a put was due. Then a long operation runs repeatedly: by what \
         factor does the latency grow? The load generator shares the machine with the server, so the same puts also go to a second server that \
         is otherwise idle: the growth there is what the machine adds. Ratios are medians of \
         the rounds with the least CPU steal time.\n\n{}",
        provenance(args),
        table.markdown(|_| None),
    );
    MarkdownReport { file: "BESIDE.md", text, charts: Vec::new() }
}

pub fn stress_report(table: &Table, args: &[String]) -> MarkdownReport {
    let text = format!(
        "# Under load\n\n\
         Made by {}\n\
         Each server is measured against its own peak: puts of 100 clients in a closed loop, then half of that rate, at which latency \
         counts from when a put was due and 1000 may be in flight; while all history is compacted every two seconds; while a learner joins, which gets a \
         snapshot of a store that is written to. At the end 5000 clients on 100 connections offer twice the peak rate. All members and \
         the load generator share the machine. Its own scheduling stalls (over 1 ms each) are listed first, because no \
         server can do better.\n\n{}",
        provenance(args),
        table.markdown(|_| None),
    );
    MarkdownReport { file: "STRAIN.md", text, charts: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_is_shown_without_paths() {
        let args = ["compare", "--etcd", "/a/etcd,/b/old/etcd", "--norn=/c/nornd", "--rounds=2"];
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let shown = "nornbench compare --etcd etcd,etcd --norn=nornd --rounds=2";
        assert_eq!(redacted_command(&args), shown);
    }
}
