//! A program on one of the machines, with its log.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use norn_tests::poll;
use rustix::process::{Pid, Signal, kill_process};

use crate::control_plane::machines;

/// Time allowed from SIGKILL to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Lines of a log that an error shows.
const TAIL_LINES: usize = 12;

pub(crate) struct Program {
    pub name: String,
    pub machine: usize,
    pub binary: PathBuf,
    pub arguments: Vec<String>,
    log: PathBuf,
    child: Option<Child>,
    /// CPU time of earlier processes of this program.
    earlier_cpu: Duration,
}

impl Program {
    pub(crate) fn new(
        name: &str,
        machine: usize,
        binary: &Path,
        arguments: Vec<String>,
        logs: &Path,
    ) -> Program {
        Program {
            name: name.to_owned(),
            machine,
            binary: binary.to_owned(),
            arguments,
            log: logs.join(format!("{name}.log")),
            child: None,
            earlier_cpu: Duration::ZERO,
        }
    }

    /// Sets the value of a flag, which may be there already.
    pub(crate) fn set_flag(&mut self, flag: &str, value: &str) {
        let start = format!("--{flag}=");
        self.arguments.retain(|argument| !argument.starts_with(&start));
        self.arguments.push(format!("{start}{value}"));
    }

    pub(crate) fn start(&mut self) {
        let log = File::options().create(true).append(true).open(&self.log).expect("a log");
        let child = machines::command(self.machine, &self.binary)
            .args(&self.arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log)
            .spawn();
        self.child = Some(child.unwrap_or_else(|e| panic!("{}: {e}", self.name)));
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("the program runs");
        let pid = Pid::from_raw(child.id().cast_signed()).expect("a process id");
        kill_process(pid, signal).unwrap_or_else(|e| panic!("{}: {e}", self.name));
    }

    pub(crate) fn is_started(&self) -> bool {
        self.child.is_some()
    }

    pub(crate) fn kill(&mut self) {
        self.earlier_cpu = self.cpu();
        self.signal(Signal::KILL);
        let child = self.child.as_mut().expect("the program runs");
        let ended = poll::exit_within(EXIT_TIMEOUT, child);
        assert!(ended.is_some(), "{} still runs {EXIT_TIMEOUT:?} after SIGKILL", self.name);
        self.child = None;
    }

    /// Restarts the program if it has exited by itself, as the kubelet does. Controllers exit when
    /// they lose their lease.
    pub(crate) fn restart_if_exited(&mut self) {
        let ended = self.child.as_mut().is_some_and(|child| !matches!(child.try_wait(), Ok(None)));
        if ended {
            println!("  {} had exited, and is restarted", self.name);
            self.start();
        }
    }

    /// CPU time of all processes of this program so far.
    pub(crate) fn cpu(&self) -> Duration {
        let Some(child) = &self.child else { return self.earlier_cpu };
        let stat =
            std::fs::read_to_string(format!("/proc/{}/stat", child.id())).unwrap_or_default();
        // The program's name in parentheses may contain spaces. The times are the 12th and 13th
        // fields after it.
        let fields =
            stat.rsplit_once(") ").map_or("", |(_, rest)| rest).split(' ').skip(11).take(2);
        let ticks: u64 = fields.filter_map(|field| field.parse::<u64>().ok()).sum();
        self.earlier_cpu
            + Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second())
    }

    pub(crate) fn tail(&self) -> String {
        let text = std::fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().rev().take(TAIL_LINES).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join("\n")
    }
}
