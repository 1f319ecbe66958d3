//! The table of the wide benchmark: each row's ratios and the goals that it misses, worst first.

use std::fmt::Write as _;

use super::row::{Group, Probing};
use crate::table::Table;

/// The names of a row's figures, at the usual size and at ten times that size.
pub(crate) const CPU_TIME: [&str; 2] = ["CPU time", "CPU time, tenfold"];
pub(crate) const PEAK_MEMORY: [&str; 2] = ["peak memory", "peak memory, tenfold"];
pub(crate) const LONGEST_WAIT: &str = "longest wait";

const CPU_RATIO_MAX: f64 = 0.5;
const MEMORY_RATIO_MAX: f64 = 1.0;
const GROWTH_MAX: f64 = 15.0;
const WAIT_MS_MAX: f64 = 20.0;

/// The medians of a row. `None`: not measured.
struct Ranked<'a> {
    name: &'a str,
    cpu_ratios: [Option<f64>; 2],
    /// The higher of the ratios at the two sizes.
    memory_ratio: Option<f64>,
    growth: Option<f64>,
    wait_ms: Option<f64>,
    has_wait_goal: bool,
    tenfold_cpu_ms: Option<f64>,
    tenfold_memory_mb: Option<f64>,
}

impl<'a> Ranked<'a> {
    /// The ratios are relative to the first server.
    fn new(name: &'a str, has_wait_goal: bool, figures: &Table) -> Ranked<'a> {
        let norn = figures.servers.len() - 1;
        let median_of = |figure: &str, server: usize| {
            let full_name = format!("{name}: {figure}");
            median(&figures.rows.iter().find(|row| row.name == full_name)?.values[server])
        };
        let ratio = |figure: &str| {
            let etcd = median_of(figure, 0).filter(|_| norn > 0);
            divide(median_of(figure, norn), etcd)
        };

        let [usual_cpu_ms, tenfold_cpu_ms] = CPU_TIME.map(|figure| median_of(figure, norn));
        Ranked {
            name,
            cpu_ratios: CPU_TIME.map(ratio),
            memory_ratio: highest(PEAK_MEMORY.map(ratio)),
            growth: divide(tenfold_cpu_ms, usual_cpu_ms),
            wait_ms: median_of(LONGEST_WAIT, norn),
            has_wait_goal,
            tenfold_cpu_ms,
            tenfold_memory_mb: median_of(PEAK_MEMORY[1], norn),
        }
    }

    /// The name of each goal, and the figure as a multiple of its limit.
    fn shares_of_limits(&self) -> [(&'static str, f64); 4] {
        let share = |figure: Option<f64>, limit: f64| figure.unwrap_or(0.0) / limit;
        [
            ("CPU", share(highest(self.cpu_ratios), CPU_RATIO_MAX)),
            ("memory", share(self.memory_ratio, MEMORY_RATIO_MAX)),
            ("growth", share(self.growth, GROWTH_MAX)),
            ("wait", share(self.wait_ms.filter(|_| self.has_wait_goal), WAIT_MS_MAX)),
        ]
    }

    fn worst_share(&self) -> f64 {
        self.shares_of_limits().into_iter().map(|(_, share)| share).fold(0.0, f64::max)
    }

    fn missed_goals(&self) -> Vec<&'static str> {
        let missed = self.shares_of_limits().into_iter().filter(|(_, share)| *share > 1.0);
        missed.map(|(goal, _)| goal).collect()
    }

    fn markdown(&self) -> String {
        let cell = |figure: Option<f64>, decimals: usize| {
            figure.map_or("-".to_owned(), |number| format!("{number:.decimals$}"))
        };
        let cells = [
            self.name.to_owned(),
            cell(self.cpu_ratios[0], 2),
            cell(self.cpu_ratios[1], 2),
            cell(self.memory_ratio, 2),
            cell(self.growth, 1),
            cell(self.wait_ms, 0),
            cell(self.tenfold_cpu_ms, 1),
            cell(self.tenfold_memory_mb, 0),
            self.missed_goals().join(", "),
        ];
        format!("| {} |\n", cells.join(" | "))
    }
}

/// A line of summary, the table, and the failures.
pub(crate) fn markdown(groups: &[Group], figures: &Table, failures: &[String]) -> String {
    let rows = groups.iter().flat_map(|group| &group.rows);
    let mut rows: Vec<Ranked> =
        rows.map(|row| Ranked::new(&row.name, row.probing == Probing::Limited, figures)).collect();
    rows.sort_by(|a, b| b.worst_share().total_cmp(&a.worst_share()));

    let mut text = summary(&rows);
    text += "\n\n| operation | CPU | CPU, tenfold | memory | growth | wait, ms | Norn's CPU, ms | \
             Norn's memory, MB | misses |\n|---|---|---|---|---|---|---|---|---|\n";
    text.extend(rows.iter().map(Ranked::markdown));

    if !failures.is_empty() {
        text += "\nThese measurements have failed:\n\n";
    }
    for failure in failures {
        let _ = writeln!(text, "- {failure}");
    }
    text
}

fn summary(rows: &[Ranked]) -> String {
    let missing = rows.iter().filter(|row| row.worst_share() > 1.0).count();
    let mut text = format!("Operations: {}. Of these, {missing} miss a goal.", rows.len());

    let cpu: Vec<f64> = rows.iter().filter_map(|row| highest(row.cpu_ratios)).collect();
    let memory: Vec<f64> = rows.iter().filter_map(|row| row.memory_ratio).collect();
    if let (Some(cpu), Some(memory)) = (median(&cpu), median(&memory)) {
        let _ =
            write!(text, " The median ratio is {cpu:.2} for CPU time, and {memory:.2} for memory.");
    }
    text
}

fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);

    let upper = sorted.get(sorted.len() / 2)?;
    Some(sorted[(sorted.len() - 1) / 2].midpoint(*upper))
}

fn divide(dividend: Option<f64>, divisor: Option<f64>) -> Option<f64> {
    Some(dividend? / divisor?).filter(|quotient| quotient.is_finite())
}

fn highest(figures: [Option<f64>; 2]) -> Option<f64> {
    figures.into_iter().flatten().reduce(f64::max)
}

#[cfg(test)]
mod tests {
    use super::super::meter::Cost;
    use super::super::row::{read, write};
    use super::super::trial::Setup;
    use super::*;

    #[test]
    fn rows_are_ranked_by_their_worst_median() {
        let rows = vec![
            write("put", async |_| Ok(Cost::default())),
            read("list", async |_| Ok(Cost::default())),
        ];
        let groups = [Group::new("kv", Setup::OneMember, rows)];

        let mut figures = Table::new("costs", vec!["etcd".to_owned(), "Norn".to_owned()]);
        for (server, name, values) in [
            (0, "kv: put: CPU time", &[10.0][..]),
            (1, "kv: put: CPU time", &[2.0, 90.0, 1.0]),
            (1, "kv: put: longest wait", &[99.0]),
            (1, "kv: list: CPU time", &[1.0]),
            (1, "kv: list: CPU time, tenfold", &[20.0]),
            (1, "kv: list: longest wait", &[21.0]),
        ] {
            for value in values {
                figures.add(server, name, "ms", *value);
            }
        }

        let text = markdown(&groups, &figures, &[]);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "Operations: 2. Of these, 1 miss a goal.");
        assert_eq!(lines[4], "| kv: list | - | - | - | 20.0 | 21 | 20.0 | - | growth, wait |");
        assert_eq!(lines[5], "| kv: put | 0.20 | - | - | - | 99 | - | - |  |");
    }
}
