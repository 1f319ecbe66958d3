//! Launches a server process, and follows its log.

use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::POLL;

/// Both etcd and Norn log this when they start to serve.
pub const READY_LINE: &str = "ready to serve client requests";

/// The longest wait for a process to stop. A thread that hangs in the kernel stops only afterwards.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a signal to a child process. After `SIGSTOP` it waits until all threads have stopped: the
/// kernel wakes one thread, and the others work on until that one has run.
///
/// # Errors
/// The process has exited, and was waited for.
pub fn signal_child(child: Pid, signal: Signal) -> io::Result<()> {
    kill_process(child, signal)?;
    if signal != Signal::STOP {
        return Ok(());
    }

    let stopped_or_exited = WaitIdOptions::STOPPED | WaitIdOptions::EXITED;
    let options = stopped_or_exited | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
    let deadline = Instant::now() + STOP_TIMEOUT;
    while waitid(WaitId::Pid(child), options)?.is_none() && Instant::now() < deadline {
        thread::sleep(POLL);
    }
    Ok(())
}

/// A command without this process's `ETCD_*` variables. Those of a real member, such as
/// `ETCD_WAL_DIR`, would lead to its data.
pub fn server_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"ETCD_") {
            command.env_remove(name);
        }
    }
    command
}

/// The flags that every member needs.
#[derive(Debug)]
pub struct MemberFlags<'a> {
    pub name: &'a str,
    pub data_dir: &'a Path,
    pub listen_client_urls: &'a str,
    pub advertise_client_urls: &'a str,
    pub listen_peer_urls: &'a str,
    pub advertise_peer_urls: &'a str,
    pub initial_cluster: &'a str,
    pub is_joining: bool,
}

impl MemberFlags<'_> {
    pub fn arguments(&self) -> Vec<String> {
        vec![
            format!("--name={}", self.name),
            format!("--data-dir={}", self.data_dir.display()),
            format!("--listen-client-urls={}", self.listen_client_urls),
            format!("--advertise-client-urls={}", self.advertise_client_urls),
            format!("--listen-peer-urls={}", self.listen_peer_urls),
            format!("--initial-advertise-peer-urls={}", self.advertise_peer_urls),
            format!("--initial-cluster={}", self.initial_cluster),
            format!("--initial-cluster-state={}", if self.is_joining { "existing" } else { "new" }),
        ]
    }
}

/// Why an expected line is not in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingLine {
    Exited,
    Timeout,
}

#[derive(Debug, Default)]
struct LogContents {
    lines: Vec<String>,
    is_complete: bool,
}

#[derive(Debug, Default)]
struct Log {
    contents: Mutex<LogContents>,
    changed: Condvar,
}

impl Log {
    fn lock(&self) -> MutexGuard<'_, LogContents> {
        self.contents.lock().expect("no holder of the log panics")
    }

    /// Reads to the end, because a full pipe would block the server.
    fn follow(&self, stderr: ChildStderr) {
        for line in BufReader::new(stderr).split(b'\n').map_while(Result::ok) {
            self.lock().lines.push(String::from_utf8_lossy(&line).into_owned());
            self.changed.notify_all();
        }
        self.lock().is_complete = true;
        self.changed.notify_all();
    }
}

/// A process and its standard error, which stays readable after the exit. Dropping it kills the
/// process.
#[derive(Debug)]
pub struct ServerProcess {
    child: Child,
    log: Arc<Log>,
}

impl ServerProcess {
    /// # Errors
    /// The program cannot be started.
    pub fn spawn(command: &mut Command) -> io::Result<ServerProcess> {
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let stderr = child.stderr.take().expect("stderr is piped");
        let log = Arc::<Log>::default();
        let followed = Arc::clone(&log);
        thread::spawn(move || followed.follow(stderr));
        Ok(ServerProcess { child, log })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn lines(&self) -> Vec<String> {
        self.log.lock().lines.clone()
    }

    /// Returns the first line of the log that `is_wanted`, as soon as it is there.
    ///
    /// # Errors
    /// The process exits without that line, or `limit` passes.
    pub fn wait_line(
        &self,
        limit: Duration,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<String, MissingLine> {
        let mut searched = 0;
        let mut found = None;
        let must_wait = |log: &mut LogContents| {
            found = log.lines[searched..].iter().find(|line| is_wanted(line)).cloned();
            searched = log.lines.len();
            found.is_none() && !log.is_complete
        };
        let waited = self.log.changed.wait_timeout_while(self.log.lock(), limit, must_wait);
        let is_complete = waited.expect("no holder of the log panics").0.is_complete;
        found.ok_or(if is_complete { MissingLine::Exited } else { MissingLine::Timeout })
    }

    /// `None` while the process runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be waited for")
    }

    /// Does nothing after the exit, when the PID may be another process's.
    pub fn signal(&mut self, signal: Signal) {
        if self.exit_status().is_none() {
            // An error means that the process has just exited.
            let _ = signal_child(Pid::from_child(&self.child), signal);
        }
    }

    /// Waits for the exit and the end of the log. `None`: the process still runs after `limit`.
    pub fn wait_exit(&mut self, limit: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + limit;
        while self.exit_status().is_none() && Instant::now() < deadline {
            thread::sleep(POLL);
        }
        self.exit_status().inspect(|_| self.wait_log_end())
    }

    /// Kills the process with SIGKILL, and waits for the exit and the end of the log.
    pub fn kill(&mut self) {
        // Both fail only if it has exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.wait_log_end();
    }

    fn wait_log_end(&self) {
        /// A child of the process may have inherited the pipe, and keep it open.
        const LOG_END_TIMEOUT: Duration = Duration::from_secs(10);
        let _ = self.wait_line(LOG_END_TIMEOUT, |_| false);
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    fn shell(script: &str) -> ServerProcess {
        ServerProcess::spawn(Command::new("sh").args(["-c", script])).unwrap()
    }

    #[test]
    fn last_line_before_an_exit_is_found() {
        let mut process = shell("echo one >&2; echo two >&2; exit 3");
        assert_eq!(process.wait_line(LIMIT, |line| line == "two"), Ok("two".to_owned()));
        assert_eq!(process.wait_line(LIMIT, |line| line == "three"), Err(MissingLine::Exited));
        assert_eq!(process.wait_exit(LIMIT).unwrap().code(), Some(3));
        assert_eq!(process.lines(), ["one", "two"]);
    }

    #[test]
    fn silent_process_times_out_and_can_be_signalled() {
        let mut process = shell("exec sleep 600");
        assert_eq!(process.wait_line(Duration::ZERO, |_| true), Err(MissingLine::Timeout));
        assert_eq!(process.wait_exit(Duration::ZERO), None);
        process.signal(Signal::TERM);
        assert!(!process.wait_exit(LIMIT).unwrap().success());
    }
}
