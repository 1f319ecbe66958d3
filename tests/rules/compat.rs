//! No other code depends on a `compat` module. The compiler already warns about the use of a
//! deprecated type, constant or function, but not about that of a re-export.

use std::collections::BTreeSet;
use std::path::Path;

use crate::{is_within, sources};

#[test]
fn compat_is_only_re_exported() {
    let mut uses = Vec::new();
    for (path, text) in [sources("src"), sources("sim")].concat() {
        let is_use = |line: &&str| line.contains("compat::") && !line.trim().starts_with("pub use");
        if !is_within(&path, &["compat"]) {
            uses.extend(text.lines().filter(is_use).map(|line| format!("{path:?}: {line}")));
        }
    }
    assert!(uses.is_empty(), "{uses:#?}");
}

#[test]
fn production_code_uses_no_old_module_path() {
    let mut sources = [sources("src"), sources("sim")].concat();
    sources.retain(|(path, _)| !is_within(path, &["tests"]));
    let mut uses = Vec::new();
    for (compat, text) in sources.iter().filter(|(path, _)| path.ends_with("compat.rs")) {
        let dir = compat.parent().unwrap();
        let name = format!("norn_{}", dir.file_name().unwrap().to_string_lossy());
        // An old function may have the name of a current module.
        let is_current = |module: &String| {
            sources.iter().any(|(path, _)| *path == dir.join(format!("{module}.rs")))
        };
        for module in old_modules(text).into_iter().filter(|module| !is_current(module)) {
            for (path, text) in sources.iter().filter(|(path, _)| !is_within(path, &["compat"])) {
                let root = if is_in_library(path, dir) { "crate" } else { &name };
                let old = format!("{root}::{module}");
                if text.contains(&format!("{old}::")) || text.contains(&format!("{old};")) {
                    uses.push(format!("{path:?}: {old}"));
                }
            }
        }
    }
    assert!(uses.is_empty(), "{uses:#?}");
}

/// Whether `crate` means the library in `dir` to this file. Other crates lie within `sim`.
fn is_in_library(path: &Path, dir: &Path) -> bool {
    let has_manifest = |dir: &&Path| crate::repository_root().join(dir).join("Cargo.toml").exists();
    path.ancestors().find(has_manifest) == Some(dir) && !path.ends_with("main.rs")
}

/// The modules that a `compat.rs` declares or re-exports at the root of its crate.
fn old_modules(compat: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for statement in compat.split("\npub ").skip(1) {
        if let Some(module) = statement.strip_prefix("mod ") {
            names.extend(module.split(' ').next());
        } else if let Some(paths) = statement.strip_prefix("use ") {
            let paths = paths.split(';').next().unwrap_or_default().split([',', '}']);
            names.extend(paths.filter_map(|path| path.trim().rsplit([' ', ':', '{', '\n']).next()));
        }
    }
    let is_module = |name: &&str| name.starts_with(char::is_lowercase) && *name != "self";
    names.into_iter().filter(is_module).map(str::to_owned).collect()
}

#[test]
fn old_modules_are_found() {
    let compat =
        "//! Old names.\n\npub use a::{b, c as d, Type};\npub mod e {\n    pub mod f {}\n}\n";
    assert_eq!(old_modules(compat).into_iter().collect::<Vec<_>>(), ["b", "d", "e"]);
}
