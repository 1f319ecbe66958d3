//! A member's disk: a tmpfs that can be filled, and fsyncs that `strace` can delay.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use norn_faults::disk::{DiskFault, SYNCS};
use norn_tests::skip;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::chaos::problem::{Problem, TIMEOUT};
use crate::chaos::schedule::DiskState;
use crate::chaos::tool;

/// Holds two WAL segments of 64 MiB, and the copies that a repair keeps.
const TMPFS_OPTIONS: &str = "size=400m,mode=700";
/// How soon space that a member frees is taken again, as by another program that keeps writing.
const REFILL_INTERVAL: Duration = Duration::from_millis(20);
/// Bytes that are taken at a time. A call that the member gets ahead of allocates nothing.
const FILL_STEP_BYTES: u64 = 8 << 20;
/// The delay of a hung fsync. It outlasts the fault, whose end releases the call.
const HUNG_DELAY: Duration = Duration::from_secs(600);
/// Set for the process that runs in its own mount namespace.
const IN_NAMESPACE: &str = "NORN_CHAOS_IN_NAMESPACE";
/// Options of `unshare`: for root, and for other users where user namespaces are allowed.
const UNSHARE_OPTIONS: [&[&str]; 2] = [&["--mount"], &["--mount", "--map-root-user"]];

/// The disk faults that this machine allows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capabilities {
    pub can_mount: bool,
    can_trace: bool,
}

impl Capabilities {
    pub(crate) const NONE: Capabilities = Capabilities { can_mount: false, can_trace: false };

    /// If possible, executes this program again in a private mount namespace, so that no mount
    /// outlives it. Reports each kind of fault that is not possible as skipped.
    pub(crate) fn acquire() -> Capabilities {
        let can_mount = std::env::var_os(IN_NAMESPACE).is_some();
        if !can_mount {
            let error = enter_namespace();
            skip::skip(&format!("full disks need unshare and the right to mount a tmpfs: {error}"));
        }
        let traced = DiskFault::check_possible();
        if let Err(error) = &traced {
            skip::skip(&format!("slow disks need strace and the right to trace: {error}"));
        }
        Capabilities { can_mount, can_trace: traced.is_ok() }
    }

    pub(crate) fn allows(self, state: DiskState) -> bool {
        if state == DiskState::Full { self.can_mount } else { self.can_trace }
    }
}

/// Returns only if it fails.
fn enter_namespace() -> io::Error {
    let unshare = |options: &[&str]| {
        let mut command = Command::new("unshare");
        command.args(options);
        command
    };
    let can_mount = |options: &&[&str]| {
        let mut trial = unshare(options);
        trial.args(["mount", "-t", "tmpfs", "tmpfs"]).arg(std::env::temp_dir());
        trial.output().is_ok_and(|output| output.status.success())
    };
    match (UNSHARE_OPTIONS.into_iter().find(can_mount), std::env::current_exe()) {
        (Some(options), Ok(program)) => {
            let arguments = std::env::args_os().skip(1);
            unshare(options).arg(program).args(arguments).env(IN_NAMESPACE, "1").exec()
        }
        (None, _) => io::Error::other("a trial mount has failed"),
        (_, Err(error)) => error,
    }
}

/// A mounted tmpfs. It also keeps other users of the machine's disk out of the measurements.
pub(crate) struct Tmpfs(PathBuf);

impl Tmpfs {
    pub(crate) fn mount(dir: &Path) -> Result<Tmpfs, Problem> {
        let options = ["-t", "tmpfs", "-o", TMPFS_OPTIONS, "tmpfs"];
        tool::run(Command::new("mount").args(options).arg(dir), TIMEOUT)
            .map(|()| Tmpfs(dir.to_owned()))
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        // If this fails, the end of the namespace unmounts it.
        drop(Command::new("umount").arg("--lazy").arg(&self.0).output());
    }
}

/// A disk fault, which lasts until this is dropped.
pub(crate) enum ActiveFault {
    Full { _filler: Filler },
    Delayed { _fault: DiskFault },
}

impl ActiveFault {
    /// `dir` is the member's tmpfs, and `pid` its process.
    pub(crate) fn inject(state: DiskState, dir: &Path, pid: u32) -> io::Result<ActiveFault> {
        let delay = match state {
            DiskState::Full => return Ok(ActiveFault::Full { _filler: Filler::start(dir)? }),
            DiskState::Slow(delay) | DiskState::Hiccup(delay) => delay,
            DiskState::Hung => HUNG_DELAY,
        };
        let effect = format!("delay_enter={}ms", delay.as_millis());
        Ok(ActiveFault::Delayed { _fault: DiskFault::inject(pid, SYNCS, &effect)? })
    }
}

/// A thread with an unlinked file that takes all free space.
pub(crate) struct Filler(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl Filler {
    fn start(dir: &Path) -> io::Result<Filler> {
        let file = tempfile::tempfile_in(dir)?;
        let dir = dir.to_owned();
        fill(&file, &dir)?;
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(REFILL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                fill(&file, &dir).expect("a disk that was filled once can be filled again");
            }
        });
        Ok(Filler(Some((stop, thread))))
    }
}

impl Drop for Filler {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}

fn fill(file: &File, dir: &Path) -> io::Result<()> {
    use rustix::io::Errno;
    loop {
        let space = statvfs(dir)?;
        if space.f_bavail == 0 {
            return Ok(());
        }
        let end = file.metadata()?.len();
        let free = space.f_bavail * space.f_frsize;
        // The member may have taken some of the space meanwhile.
        match fallocate(file, FallocateFlags::empty(), end, free.min(FILL_STEP_BYTES)) {
            Ok(()) | Err(Errno::NOSPC | Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
