//! The conditions that the product marks with `sometimes!`, and how many seeds reach each.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::run_plan::focus::Focus;

const MARKER: &str = "sometimes!(";
/// The folders of `src` whose code the simulator runs.
const MARKED_CRATES: [&str; 6] = ["membership", "mvcc", "node", "raft", "server", "storage"];
/// The file in this package that says why an hour of seeds may not reach a condition.
const REASONS_FILE: &str = "rare_conditions.txt";

/// A marker in the source.
#[derive(Debug)]
struct Condition {
    name: String,
    /// Relative to `src`.
    file: PathBuf,
    /// Why a sweep may not reach it.
    reason: Option<String>,
}

/// What one seed has cost and reached.
pub(super) struct SeedYield {
    pub(super) focus: Focus,
    pub(super) cpu_us: u64,
    pub(super) conditions: Vec<String>,
}

/// Finds the markers in the checkout that this program was built from. A condition that no run
/// reaches leaves no other trace.
fn find_all() -> Result<Vec<Condition>, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src");
    let mut reasons = read_reasons()?;
    let mut conditions = Vec::new();

    for entry in MARKED_CRATES.iter().flat_map(|name| walkdir::WalkDir::new(root.join(name))) {
        let path = entry.map_err(|error| error.to_string())?.into_path();
        if path.extension().is_none_or(|extension| extension != "rs") {
            continue;
        }

        let source =
            fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let file = path.strip_prefix(&root).expect("it was found there");

        for name in names_in(&source) {
            let reason = reasons.remove(name);
            conditions.push(Condition { name: name.to_owned(), file: file.to_owned(), reason });
        }
    }

    match reasons.into_keys().next() {
        Some(name) => Err(format!("{REASONS_FILE} lists {name:?}, but no marker has that name")),
        None => Ok(conditions),
    }
}

/// Each line has the name of a condition, a colon, and the reason.
fn read_reasons() -> Result<BTreeMap<String, String>, String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(REASONS_FILE);
    let text = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;

    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let reasons = lines.filter_map(|line| line.split_once(": "));
    Ok(reasons.map(|(name, reason)| (name.to_owned(), reason.to_owned())).collect())
}

/// The name of a marker is its first string.
fn names_in(source: &str) -> impl Iterator<Item = &str> {
    source.split(MARKER).skip(1).filter_map(|arguments| arguments.split('"').nth(1))
}

/// Prints each condition with the number of seeds that have reached it, rarest first.
pub(super) fn print(yields: &[SeedYield]) {
    let seeds_by_name = count_seeds(yields);
    let mut conditions = match find_all() {
        Ok(conditions) => conditions,
        Err(error) => return println!("the list of conditions needs the source: {error}"),
    };

    let seeds = |condition: &Condition| seeds_by_name.get(&*condition.name).copied().unwrap_or(0);
    conditions.sort_by_key(|condition| (seeds(condition), condition.file.clone()));

    println!("{:>7}  condition", "seeds");
    for condition in &conditions {
        println!("{:>7}  {} ({})", seeds(condition), condition.name, condition.file.display());

        if let Some(reason) = condition.reason.as_ref().filter(|_| seeds(condition) == 0) {
            println!("{:>7}    known: {reason}", "");
        }
    }

    let reached = conditions.iter().filter(|condition| seeds(condition) > 0).count();
    println!("conditions: {reached} of {}", conditions.len());
}

fn count_seeds(yields: &[SeedYield]) -> BTreeMap<&str, usize> {
    let mut seeds_by_name = BTreeMap::new();

    for name in yields.iter().flat_map(|seed| &seed.conditions) {
        *seeds_by_name.entry(name.as_str()).or_default() += 1;
    }
    seeds_by_name
}

/// What the seeds of one focus have cost and reached together.
#[derive(Debug, Default, PartialEq)]
struct FocusYield {
    seeds: usize,
    cpu_us: u64,
    /// Each condition is worth one point, which the seeds that have reached it share.
    points: f64,
}

fn sum_by_focus(yields: &[SeedYield]) -> BTreeMap<Focus, FocusYield> {
    let seeds_by_name = count_seeds(yields);
    let mut sums = BTreeMap::<Focus, FocusYield>::new();

    for seed in yields {
        let shares = seed.conditions.iter().map(|name| 1.0 / seeds_by_name[name.as_str()] as f64);

        let sum = sums.entry(seed.focus).or_default();
        sum.seeds += 1;
        sum.cpu_us += seed.cpu_us;
        sum.points += shares.sum::<f64>();
    }
    sums
}

/// Prints what each focus gains for its time, from which its weight is chosen.
pub(super) fn print_yields(yields: &[SeedYield]) {
    println!("{:<12}{:>7}{:>9}{:>9}{:>12}", "focus", "seeds", "CPU s", "points", "per CPU s");

    for (focus, FocusYield { seeds, cpu_us, points }) in sum_by_focus(yields) {
        let name = format!("{focus:?}").to_lowercase();
        let cpu_s = cpu_us as f64 / 1e6;

        println!("{name:<12}{seeds:>7}{cpu_s:>9.1}{points:>9.1}{:>12.2}", points / cpu_s);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_share_the_point_of_a_condition() {
        let seed = |focus, names: &[&str]| SeedYield {
            focus,
            cpu_us: 10,
            conditions: names.iter().map(|name| (*name).to_owned()).collect(),
        };
        let yields = [seed(Focus::Leases, &["common"]), seed(Focus::Storage, &["common", "rare"])];

        let sums = sum_by_focus(&yields);
        assert_eq!(sums[&Focus::Leases], FocusYield { seeds: 1, cpu_us: 10, points: 0.5 });
        assert_eq!(sums[&Focus::Storage], FocusYield { seeds: 1, cpu_us: 10, points: 1.5 });
    }

    #[test]
    fn names_are_found_on_any_line_of_a_marker() {
        let source = "sometimes!(\"one\");\nsometimes!(\n    \"two\",\n    text == \"x\"\n);";
        assert!(names_in(source).eq(["one", "two"]));
    }

    /// Two markers with one name would count as reached if either is.
    #[test]
    fn every_condition_has_its_own_plain_name() {
        let mut files = BTreeMap::new();

        for Condition { name, file, .. } in find_all().unwrap() {
            assert!(!name.contains(['\\', '\n']), "{}: {name}", file.display());
            assert_eq!(files.insert(name.clone(), file), None, "{name}");
        }
        assert!(!files.is_empty());
    }
}
