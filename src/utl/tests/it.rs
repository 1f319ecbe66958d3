//! Cargo builds a package's programs for `cargo test` only if it has a test like this one. Those in
//! `tests/it` at the top of the workspace need them.

use std::process::Command;

#[test]
fn program_names_its_version() {
    let output = Command::new(env!("CARGO_BIN_EXE_nornutl")).arg("--version").output().unwrap();

    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(stdout.contains(&format!("Norn version: {}", env!("CARGO_PKG_VERSION"))), "{stdout}");
}
