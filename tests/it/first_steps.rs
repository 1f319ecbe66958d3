//! Runs the programs of docs/clients.md, with the client libraries that the page names.
//! `.ci/clients` downloads them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_tests::Server;
use norn_tests::command::run;

/// Timeout for a program. Java takes seconds to start on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Directory with a language's libraries, or `None` if they were not downloaded.
fn libraries(language: &str) -> Option<PathBuf> {
    let folder = repository().join("target/clients").join(language);
    if !folder.exists() {
        norn_tests::skip::skip(&format!("the {language} client is missing: run .ci/clients"));
        return None;
    }
    Some(folder)
}

fn try_out(command: &mut Command) {
    let server = Server::start();
    let output = run(command.env("ENDPOINT", server.client_address()), LIMIT);
    assert_eq!(output.stdout, "hello\ntold: hello again\n", "{output:#?}");
}

#[test]
fn with_curl() {
    try_out(&mut Command::new(repository().join("docs/clients/first.sh")));
}

#[test]
fn in_python() {
    let Some(libraries) = libraries("python") else { return };
    let program = repository().join("docs/clients/first.py");
    try_out(Command::new(libraries.join("bin/python")).arg(program));
}

#[test]
fn in_node() {
    let Some(libraries) = libraries("node") else { return };
    // Node.js looks for modules next to the program.
    let program = libraries.join("first.mjs");
    std::fs::copy(repository().join("docs/clients/first.mjs"), &program).expect("a copy");
    try_out(Command::new("node").arg(program));
}

#[test]
fn in_java() {
    let Some(libraries) = libraries("java") else { return };
    let program = repository().join("docs/clients/First.java");
    try_out(Command::new("java").arg("-cp").arg(libraries.join("*")).arg(program));
}

#[test]
fn in_go() {
    let Some(libraries) = libraries("go") else { return };
    try_out(&mut Command::new(libraries.join("first")));
}
