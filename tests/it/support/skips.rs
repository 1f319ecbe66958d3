//! A test that lacks a tool is reported, and fails in CI.

use std::process::{Command, Output};

/// Runs the tests that need h2spec in a child process that cannot find it.
fn run_without_h2spec(fail_on_skip: &str) -> Output {
    let mut tests = Command::new(std::env::current_exe().unwrap());
    tests
        .args(["http2_limits::h2spec"])
        .env("NORN_TEST_H2SPEC", "/nonexistent")
        .env_remove("NORN_SKIP_LOG");
    tests.env("NORN_FAIL_ON_SKIP", fail_on_skip).output().unwrap()
}

#[test]
fn a_skipped_test_is_visible_and_counted() {
    let output = run_without_h2spec("");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{output:?}");
    assert!(stderr.starts_with("SKIPPED") && stderr.contains("H2SPEC"), "{output:?}");
    assert_eq!(stderr.trim_end().lines().count(), 2, "one line for each reason: {output:?}");
}

#[test]
fn a_skipped_test_fails_on_request() {
    let output = run_without_h2spec("1");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && stdout.contains("NORN_FAIL_ON_SKIP is set"), "{output:?}");
}
