//! Reports a test that cannot run because a tool is missing.
//!
//! The test harness has no way to skip at run time: it counts a test that returns early as passed,
//! and hides what that test prints.

use std::io::Write;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::OnceLock;

/// If set and not empty, a skipped test fails. `.ci/run` sets it.
const FAIL_ON_SKIP: &str = "NORN_FAIL_ON_SKIP";

/// The name of the long step of `.ci/run` that runs these tests, if one does.
const LONG_STEP: &str = "NORN_LONG_STEP";

/// Reports that the current test is skipped. `reason` names what is missing, and how to get it.
///
/// # Panics
/// If `NORN_FAIL_ON_SKIP` is set.
pub fn skip(reason: &str) {
    let must_fail = std::env::var_os(FAIL_ON_SKIP).is_some_and(|value| !value.is_empty());
    assert!(!must_fail, "{reason}, and {FAIL_ON_SKIP} is set");

    let _ = summary().write_all(format!("{reason}\n").as_bytes());
    if let Some(path) = std::env::var_os("NORN_SKIP_LOG") {
        let thread = std::thread::current();
        let line = format!("SKIPPED: {}: {reason}\n", thread.name().unwrap_or("a test"));
        let log = std::fs::File::options().create(true).append(true).open(path);
        log.and_then(|mut log| log.write_all(line.as_bytes())).expect("NORN_SKIP_LOG is writable");
    }
}

/// Reports that the current test is skipped, because only the long step `step` of `.ci/run` builds
/// what it needs. Only in that step does this count as a check that could not run.
pub fn leave_to_long_step(step: &str, missing: &str) {
    let reason = format!("{missing} is missing: run .ci/run {step}");

    if std::env::var_os(LONG_STEP).is_some_and(|running| running == step) {
        skip(&reason);
    } else {
        let _ = summary().write_all(format!("{reason}\n").as_bytes());
    }
}

/// Whether a program is installed. If not, the current test is reported as skipped.
pub fn require_program(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = std::env::split_paths(&path).any(|dir| dir.join(name).is_file());
    if !is_installed {
        skip(&format!("{name} is not installed: run .ci/install"));
    }
    is_installed
}

/// The input of a process that prints how often each reason occurred. The harness runs no code
/// after the last test, but its exit closes this pipe.
fn summary() -> &'static ChildStdin {
    const SCRIPT: &str = r#"counts=$(sort | uniq -c)
        printf 'SKIPPED tests, which count as passed above:\n%s\n\n' "$counts" >&2"#;
    static INPUT: OnceLock<ChildStdin> = OnceLock::new();
    INPUT.get_or_init(|| {
        let mut command = Command::new("sh");
        let child =
            command.args(["-c", SCRIPT]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn();
        child.expect("sh starts").stdin.expect("it is piped")
    })
}
