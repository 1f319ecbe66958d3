//! Starts and inspects the servers of a scenario.

use std::io::ErrorKind;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use norn_client::{Client, method};
use norn_proto::etcdserverpb as pb;
use rustix::process::{Pid, Signal, kill_process};

use super::{Plan, Result, ScenarioError};
use crate::local_cluster::{Launch, LocalCluster};

/// Time for a cluster to elect a leader, even with a long election timeout.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const POLL: Duration = Duration::from_millis(10);

/// The server that a scenario runs on.
pub(crate) struct Target<'a> {
    pub plan: &'a Plan,
    pub binary: &'a Path,
    pub is_norn: bool,
}

/// A cluster that is killed when it is dropped. A graceful shutdown would wait for the fault.
pub(crate) struct Servers(LocalCluster);

impl Target<'_> {
    /// Starts a cluster. Its leader is the first member.
    pub(crate) fn start(&self, members: usize, launch: Launch) -> Result<Servers> {
        let dir = std::env::temp_dir().join(format!("norn-measure-{}", std::process::id()));
        let mut servers = Servers(LocalCluster::launch(self.binary, &dir, members, launch)?);
        servers.wait_for_leader()?;
        Ok(servers)
    }

    pub(crate) fn has_flag(&self, flag: &str) -> Result<bool> {
        let help = Command::new(self.binary).arg("--help").output()?;
        Ok(String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).contains(flag))
    }
}

impl Servers {
    /// Waits for a leader, and makes it the first member.
    pub(crate) fn wait_for_leader(&mut self) -> Result<()> {
        let began = Instant::now();
        while let Err(problem) = self.0.move_leader_first() {
            if began.elapsed() > LEADER_TIMEOUT {
                return Err(problem.into());
            }
            std::thread::sleep(POLL);
        }
        Ok(())
    }
}

impl Deref for Servers {
    type Target = LocalCluster;

    fn deref(&self) -> &LocalCluster {
        &self.0
    }
}

impl DerefMut for Servers {
    fn deref_mut(&mut self) -> &mut LocalCluster {
        &mut self.0
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        (0..self.0.endpoints().len()).for_each(|member| self.0.kill(member));
    }
}

/// Signals a member. It is not reaped before its cluster is dropped, so its PID is still its own.
pub(crate) fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = Pid::from_raw(pid.cast_signed()) {
        // It may have exited.
        let _ = kill_process(pid, signal);
    }
}

pub(crate) async fn status(endpoint: &str) -> Result<pb::StatusResponse> {
    Ok(Client::new(endpoint)?.call(&method::STATUS, &pb::StatusRequest {}).await?)
}

/// Checks that strace is installed, and may trace a process with these options.
pub(crate) fn require_strace(options: &[String]) -> Result<()> {
    let unavailable = |why: &str| Err(ScenarioError::Unavailable(format!("not run: {why}")));
    let mut command = Command::new("strace");
    match command.args(options).arg("true").stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => unavailable(String::from_utf8_lossy(&output.stderr).trim()),
        Err(error) if error.kind() == ErrorKind::NotFound => unavailable("strace is not installed"),
        Err(error) => Err(error.into()),
    }
}
