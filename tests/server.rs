//! A server process: flags, log, signals, and restarts on the same ports and directory.

use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::client::Client;
use crate::command::server_path;
use crate::poll;
use crate::port::Port;

/// How long to wait for the log line that reports readiness.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const READY_LINE: &str = "ready to serve client requests";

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
    dir: TempDir,
    child: Option<Child>,
    /// Thread that reads the process's output until its end.
    reader: Option<thread::JoinHandle<()>>,
    log: Arc<Mutex<Vec<String>>>,
    /// Length of the log when the current process was started, in lines.
    log_start: usize,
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
            child: None,
            reader: None,
            log: Arc::default(),
            log_start: 0,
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
        let mut arguments = vec![
            format!("--name={}", setup.name),
            format!("--data-dir={}", self.data_dir().display()),
            format!("--listen-client-urls={}", self.client_url()),
            format!("--advertise-client-urls={}", self.client_url()),
            format!("--listen-peer-urls={}", self.peer_port.url()),
            format!("--initial-advertise-peer-urls={}", self.peer_port.url()),
            format!("--initial-cluster={cluster}"),
            format!("--initial-cluster-state={}", if setup.existing { "existing" } else { "new" }),
        ];
        arguments
            .retain(|word| !setup.omitted.iter().any(|name| word.starts_with(&format!("{name}="))));
        arguments.extend(setup.flags.iter().cloned());
        arguments
    }

    /// Command that starts the server, for tests in which it must fail.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.setup.binary);
        command.args(self.arguments());
        if let Some(dir) = &self.setup.dir {
            command.current_dir(dir);
        }
        command.envs(self.setup.variables.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Starts the process without waiting for anything.
    pub fn launch(&mut self) {
        assert!(self.child.is_none(), "{} is already running", self.setup.name);
        let mut child = self
            .command()
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap_or_else(|e| panic!("{}: {e}", self.setup.binary.display()));
        let stderr = child.stderr.take().expect("stderr is piped");
        let log_start = self.lock_log().len();
        self.log_start = log_start;
        let log = Arc::clone(&self.log);
        let reader = thread::spawn(move || {
            for line in BufReader::new(stderr).split(b'\n') {
                let Ok(line) = line else { return };
                let line = String::from_utf8_lossy(&line).into_owned();
                log.lock().expect("no holder of the log panics").push(line);
            }
        });
        self.reader = Some(reader);
        self.child = Some(child);
    }

    pub fn wait_ready(&mut self) {
        self.wait_log(READY_LINE);
    }

    /// Starts the process, and waits until it is ready or has ended.
    pub fn try_start(&mut self) -> Result<(), NotReady> {
        self.launch();
        let is_ready = poll::within(READY_TIMEOUT, || {
            let is_ready = self.lines().iter().any(|line| line.contains(READY_LINE));
            (is_ready || !self.is_running()).then_some(is_ready)
        });
        let status = match is_ready {
            Some(true) => return Ok(()),
            Some(false) => Some(self.wait_exit(READY_TIMEOUT)),
            None => None,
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
        let mut has_ended = false;
        let found = poll::within(READY_TIMEOUT, || {
            let found = self.lines().into_iter().find(|line| line.contains(text));
            // After the process has ended and its output was read, the log is searched once more.
            if found.is_some() || has_ended {
                return Some(found);
            }
            let child = self.child.as_mut().expect("the server was launched");
            if child.try_wait().expect("a child can be waited for").is_some() {
                self.join_log_reader();
                has_ended = true;
            }
            None
        });
        found.flatten().unwrap_or_else(|| {
            let why = if has_ended { "ended" } else { "went on" };
            panic!("{} {why} without a line {text:?}\n{}", self.setup.name, self.log_tail())
        })
    }

    /// Waits until all output of an exited process has been read.
    fn join_log_reader(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.join().expect("the reader of a log does not panic");
        }
    }

    /// Log lines of the current process, or of the last one.
    pub fn lines(&self) -> Vec<String> {
        self.lock_log()[self.log_start..].to_vec()
    }

    /// Number of lines that contain `text`, in the log of all processes of this server.
    pub fn count_lines(&self, text: &str) -> usize {
        self.lock_log().iter().filter(|line| line.contains(text)).count()
    }

    fn lock_log(&self) -> std::sync::MutexGuard<'_, Vec<String>> {
        self.log.lock().expect("no holder of the log panics")
    }

    /// The last lines of the log, for error messages. Backtrace frames are omitted because they
    /// would hide the cause.
    pub fn log_tail(&self) -> String {
        let log = self.lock_log();
        let lines: Vec<&str> =
            log.iter().map(String::as_str).filter(|line| !line.starts_with("  ")).collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    /// Writes the log of all processes of this server to a file.
    pub fn save_log(&self, path: &Path) {
        let log = self.lock_log().join("\n");
        std::fs::write(path, log).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    }

    /// Log lines about panics and fatal errors.
    pub fn panics(&self) -> Vec<String> {
        let log = self.lock_log();
        log.iter()
            .filter(|l| {
                let fatal = ["\"level\":\"panic\"", "\"level\":\"fatal\"", "panicked at"];
                fatal.iter().any(|f| l.contains(f))
            })
            .cloned()
            .collect()
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the server is running").id()
    }

    pub fn is_running(&mut self) -> bool {
        match &mut self.child {
            Some(child) => child.try_wait().expect("a child can be waited for").is_none(),
            None => false,
        }
    }

    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.pid() as i32).expect("a process id is not 0");
        // An error means that the process has ended already, which the caller will notice.
        let _ = kill_process(pid, signal);
    }

    /// Kills the process, as `kill -9` does.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            drop(child.kill());
            drop(child.wait());
            self.join_log_reader();
        }
    }

    /// Sends SIGTERM, and returns the exit status.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait_exit(Duration::from_secs(20))
    }

    pub fn wait_exit(&mut self, limit: Duration) -> ExitStatus {
        let mut child = self.child.take().expect("the server is running");
        let Some(status) = poll::exit_within(limit, &mut child) else {
            self.child = Some(child);
            panic!("{} still runs after {limit:?}\n{}", self.setup.name, self.log_tail());
        };
        self.join_log_reader();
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
        assert!(self.child.is_none(), "{} is running", self.setup.name);
        std::fs::remove_dir_all(self.data_dir()).expect("the data directory can be removed");
    }

    pub fn client(&self) -> Client {
        Client::new(&self.client_url())
    }

    /// Resident memory in KiB.
    pub fn rss_kib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()))
            .expect("the status of a running process");
        let line = status.lines().find(|l| l.starts_with("VmRSS:")).expect("VmRSS");
        line.split_whitespace().nth(1).and_then(|n| n.parse().ok()).expect("VmRSS in kB")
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
