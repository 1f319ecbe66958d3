//! Child processes with a deadline, and the paths of all programs that tests run.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use crate::poll;

#[derive(Debug)]
pub struct Output {
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    /// Standard output of a command. Panics if it failed.
    pub fn ok(self) -> String {
        assert!(self.status.success(), "the command failed: {self:#?}");
        self.stdout
    }
}

/// Runs a command to completion. If that takes longer than `limit`, kills it and panics.
pub fn run(command: &mut Command, limit: Duration) -> Output {
    let child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|e| panic!("{command:?}: {e}"));
    finish(child, limit, &format!("{command:?}"))
}

/// Waits for a child whose output is piped. Panics after `limit`.
pub fn finish(child: Child, limit: Duration, what: &str) -> Output {
    try_finish(child, limit).unwrap_or_else(|(stdout, stderr)| {
        panic!("{what}: still running after {limit:?}\n{stdout}\n{stderr}")
    })
}

/// Waits for a child whose output is piped. After `limit`, it is killed, and its output so far is
/// the error.
pub fn try_finish(mut child: Child, limit: Duration) -> Result<Output, (String, String)> {
    let stdout = drain(child.stdout.take());
    let stderr = drain(child.stderr.take());

    let status = poll::exit_within(limit, &mut child);
    if status.is_none() {
        drop(child.kill());
        drop(child.wait());
    }

    let stdout = stdout.join().unwrap_or_default();
    let stderr = stderr.join().unwrap_or_default();
    match status {
        Some(status) => Ok(Output { status, stdout, stderr }),
        None => Err((stdout, stderr)),
    }
}

fn drain(pipe: Option<impl Read + Send + 'static>) -> thread::JoinHandle<String> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            drop(pipe.read_to_end(&mut bytes));
        }
        String::from_utf8_lossy(&bytes).into_owned()
    })
}

/// The server under test: the value of `NORN_TEST_SERVER`, or `nornd` of the same build as these
/// tests.
pub fn server_path() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| match std::env::var_os("NORN_TEST_SERVER") {
        Some(path) => PathBuf::from(path),
        None => find_program("nornd"),
    })
}

/// `nornctl` of the same build.
pub fn nornctl_path() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| find_program("nornctl"))
}

/// `nornutl` of the same build.
pub fn nornutl_path() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| find_program("nornutl"))
}

/// `nornbackup` of the same build.
pub fn nornbackup_path() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| find_program("nornbackup"))
}

/// The manual's example of a replicated service, of the same build.
pub fn ledger_path() -> PathBuf {
    find_program("ledger")
}

/// `nornbench` of the same build.
pub fn nornbench_path() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| find_program("nornbench"))
}

/// `norn-sim` of the same build.
pub fn norn_sim_path() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| find_program("norn-sim"))
}

/// Cargo builds the programs of other packages only if it is asked to test those too.
fn find_program(name: &str) -> PathBuf {
    let program = profile_dir().join(name);

    assert!(program.exists(), "{} is missing: run `cargo test --workspace`", program.display());
    program
}

/// Cargo's directory for the profile of this build. Programs are in it, and tests below it.
fn profile_dir() -> PathBuf {
    let own = std::env::current_exe().expect("the path of this program");
    let cargos = own.ancestors().find(|dir| dir.join(".cargo-lock").exists());

    // An installed program has the others beside it.
    cargos.or(own.parent()).expect("a program is in a directory").to_owned()
}

/// Whether the server under test is a real etcd. A few tests need it, where the two differ by
/// design.
pub fn server_is_etcd() -> bool {
    server_path().file_name().is_some_and(|name| name.to_string_lossy().starts_with("etcd"))
}

/// Directory in which `.ci/etcd-tools` builds etcd's own programs.
const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/etcd-tools");

/// Path of one of etcd's tools: the value of the variable, or the one in `TOOLS`. If it does not
/// exist, reports the test as skipped and returns `None`.
pub fn find_tool(variable: &str, name: &str) -> Option<PathBuf> {
    let path = tool_path(variable, name);
    if path.exists() {
        return Some(path);
    }

    crate::skip::skip(&format!(
        "{} is missing: run .ci/etcd-tools, or set {variable}",
        path.display()
    ));
    None
}

/// Like [`find_tool`], for a tool that CI builds only in its long step `old-etcd`.
///
/// # Panics
/// If the name of the current test does not contain that of the tool, such as `etcd_3_6`. The step
/// selects its tests by these names.
pub fn find_old_tool(variable: &str, name: &str) -> Option<PathBuf> {
    let marker = name.replace(['-', '.'], "_");
    let thread = std::thread::current();
    let test = thread.name().unwrap_or_default();
    assert!(test.contains(&marker), "CI would never run {test}: put {marker} into its name");

    let path = tool_path(variable, name);
    if path.exists() {
        return Some(path);
    }

    crate::skip::leave_to_long_step("old-etcd", name);
    None
}

fn tool_path(variable: &str, name: &str) -> PathBuf {
    std::env::var_os(variable).map_or_else(|| Path::new(TOOLS).join(name), PathBuf::from)
}

pub fn etcdctl() -> Option<PathBuf> {
    find_tool("NORN_TEST_ETCDCTL", "etcdctl")
}

pub fn etcdutl() -> Option<PathBuf> {
    find_tool("NORN_TEST_ETCDUTL", "etcdutl")
}
