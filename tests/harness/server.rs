//! A server process: flags, log, signals, and restarts on the same ports and directory.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::thread;
use std::time::Duration;

use norn_faults::process::{
    MemberFlags, MissingLine, READY_LINE, ServerProcess, server_command, signal_child,
};
use rustix::process::{Pid, Signal};
use tempfile::TempDir;

use crate::client::Client;
use crate::command::server_path;
use crate::poll;
use crate::port::Port;

/// How long to wait for a log line, such as the one that reports readiness. Only a test that fails
/// waits this long, so it is generous: on a busy machine, a join has taken more than 30 s.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// Settings for the start of a server.
#[derive(Debug, Clone)]
pub struct ServerSetup {
    pub name: String,
    pub binary: PathBuf,
    pub initial_cluster: Option<String>,
    pub existing: bool,
    pub flags: Vec<String>,
    /// Names of flags that the harness would set, and that are left out.
    pub omitted: Vec<String>,
    /// Additional environment variables.
    pub variables: Vec<(String, String)>,
    /// Working directory. `None`: that of the tests.
    pub dir: Option<PathBuf>,
}

impl Default for ServerSetup {
    fn default() -> Self {
        Self::with_binary(server_path())
    }
}

impl ServerSetup {
    /// Settings for another program than the server under test.
    pub fn with_binary(binary: impl Into<PathBuf>) -> Self {
        Self {
            name: "n1".to_owned(),
            binary: binary.into(),
            initial_cluster: None,
            existing: false,
            flags: Vec::new(),
            omitted: Vec::new(),
            variables: Vec::new(),
            dir: None,
        }
    }

    /// Settings for a server under resource limits. Each of `limits` has the arguments of one
    /// `ulimit` command. The script that runs those is kept in `dir`.
    pub fn with_limits(dir: &Path, limits: &[&str]) -> Self {
        let commands: String = limits.iter().map(|limit| format!("ulimit {limit}\n")).collect();
        let server = server_path();
        let script = format!("#!/bin/sh\nset -e\n{commands}exec '{}' \"$@\"\n", server.display());

        let path = dir.join("limited");
        std::fs::write(&path, script).expect("a script");
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).expect("to be executed");
        Self::with_binary(path)
    }

    /// Settings for a single member that elects itself quickly. Short timeouts are harmless without
    /// other members.
    pub fn single_member() -> Self {
        Self::default().with_short_timeouts()
    }

    /// Applies the short timeouts for a single member.
    pub fn with_short_timeouts(self) -> Self {
        self.flag("--heartbeat-interval=20").flag("--election-timeout=200")
    }

    pub fn flag(mut self, flag: impl Into<String>) -> Self {
        self.flags.push(flag.into());
        self
    }
}

/// The server did not become ready.
#[derive(Debug)]
pub struct NotReady {
    /// `None` if the process did not exit by itself and was killed.
    pub status: Option<ExitStatus>,
    /// See [`Server::exit_reason`].
    pub reason: String,
}

/// A server, which may be running or stopped. When this is dropped, the process is killed and the
/// directory is removed.
#[derive(Debug)]
pub struct Server {
    pub setup: ServerSetup,
    pub client_port: Port,
    pub peer_port: Port,
    /// The process, until it is killed or its exit is awaited.
    process: Option<ServerProcess>,
    /// The log of each process before that one.
    earlier_logs: Vec<Vec<String>>,
    dir: TempDir,
}

impl Server {
    /// Starts a new single member with short timeouts, and waits until it is ready.
    pub fn start() -> Self {
        Self::start_with(ServerSetup::single_member())
    }

    pub fn start_with(setup: ServerSetup) -> Self {
        let mut server = Self::prepare(setup);
        server.launch();
        server.wait_ready();
        server
    }

    /// Creates ports and directories without starting the process.
    pub fn prepare(setup: ServerSetup) -> Self {
        let port = || Port::reserve().expect("a free port");
        Self::prepare_at(setup, port(), port())
    }

    /// Creates a server on the given ports. A member's ID is derived from its peer URL, so servers
    /// that use one port in succession have the same ID.
    pub fn prepare_at(setup: ServerSetup, client_port: Port, peer_port: Port) -> Self {
        Self {
            setup,
            client_port,
            peer_port,
            dir: tempfile::Builder::new().prefix("norn-test-").tempdir().expect("a directory"),
            process: None,
            earlier_logs: Vec::new(),
        }
    }

    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The parent of the data directory. Tests can put other files there.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn client_url(&self) -> String {
        self.client_port.url()
    }

    pub fn client_address(&self) -> String {
        self.client_port.address()
    }

    pub fn peer_address(&self) -> String {
        self.peer_port.address()
    }

    pub fn arguments(&self) -> Vec<String> {
        let setup = &self.setup;
        let cluster = setup
            .initial_cluster
            .clone()
            .unwrap_or_else(|| format!("{}={}", setup.name, self.peer_port.url()));
        let client_url = self.client_url();
        let peer_url = self.peer_port.url();

        let mut arguments = MemberFlags {
            name: &setup.name,
            data_dir: &self.data_dir(),
            listen_client_urls: &client_url,
            advertise_client_urls: &client_url,
            listen_peer_urls: &peer_url,
            advertise_peer_urls: &peer_url,
            initial_cluster: &cluster,
            is_joining: setup.existing,
        }
        .arguments();

        for name in &setup.omitted {
            arguments.retain(|argument| !argument.starts_with(&format!("{name}=")));
        }
        arguments.extend(setup.flags.iter().cloned());
        arguments
    }

    /// Command that starts the server, for tests in which it must fail.
    pub fn command(&self) -> Command {
        let mut command = server_command(&self.setup.binary);
        command.args(self.arguments());
        if let Some(dir) = &self.setup.dir {
            command.current_dir(dir);
        }
        command.envs(self.setup.variables.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Starts the process without waiting for anything.
    pub fn launch(&mut self) {
        assert!(self.process.is_none(), "{} is already running", self.setup.name);
        let process = ServerProcess::spawn(&mut self.command());
        self.process =
            Some(process.unwrap_or_else(|e| panic!("{}: {e}", self.setup.binary.display())));
    }

    fn process(&self) -> &ServerProcess {
        self.process.as_ref().unwrap_or_else(|| panic!("{} is not running", self.setup.name))
    }

    pub fn wait_ready(&mut self) {
        self.wait_log(READY_LINE);
    }

    /// Starts the process, and waits until it is ready or has ended.
    pub fn try_start(&mut self) -> Result<(), NotReady> {
        self.launch();

        let ready = self.process().wait_line(READY_TIMEOUT, |line| line.contains(READY_LINE));
        let status = match ready {
            Ok(_) => return Ok(()),
            Err(MissingLine::Exited) => Some(self.wait_exit(READY_TIMEOUT)),
            Err(MissingLine::Timeout) => None,
        };
        self.kill();
        Err(NotReady { status, reason: self.exit_reason() })
    }

    /// The fatal line of the last process, or else its last line. Other tasks may log after it.
    pub fn exit_reason(&self) -> String {
        let lines = self.lines();
        let fatal = lines.iter().rfind(|line| line.contains("\"level\":\"fatal\""));
        fatal.or(lines.last()).cloned().unwrap_or_default()
    }

    /// Waits for a log line of the current process that contains `text`, and returns it.
    pub fn wait_log(&mut self, text: &str) -> String {
        let found = self.process().wait_line(READY_TIMEOUT, |line| line.contains(text));
        found.unwrap_or_else(|why| {
            panic!("{} has no line {text:?}: {why:?}\n{}", self.setup.name, self.log_tail())
        })
    }

    /// Log lines of the current process, or of the last one.
    pub fn lines(&self) -> Vec<String> {
        let last = || self.earlier_logs.last().cloned().unwrap_or_default();
        self.process.as_ref().map_or_else(last, ServerProcess::lines)
    }

    /// Number of lines that contain `text`, in the log of all processes of this server.
    pub fn count_lines(&self, text: &str) -> usize {
        self.whole_log().iter().filter(|line| line.contains(text)).count()
    }

    /// The log of all processes of this server.
    fn whole_log(&self) -> Vec<String> {
        let current = self.process.iter().flat_map(ServerProcess::lines);
        self.earlier_logs.iter().flatten().cloned().chain(current).collect()
    }

    /// The last lines of the log, for error messages. Backtrace frames are omitted because they
    /// would hide the cause.
    pub fn log_tail(&self) -> String {
        let log = self.whole_log();
        let lines: Vec<&str> =
            log.iter().map(String::as_str).filter(|line| !line.starts_with("  ")).collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    /// Writes the log of all processes of this server to a file.
    pub fn save_log(&self, path: &Path) {
        let log = self.whole_log().join("\n");
        std::fs::write(path, log).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    }

    /// Log lines about panics and fatal errors.
    pub fn panics(&self) -> Vec<String> {
        let markers = ["\"level\":\"panic\"", "\"level\":\"fatal\"", "panicked at"];

        let mut lines = self.whole_log();
        lines.retain(|line| markers.iter().any(|marker| line.contains(marker)));
        lines
    }

    pub fn pid(&self) -> u32 {
        self.process().pid()
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.exit_status().is_none())
    }

    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.pid() as i32).expect("a process id is not 0");
        // An error means that the process has ended already, which the caller will notice.
        let _ = signal_child(pid, signal);
    }

    /// Kills the process, as `kill -9` does.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill();
            self.earlier_logs.push(process.lines());
        }
    }

    /// Sends SIGTERM, and returns the exit status.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait_exit(Duration::from_secs(20))
    }

    pub fn wait_exit(&mut self, limit: Duration) -> ExitStatus {
        let process = self.process.as_mut().expect("the server is running");
        let Some(status) = process.wait_exit(limit) else {
            panic!("{} still runs after {limit:?}\n{}", self.setup.name, self.log_tail());
        };
        self.kill();
        status
    }

    /// Kills the process and starts it again on the same data.
    pub fn crash_and_restart(&mut self) {
        self.kill();
        self.launch();
        self.wait_ready();
    }

    /// Removes the data directory of a stopped server.
    pub fn wipe(&mut self) {
        assert!(self.process.is_none(), "{} is running", self.setup.name);
        std::fs::remove_dir_all(self.data_dir()).expect("the data directory can be removed");
    }

    pub fn client(&self) -> Client {
        Client::new(&self.client_url())
    }

    /// Resident memory in KiB.
    pub fn rss_kib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()))
            .expect("the status of a running process");
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("VmRSS");
        line.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).expect("VmRSS in kB")
    }

    /// Panics if the server has ended or panicked.
    pub fn assert_alive(&mut self) {
        assert!(self.is_running(), "{} is dead\n{}", self.setup.name, self.log_tail());
        let panics = self.panics();
        assert!(panics.is_empty(), "{} panicked: {panics:#?}", self.setup.name);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            eprintln!("--- end of the log of {} ---\n{}", self.setup.name, self.log_tail());
        }
    }
}

/// The signal that terminated a process, or `None` if it exited by itself.
pub fn terminating_signal(status: ExitStatus) -> Option<i32> {
    status.signal()
}

/// Waits until a port accepts connections, for servers that never become ready.
pub fn wait_listening(address: &str) {
    poll::until(&format!("{address} to listen"), READY_TIMEOUT, || {
        std::net::TcpStream::connect(address).ok()
    });
}
