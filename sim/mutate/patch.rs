//! The format of the files in `sim/mutants`, and their application to source text.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::{Error, files, io_error, workspace};

/// The edits that add one mutant.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Patch {
    /// Name in the catalogue of `norn-planted`. `None` for edits that only support the mutants.
    pub mutant: Option<String>,
    /// The invariant whose violation is expected to reveal the mutant.
    pub invariant: Option<String>,
    #[serde(default, rename = "edit")]
    edits: Vec<Edit>,
    #[serde(skip)]
    path: PathBuf,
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
    let read = |path: PathBuf| {
        let text = fs::read_to_string(workspace().join(&path)).map_err(io_error(&path))?;
        match toml::from_str(&text) {
            Ok(patch) => Ok(Patch { path, ..patch }),
            Err(error) => Err(Error::Parse { path, source: error.into() }),
        }
    };
    let is_patch = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "toml");
    files(workspace(), "sim/mutants")?.into_iter().filter(is_patch).map(read).collect()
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
        let starts: Vec<usize> = source.match_indices(&edit.snippet).map(|(at, _)| at).collect();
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

    use norn_planted::Mutant;

    use super::*;

    #[test]
    fn every_snippet_matches_exactly_once() {
        if let Err(error) = load().and_then(|patches| apply_all(&patches)) {
            panic!("{error}");
        }
    }

    #[test]
    fn every_mutant_in_the_catalogue_has_a_patch_a_switch_and_an_invariant() {
        let patches = load().unwrap();
        let catalogue: BTreeSet<&str> = Mutant::ALL.iter().map(|mutant| mutant.name()).collect();
        let mutants = patches.iter().filter(|patch| patch.invariant.is_some());
        let mut names: Vec<&str> = mutants.filter_map(|patch| patch.mutant.as_deref()).collect();
        names.sort_unstable();
        assert_eq!(names, catalogue.iter().copied().collect::<Vec<_>>());

        let edits = patches.iter().flat_map(|patch| &patch.edits);
        let switches = edits.flat_map(|edit| edit.replacement.split("mutant!(").skip(1));
        let switches: BTreeSet<&str> = switches.filter_map(|rest| rest.split(')').next()).collect();
        assert_eq!(switches, catalogue);
    }

    #[test]
    fn production_crates_have_no_mutant_switches() {
        let sources = files(workspace(), "src").unwrap().into_iter();
        for file in sources.filter(|file| file.extension().is_none_or(|it| it != "md")) {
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
