//! A faulty disk: `strace` delays or fails the system calls of a running process. That works for Go
//! too, whose system calls bypass the C library.

use std::fs::{DirEntry, read_dir, read_to_string};
use std::io;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The calls that make data durable.
pub const SYNCS: &str = "fsync,fdatasync";
/// Attaching takes milliseconds, even on a busy machine.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);

/// The fault lasts until this is dropped.
#[derive(Debug)]
pub struct DiskFault(Child);

impl DiskFault {
    /// Returns once all threads of the process are affected. `calls` is a list with commas, and
    /// `effect` has the syntax of `strace --inject`, such as `error=ENOSPC` or `delay_enter=1s`.
    pub fn inject(pid: u32, calls: &str, effect: &str) -> io::Result<DiskFault> {
        let mut command = Command::new("strace");
        command.args(["-f", "--output=/dev/null", &format!("--attach={pid}")]);
        command.args([format!("--trace={calls}"), format!("--inject={calls}:{effect}")]);
        let mut fault = DiskFault(command.stdin(Stdio::null()).stderr(Stdio::null()).spawn()?);
        let line = format!("TracerPid:\t{}\n", fault.0.id());
        let began = Instant::now();
        // It attaches to one thread after the other. One that has ended has no status.
        let is_traced = |thread: DirEntry| {
            read_to_string(thread.path().join("status"))
                .map_or(true, |status| status.contains(&line))
        };
        while !read_dir(format!("/proc/{pid}/task"))?.flatten().all(is_traced) {
            if fault.0.try_wait()?.is_some() || began.elapsed() > ATTACH_TIMEOUT {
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
}

impl Drop for DiskFault {
    /// The kernel detaches the process, and resumes its delayed calls.
    fn drop(&mut self) {
        // Both fail only if it has exited.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
