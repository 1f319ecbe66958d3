//! Rules for the source of the whole workspace.

mod architecture;
mod file_operations;
mod string_errors;
mod style;

use std::path::{Path, PathBuf};

fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The Rust files below `dir`, by their paths from the repository's root, with their contents.
fn sources(dir: &str) -> Vec<(PathBuf, String)> {
    let root = repository_root();
    let entries = walkdir::WalkDir::new(root.join(dir)).min_depth(1).into_iter();
    let sources: Vec<_> = entries
        .filter_entry(|entry| entry.file_name() != "target")
        .map(|entry| entry.unwrap().into_path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "rs"))
        .map(|path| {
            let text = std::fs::read_to_string(&path).unwrap();
            (path.strip_prefix(&root).unwrap().to_owned(), text)
        })
        .collect();
    assert!(!sources.is_empty(), "no source in {dir}");
    sources
}

/// Whether a file is, or is in a directory, with one of these names.
fn is_within(path: &Path, names: &[&str]) -> bool {
    path.with_extension("").iter().any(|part| names.iter().any(|name| part == *name))
}
