//! The processes below this one. Only Linux can find those whose parent has exited.

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

/// Makes this process the parent of each descendant that loses its own.
pub(super) fn adopt() {
    // An emulator may lack this call. The command itself can still be killed then.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

/// Kills all descendants but those of `spared`, and waits for their end. `child` must not have been
/// collected yet.
///
/// Only children are killed, because their IDs cannot be reused meanwhile. Their own children then
/// take their place.
pub(super) fn kill_all(mut child: Option<Pid>, spared: &[Pid]) {
    loop {
        let mut doomed: Vec<Pid> = child.take().into_iter().chain(children()).collect();
        doomed.retain(|pid| !spared.contains(pid));
        if doomed.is_empty() {
            return;
        }

        // A process of another user cannot be killed, and is waited for.
        for pid in &doomed {
            let _ = kill_process(*pid, Signal::KILL);
        }
        for pid in doomed {
            let _ = waitpid(Some(pid), WaitOptions::empty());
        }
    }
}

pub(super) fn children() -> Vec<Pid> {
    let own = std::process::id().to_string();
    let if_child = |entry: std::fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;

        // The state and the parent follow the name, which may contain any character.
        let stat = String::from_utf8_lossy(&stat);
        let parent = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?;
        (parent == own).then_some(pid)
    };

    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(if_child).collect()
}
