//! The workload matrix: ordinary workloads of real client libraries, which must work on Norn as
//! well as on etcd.

mod cases;
mod load;
mod measure;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

pub(crate) use self::cases::Selection;
use self::cases::{Budget, Case};
pub(crate) use self::load::ClientPrograms;
use self::measure::{Measurement, measure};
use super::servers::Target;
use super::{AvailabilityResults, Plan, Result};
use crate::table::Table;

/// Goals: Norn's throughput relative to etcd's, the events of the slowest watcher relative to the
/// fastest one's, the quiet client's p99 relative to its p99 alone, and resident memory with the
/// small budget.
const THROUGHPUT_RATIO_MIN: f64 = 0.9;
const WATCHER_RATIO_MIN: f64 = 0.5;
const QUIET_RATIO_MAX: f64 = 3.0;
const SMALL_BUDGET_MEMORY_MAX: u64 = 256_000_000;

/// Norn's position among the two servers.
const NORN: usize = 1;

const RESULT_COLUMNS: [&str; 7] = [
    "errors that etcd does not give",
    "Norn's, etcd's throughput",
    "ratio",
    "slowest/fastest watcher",
    "quiet p99 ratio",
    "peak memory",
    "verdict",
];

/// Runs each case on the plan's first server, which is etcd, and on Norn. A missed goal counts as a
/// failure.
pub(crate) fn run(
    plan: &Plan,
    selection: &Selection,
    programs: &ClientPrograms,
) -> AvailabilityResults {
    let target = |at: usize, is_norn| Target { plan, binary: &plan.binaries[at].1, is_norn };
    let etcd = target(0, false);
    let norn = target(plan.binaries.len() - 1, true);

    let columns = [&Case::COLUMNS[..], &RESULT_COLUMNS].concat();
    let mut table = format!("| {} |\n{}|\n", columns.join(" | "), "|---".repeat(columns.len()));
    let mut figures = Table::new("Workload matrix", plan.server_names());

    let mut baselines = BTreeMap::new();
    let mut failures = 0;
    let cases = selection.cases();
    for (number, case) in cases.iter().enumerate() {
        // etcd has no budget, so one run serves both.
        let baseline = match baselines.entry(Case { budget: Budget::Default, ..*case }) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(measure(&etcd, case, programs)),
        };
        let measured = measure(&norn, case, programs);
        let (results, is_met) = describe(case, baseline, &measured);
        failures += usize::from(!is_met);
        add_figures(&mut figures, case, baseline, &measured, is_met);

        let row = format!("| {} | {} |\n", case.names().join(" | "), results.join(" | "));
        eprint!("{} of {}: {row}", number + 1, cases.len());
        table += &row;
    }
    AvailabilityResults { markdown: table, figures, failures }
}

/// A case in which a run has failed has only its verdict.
fn add_figures(
    table: &mut Table,
    case: &Case,
    etcd: &Result<Measurement>,
    norn: &Result<Measurement>,
    is_met: bool,
) {
    let case_name = case.names().join(", ");
    let mut add = |server: usize, figure: &str, unit: &str, value: f64| {
        table.add(server, &format!("{case_name}: {figure}"), unit, value);
    };

    add(NORN, "missed a goal", "", f64::from(u8::from(!is_met)));
    let (Ok(etcd), Ok(norn)) = (etcd, norn) else { return };

    for (server, measured) in [etcd, norn].into_iter().enumerate() {
        add(server, "throughput", &format!("{}/s", case.workload.unit()), measured.per_second);
        add(server, "peak memory", "MB", measured.peak_memory as f64 / 1e6);
        if let Some(ratio) = measured.watcher_ratio {
            add(server, "slowest/fastest watcher", "", ratio);
        }
        if let Some(ratio) = measured.quiet_ratio {
            add(server, "quiet p99 ratio", "", ratio);
        }
    }

    let errors: u64 = own_errors(etcd, norn).map(|(_, count)| count).sum();
    add(NORN, "errors that etcd does not give", "", errors as f64);
}

/// Norn's errors that etcd does not give, with their counts.
fn own_errors<'a>(
    etcd: &'a Measurement,
    norn: &'a Measurement,
) -> impl Iterator<Item = (&'a String, &'a u64)> {
    norn.errors.iter().filter(move |(error, _)| !etcd.errors.contains_key(*error))
}

/// The texts for [`RESULT_COLUMNS`], and whether all goals are met.
fn describe(
    case: &Case,
    etcd: &Result<Measurement>,
    norn: &Result<Measurement>,
) -> (Vec<String>, bool) {
    let mut texts = vec![String::new(); RESULT_COLUMNS.len() - 1];
    let mut is_met = false;
    match (etcd, norn) {
        (Ok(etcd), Ok(norn)) => {
            let results = compare(case, etcd, norn);
            is_met = results.iter().all(|(_, is_met)| *is_met);
            let mark = |(text, is_met)| if is_met { text } else { format!("**{text}**") };
            texts = results.map(mark).into();
        }
        (_, Err(error)) => texts[0] = format!("Norn's run {error}"),
        (Err(error), _) => texts[0] = format!("etcd's run {error}"),
    }
    texts[0] = texts[0].replace(['|', '\n'], " ");
    texts.push(if is_met { "met" } else { "**missed**" }.to_owned());
    (texts, is_met)
}

/// Each result, and whether it meets its goal.
fn compare(case: &Case, etcd: &Measurement, norn: &Measurement) -> [(String, bool); 6] {
    let errors: Vec<_> =
        own_errors(etcd, norn).map(|(error, count)| format!("{count} x {error}")).collect();
    let ratio = norn.per_second / etcd.per_second;
    let rates =
        format!("{:.1}, {:.1} {}/s", norn.per_second, etcd.per_second, case.workload.unit());
    let watchers = norn.watcher_ratio.map(|own| {
        let theirs = etcd.watcher_ratio.map(|ratio| format!(" (etcd {ratio:.2})"));
        (format!("{own:.2}{}", theirs.unwrap_or_default()), own >= WATCHER_RATIO_MIN)
    });
    let quiet = norn.quiet_ratio.map(|ratio| (format!("{ratio:.1}"), ratio <= QUIET_RATIO_MAX));
    let fits = case.budget == Budget::Default || norn.peak_memory < SMALL_BUDGET_MEMORY_MAX;
    let not_measured = || ("-".to_owned(), true);
    [
        (if errors.is_empty() { "none".to_owned() } else { errors.join("; ") }, errors.is_empty()),
        (rates, true),
        (format!("{ratio:.2}"), ratio >= THROUGHPUT_RATIO_MIN),
        watchers.unwrap_or_else(not_measured),
        quiet.unwrap_or_else(not_measured),
        (format!("{} MB", norn.peak_memory / 1_000_000), fits),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_goal_can_be_missed() {
        let good = || Measurement {
            per_second: 90.0,
            errors: BTreeMap::from([("compacted".to_owned(), 5)]),
            watcher_ratio: Some(0.5),
            quiet_ratio: Some(3.0),
            peak_memory: 255_000_000,
        };
        let etcd = Ok(Measurement { per_second: 100.0, ..good() });
        let any = Selection::parse("all", |_| Vec::new()).unwrap().cases()[0];
        let case = Case { budget: Budget::Small, ..any };
        assert!(describe(&case, &etcd, &Ok(good())).1);
        for bad in [
            Ok(Measurement { per_second: 89.0, ..good() }),
            Ok(Measurement { errors: BTreeMap::from([("refused".to_owned(), 1)]), ..good() }),
            Ok(Measurement { watcher_ratio: Some(0.49), ..good() }),
            Ok(Measurement { quiet_ratio: Some(3.1), ..good() }),
            Ok(Measurement { peak_memory: 256_000_000, ..good() }),
            Err("the server has exited".to_owned().into()),
        ] {
            let (texts, is_met) = describe(&case, &etcd, &bad);
            assert!(!is_met && texts.len() == RESULT_COLUMNS.len(), "{texts:?}");
        }
    }
}
