//! Records the commit for `nornd --version`, the `norn_build_info` metric and `norn-sim`'s reports.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=NORN_COMMIT");
    let commit = std::env::var("NORN_COMMIT").ok().or_else(checked_out_commit);
    println!("cargo:rustc-env=NORN_BUILD_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

fn checked_out_commit() -> Option<String> {
    // A source archive may be unpacked inside an unrelated repository.
    if !["src/server/", "sim/"].contains(&git(&["rev-parse", "--show-prefix"])?.as_str()) {
        return None;
    }
    // The reflog changes with every commit and checkout. A missing path would rerun this always.
    for file in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", file])?;
        if Path::new(&path).exists() {
            println!("cargo:rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
