//! Runs the programs of docs/developing/clients.md, with the client libraries that the page names.
//! `.ci/clients` downloads them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_tests::Server;
use norn_tests::command::run;

/// Timeout for a program. Java takes seconds to start on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Directory with a language's libraries, or `None` if they were not downloaded.
pub(crate) fn libraries_dir(language: &str) -> Option<PathBuf> {
    let client_dir = repository_root().join("target/clients").join(language);
    if !client_dir.exists() {
        norn_tests::skip::skip(&format!("the {language} client is missing: run .ci/clients"));
        return None;
    }
    Some(client_dir)
}

fn assert_example_works(command: &mut Command) {
    let server = Server::start();
    let output = run(command.env("ENDPOINT", server.client_address()), TIMEOUT);
    assert_eq!(output.stdout, "hello\nevent: hello again\n", "{output:#?}");
}

#[test]
fn curl_example_works() {
    if !norn_tests::skip::require_program("curl") {
        return;
    }
    assert_example_works(&mut Command::new(repository_root().join("docs/clients/first.sh")));
}

#[test]
fn python_example_works() {
    let Some(libraries) = libraries_dir("python") else { return };
    let program = repository_root().join("docs/clients/first.py");
    assert_example_works(Command::new(libraries.join("bin/python")).arg(program));
}

#[test]
fn node_example_works() {
    let Some(libraries) = libraries_dir("node") else { return };
    // Node.js looks for modules next to the program.
    let program = libraries.join("first.mjs");
    std::fs::copy(repository_root().join("docs/clients/first.mjs"), &program).expect("a copy");
    assert_example_works(Command::new("node").arg(program));
}

#[test]
fn java_example_works() {
    let Some(libraries) = libraries_dir("java") else { return };
    let program = repository_root().join("docs/clients/First.java");

    // The optimizing compiler costs a short program more time than it saves.
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-cp"]).arg(libraries.join("*"));
    assert_example_works(java.arg(program));
}

#[test]
fn go_example_works() {
    let Some(libraries) = libraries_dir("go") else { return };
    assert_example_works(&mut Command::new(libraries.join("first")));
}
