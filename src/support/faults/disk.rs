//! A faulty disk: `strace` delays or fails the system calls of a running process. That works for Go
//! too, whose system calls bypass the C library.

use std::fs::{DirEntry, read_dir, read_to_string};
use std::io;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// The calls that make data durable.
pub const SYNCS: &str = "fsync,fdatasync";
/// Attaching and detaching take milliseconds, even on a busy machine.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);

/// The fault lasts until this is dropped.
#[derive(Debug)]
pub struct DiskFault {
    tracer: Child,
    pid: u32,
    /// Whether calls fail, and are not only delayed.
    injects_errors: bool,
}

impl DiskFault {
    /// Returns once all threads of the process are affected. `calls` is a list with commas, and
    /// `effect` has the syntax of `strace --inject`, such as `error=ENOSPC` or `delay_enter=1s`.
    pub fn inject(pid: u32, calls: &str, effect: &str) -> io::Result<DiskFault> {
        let mut command = Command::new("strace");
        command.args(["-f", "--output=/dev/null", &format!("--attach={pid}")]);
        command.args([format!("--trace={calls}"), format!("--inject={calls}:{effect}")]);
        let tracer = command.stdin(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let mut fault = DiskFault { tracer, pid, injects_errors: effect.contains("error=") };

        let line = format!("TracerPid:\t{}\n", fault.tracer.id());
        let began = Instant::now();
        // It attaches to one thread after the other. One that has ended has no status.
        let is_traced = |thread: DirEntry| {
            read_to_string(thread.path().join("status"))
                .map_or(true, |status| status.contains(&line))
        };
        while !read_dir(format!("/proc/{pid}/task"))?.flatten().all(is_traced) {
            if fault.tracer.try_wait()?.is_some() || began.elapsed() > ATTACH_TIMEOUT {
                return Err(io::Error::other("strace may not attach to the process; run as root"));
            }
            std::thread::sleep(crate::POLL);
        }
        Ok(fault)
    }

    /// Checks that this machine allows such faults. It attaches to a sibling of `strace`, because a
    /// system may allow tracing only of the tracer's own descendants.
    pub fn check_possible() -> io::Result<()> {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn()?;
        let attached = DiskFault::inject(child.id(), SYNCS, "delay_enter=1ms").map(drop);
        // This closes its input first.
        child.wait()?;
        attached
    }

    /// Stops `strace` at a moment when it is not in the middle of an injection.
    ///
    /// It injects an error in two steps. At the entry of a call it sets the call's number to -1,
    /// and at the exit it sets the result. If it ends in between, the call fails with `ENOSYS`,
    /// which is fatal to a member.
    fn stop_between_injections(&self) -> io::Result<()> {
        let tracer = Pid::from_child(&self.tracer);
        let stopped_or_exited =
            WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let deadline = Instant::now() + ATTACH_TIMEOUT;

        while Instant::now() < deadline {
            kill_process(tracer, Signal::STOP)?;
            let status = waitid(WaitId::Pid(tracer), stopped_or_exited)?;
            if !status.is_some_and(|status| status.stopped()) {
                break;
            }

            // Without its tracer, a thread runs only until its next entry or exit of a call.
            let mut calls = self.current_calls()?;
            while calls.iter().any(|call| call.starts_with("running")) && Instant::now() < deadline
            {
                std::thread::sleep(crate::POLL);
                calls = self.current_calls()?;
            }
            if !calls.iter().any(|call| call.starts_with("-1")) {
                break;
            }

            kill_process(tracer, Signal::CONT)?;
            std::thread::sleep(crate::POLL);
        }
        Ok(())
    }

    /// For each thread, the number and arguments of the call that it is in, or `running`.
    fn current_calls(&self) -> io::Result<Vec<String>> {
        let threads = read_dir(format!("/proc/{}/task", self.pid))?.flatten();
        let calls = threads.flat_map(|thread| read_to_string(thread.path().join("syscall")));

        Ok(calls.collect())
    }
}

impl Drop for DiskFault {
    /// The kernel detaches the process, and resumes its delayed calls.
    fn drop(&mut self) {
        // These steps fail only if `strace` or the process has exited.
        if self.injects_errors && matches!(self.tracer.try_wait(), Ok(None)) {
            drop(self.stop_between_injections());
        }
        drop(self.tracer.kill());
        drop(self.tracer.wait());
    }
}
