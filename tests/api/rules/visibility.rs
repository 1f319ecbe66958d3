//! Counts the items that are `pub` although no other crate needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::{is_within, repository_root, sources};

/// Lower this with every one that becomes `pub(crate)` or private.
const NEEDLESS_PUB: usize = 401;

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
}

/// The directory of a file's crate. Integration tests and examples count as crates of their own.
fn crate_of(path: &Path) -> PathBuf {
    let is_root = |dir: &&Path| {
        dir.ends_with("tests")
            || dir.ends_with("examples")
            || repository_root().join(dir).join("Cargo.toml").exists()
    };
    path.ancestors().skip(1).find(is_root).expect("the root has a manifest").to_owned()
}

/// An item counts if its name is neither in the released API nor in another crate.
#[test]
fn needless_pub_does_not_increase() {
    let sources = sources("");
    let released =
        std::fs::read_to_string(repository_root().join("tests/api/released.txt")).unwrap();
    let released: BTreeSet<_> = words(&released).collect();
    let mut crates: BTreeMap<PathBuf, BTreeSet<&str>> = BTreeMap::new();
    for (path, text) in &sources {
        crates.entry(crate_of(path)).or_default().extend(words(text));
    }
    let mut needless = Vec::new();
    for (path, text) in &sources {
        if !(path.starts_with("src") || path.starts_with("sim"))
            || is_within(path, &["tests", "examples"])
        {
            continue;
        }
        let own = crate_of(path);
        for item in text.lines().filter_map(|line| line.trim_start().strip_prefix("pub ")) {
            let keywords = ["async", "const", "enum", "fn", "static", "struct", "trait", "type"];
            let mut words = words(item).peekable();
            let is_item = words.peek().is_some_and(|word| keywords.contains(word));
            let name = words.find(|word| !keywords.contains(word)).unwrap_or_default();
            let is_used =
                || crates.iter().any(|(other, words)| *other != own && words.contains(name));
            if is_item && !released.contains(name) && !is_used() {
                needless.push(format!("{}: {name}", path.display()));
            }
        }
    }
    assert_eq!(needless.len(), NEEDLESS_PUB, "no other crate names:\n{}", needless.join("\n"));
}
