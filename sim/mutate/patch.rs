//! The format of the files in `sim/mutants`, and their application to source text.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::{Error, files, io_error, workspace};

/// The edits that add one mutant, and what is known about it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Patch {
    /// The name of the file, in camel case. `None` for edits that only support the mutants.
    #[serde(skip)]
    pub mutant: Option<String>,
    /// What is wrong, in one sentence.
    #[serde(default)]
    pub description: String,
    /// Where this bug or a similar one is known from: an etcd issue or pull request unless stated
    /// otherwise, or a section of the Raft thesis.
    #[serde(default)]
    pub origin: String,
    pub detector: Option<Detector>,
    /// The simulator's profile that must find it. The default is `storm`.
    pub profile: Option<String>,
    /// What the runs that search for it omit, in the syntax of `--less`.
    pub less: Option<String>,
    /// The invariant whose violation is expected to reveal the mutant.
    pub invariant: Option<String>,
    /// For [`Detector::Test`]: the name of the test function that must fail.
    pub test: Option<String>,
    /// Whether no known seed finds it. A bug that the product has had must always be found.
    #[serde(default)]
    pub is_undetected: bool,
    /// Whether the patch generates a mutant `Name.Method` for each method of the protocol.
    #[serde(default)]
    pub for_each_method: bool,
    #[serde(default, rename = "edit")]
    edits: Vec<Edit>,
    #[serde(skip)]
    path: PathBuf,
}

/// The program that must detect a mutant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Detector {
    /// The simulator's core tier.
    Core,
    /// The simulator's cluster tier.
    Cluster,
    /// What `nornutl` restores from a disk of the simulator's core tier.
    Restored,
    /// A fuzz target (`fuzz/mutants`).
    Fuzz,
    /// The test that the patch names (`sim/ci/test-mutants`).
    Test,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Edit {
    /// Relative to the workspace root.
    file: PathBuf,
    /// Must occur exactly once in the unmodified file.
    snippet: String,
    replacement: String,
}

/// Reads all patches.
///
/// # Errors
/// A patch cannot be read or is malformed.
pub fn load() -> Result<Vec<Patch>, Error> {
    let is_patch = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "toml");

    files(workspace(), "sim/mutants")?.into_iter().filter(is_patch).map(read).collect()
}

fn read(path: PathBuf) -> Result<Patch, Error> {
    let text = fs::read_to_string(workspace().join(&path)).map_err(io_error(&path))?;
    let patch: Patch = match toml::from_str(&text) {
        Ok(patch) => patch,
        Err(error) => return Err(Error::Parse { path, source: error.into() }),
    };

    let mutant = patch.detector.map(|_| name_of(&path));
    Ok(Patch { mutant, path, ..patch })
}

/// The mutant in `vote_twice.toml` is called `VoteTwice`.
fn name_of(path: &Path) -> String {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let mut name = String::new();

    for word in stem.split('_') {
        let mut letters = word.chars();
        name.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        name.extend(letters);
    }
    name
}

/// Returns the mutated text of every file that `patches` edit.
pub(crate) fn apply_all(patches: &[Patch]) -> Result<BTreeMap<PathBuf, String>, Error> {
    let mut by_file: BTreeMap<&Path, Vec<(&Path, &Edit)>> = BTreeMap::new();
    for patch in patches {
        for edit in &patch.edits {
            by_file.entry(&edit.file).or_default().push((&patch.path, edit));
        }
    }

    let mutate = |(file, edits): (&Path, Vec<_>)| {
        let source = fs::read_to_string(workspace().join(file)).map_err(io_error(file))?;
        Ok((file.to_owned(), apply(&source, &edits)?))
    };
    by_file.into_iter().map(mutate).collect()
}

/// Applies edits, each given with the path of its patch. All snippets are located in the
/// unmodified source, so the order of the patches does not matter.
fn apply(source: &str, edits: &[(&Path, &Edit)]) -> Result<String, Error> {
    let mut located = Vec::new();
    for &(patch, edit) in edits {
        let starts: Vec<usize> =
            source.match_indices(&edit.snippet).map(|(start, _)| start).collect();
        let [start] = starts[..] else {
            let file = edit.file.clone();
            let snippet = edit.snippet.clone();
            return Err(Error::Stale { patch: patch.into(), file, count: starts.len(), snippet });
        };
        located.push((start, patch, edit));
    }
    located.sort_by_key(|(start, ..)| *start);

    let mut mutated = String::new();
    let mut end = 0;
    let mut previous = Path::new("");
    for (start, patch, edit) in located {
        if start < end {
            let first = previous.into();
            let second = patch.into();
            return Err(Error::Overlap { first, second, file: edit.file.clone() });
        }

        mutated += &source[end..start];
        mutated += &edit.replacement.replace("mutant!(", "::norn_planted::mutant!(");
        end = start + edit.snippet.len();
        previous = patch;
    }
    Ok(mutated + &source[end..])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_snippet_matches_exactly_once() {
        if let Err(error) = load().and_then(|patches| apply_all(&patches)) {
            panic!("{error}");
        }
    }

    #[test]
    fn every_mutant_has_a_unique_name_a_description_an_origin_and_a_switch() {
        let patches = load().unwrap();

        let mut names = BTreeSet::new();
        for patch in &patches {
            let Some(name) = &patch.mutant else { continue };
            assert!(names.insert(name.as_str()), "two patches are called {name}");
            assert!(patch.description.ends_with('.'), "{name} needs a description");
            assert!(!patch.origin.is_empty(), "{name} needs an origin");
        }

        let edits = patches.iter().flat_map(|patch| &patch.edits);
        let uses = edits.flat_map(|edit| edit.replacement.split("mutant!(").skip(1));
        let switches: BTreeSet<&str> =
            uses.filter_map(|rest| rest.split([')', ',']).next()).collect();
        assert_eq!(switches, names);
    }

    #[test]
    fn no_real_bug_is_undetected() {
        for patch in load().unwrap().iter().filter(|patch| patch.is_undetected) {
            let is_invented = ["constructed", "model-written"].contains(&patch.origin.as_str());
            assert!(is_invented, "{} needs a seed or a test", patch.path.display());
        }
    }

    #[test]
    fn every_test_that_must_find_a_mutant_exists() {
        let mut sources = String::new();
        for file in ["src", "tests"].into_iter().flat_map(|dir| files(workspace(), dir).unwrap()) {
            if file.extension().is_some_and(|extension| extension == "rs") {
                sources += &fs::read_to_string(workspace().join(file)).unwrap();
            }
        }

        for Patch { detector, test, path, .. } in load().unwrap() {
            let count = test.map(|name| sources.matches(&format!("fn {name}(")).count());
            let expected = (detector == Some(Detector::Test)).then_some(1);
            assert_eq!(count, expected, "{}", path.display());
        }
    }

    #[test]
    fn production_crates_have_no_mutant_switches() {
        let sources = files(workspace(), "src").unwrap().into_iter();
        for file in
            sources.filter(|file| file.extension().is_none_or(|extension| extension != "md"))
        {
            let bytes = fs::read(workspace().join(&file)).unwrap();
            let text = String::from_utf8_lossy(&bytes).replace('-', "_");
            assert!(!text.contains("norn_planted"), "{}: use sim/mutants", file.display());
        }
    }

    fn apply_pairs(source: &str, pairs: &[(&str, &str)]) -> Result<String, Error> {
        let edit = |&(snippet, replacement): &(&str, &str)| Edit {
            file: "a.rs".into(),
            snippet: snippet.into(),
            replacement: replacement.into(),
        };
        let edits: Vec<Edit> = pairs.iter().map(edit).collect();
        apply(source, &edits.iter().map(|edit| (Path::new("a.toml"), edit)).collect::<Vec<_>>())
    }

    #[test]
    fn snippets_are_located_in_the_unmodified_source() {
        let mutated = apply_pairs("x; y; z", &[("z", "x"), ("x", "x || mutant!(A)")]).unwrap();
        assert_eq!(mutated, "x || ::norn_planted::mutant!(A); y; x");
    }

    #[test]
    fn missing_ambiguous_and_overlapping_snippets_are_rejected() {
        assert!(matches!(apply_pairs("x", &[("y", "")]), Err(Error::Stale { count: 0, .. })));
        assert!(matches!(apply_pairs("x x", &[("x", "")]), Err(Error::Stale { count: 2, .. })));
        let overlapping = apply_pairs("xyz", &[("xy", ""), ("yz", "")]);
        assert!(matches!(overlapping, Err(Error::Overlap { .. })));
    }
}
