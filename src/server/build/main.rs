//! Records the commit for `nornd --version`, the `norn_build_info` metric and `norn-sim`'s reports.
//!
//! A recorded commit makes every commit recompile this package and its dependents. So a debug build
//! records only the one that `NORN_COMMIT` names.

mod commit;

use std::path::Path;

fn main() {
    println!("cargo:rerun-if-env-changed=NORN_COMMIT");

    let commit = std::env::var("NORN_COMMIT").ok().or_else(commit_of_optimized_build);
    println!("cargo:rustc-env=NORN_BUILD_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

fn commit_of_optimized_build() -> Option<String> {
    if std::env::var("PROFILE").as_deref() == Ok("debug") {
        return None;
    }

    let package = Path::new(".");
    let commit = commit::checked_out(package)?;

    // The reflog changes with every commit and checkout. A missing path would rerun this always.
    for file in ["HEAD", "logs/HEAD"] {
        let path = commit::git(package, &["rev-parse", "--git-path", file])?;
        if Path::new(&path).exists() {
            println!("cargo:rerun-if-changed={path}");
        }
    }
    Some(commit)
}
