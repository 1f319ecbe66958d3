//! Asks git for the commit of Norn's checkout. The build script and `norn-sim` share this file.

use std::path::Path;
use std::process::Command;

/// The commit that is checked out around the directory of a package.
pub(crate) fn checked_out(package: &Path) -> Option<String> {
    // A source archive may be unpacked inside an unrelated repository.
    let prefix = git(package, &["rev-parse", "--show-prefix"])?;
    if !["src/server/", "sim/"].contains(&prefix.as_str()) {
        return None;
    }

    git(package, &["rev-parse", "--short=12", "HEAD"])
}

pub(crate) fn git(dir: &Path, args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).current_dir(dir).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
