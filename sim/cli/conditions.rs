//! The conditions that the product marks with `sometimes!`, and how many seeds reach each.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const MARKER: &str = "sometimes!(";
/// The folders of `src` whose code the simulator runs.
const MARKED_CRATES: [&str; 6] = ["advice", "mvcc", "node", "raft", "server", "storage"];

/// A marker in the source.
#[derive(Debug)]
struct Condition {
    name: String,
    /// Relative to `src`.
    file: PathBuf,
}

/// Finds the markers in the checkout that this program was built from. A condition that no run
/// reaches leaves no other trace.
fn find_all() -> Result<Vec<Condition>, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src");
    let mut conditions = Vec::new();

    for entry in MARKED_CRATES.iter().flat_map(|name| walkdir::WalkDir::new(root.join(name))) {
        let path = entry.map_err(|error| error.to_string())?.into_path();
        if path.extension().is_none_or(|extension| extension != "rs") {
            continue;
        }

        let source =
            fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let file = path.strip_prefix(&root).expect("it was found there");
        let condition = |name: &str| Condition { name: name.to_owned(), file: file.to_owned() };
        conditions.extend(names_in(&source).map(condition));
    }
    Ok(conditions)
}

/// The name of a marker is its first string.
fn names_in(source: &str) -> impl Iterator<Item = &str> {
    source.split(MARKER).skip(1).filter_map(|arguments| arguments.split('"').nth(1))
}

/// Prints each condition with the number of seeds that have reached it, rarest first.
pub(super) fn print(seeds_by_name: &BTreeMap<&str, usize>) {
    let mut conditions = match find_all() {
        Ok(conditions) => conditions,
        Err(error) => return println!("the list of conditions needs the source: {error}"),
    };

    let seeds = |condition: &Condition| seeds_by_name.get(&*condition.name).copied().unwrap_or(0);
    conditions.sort_by_key(|condition| (seeds(condition), condition.file.clone()));

    println!("{:>7}  condition", "seeds");
    for condition in &conditions {
        println!("{:>7}  {} ({})", seeds(condition), condition.name, condition.file.display());
    }

    let reached = conditions.iter().filter(|condition| seeds(condition) > 0).count();
    println!("conditions: {reached} of {}", conditions.len());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_on_any_line_of_a_marker() {
        let source = "sometimes!(\"one\");\nsometimes!(\n    \"two\",\n    text == \"x\"\n);";
        assert!(names_in(source).eq(["one", "two"]));
    }

    /// Two markers with one name would count as reached if either is.
    #[test]
    fn every_condition_has_its_own_plain_name() {
        let mut files = BTreeMap::new();

        for Condition { name, file } in find_all().unwrap() {
            assert!(!name.contains(['\\', '\n']), "{}: {name}", file.display());
            assert_eq!(files.insert(name.clone(), file), None, "{name}");
        }
        assert!(!files.is_empty());
    }
}
