//! Faults in the system calls of a running member.

use std::process::{Command, Stdio};

use norn_faults::disk::DiskFault;
use norn_tests::{Server, skip};

pub(crate) fn has_strace() -> bool {
    let skip = |error: &_| skip::skip(&format!("strace is missing, or may not trace: {error}"));
    DiskFault::check_possible().inspect_err(skip).is_ok()
}

pub(crate) fn inject(server: &Server, calls: &str, effect: &str) -> DiskFault {
    DiskFault::inject(server.pid(), calls, effect).unwrap()
}

pub(crate) fn hang_disk(server: &Server, calls: &str) -> DiskFault {
    inject(server, calls, "delay_enter=600s")
}

/// A call that was being failed when the fault ended returned `ENOSYS`, and its member exited.
#[test]
fn end_of_a_fault_causes_no_other_error() {
    if !has_strace() {
        return;
    }

    let errors = tempfile::NamedTempFile::new().unwrap();

    // The loop ends by itself in case this test panics.
    let mut command = Command::new("bash");
    command.args(["-c", "while ((SECONDS < 600)); do echo text; done"]).env("LC_ALL", "C");
    let mut writer =
        command.stdout(Stdio::null()).stderr(errors.reopen().unwrap()).spawn().unwrap();

    for _ in 0..100 {
        drop(DiskFault::inject(writer.id(), "write", "error=ENOSPC").unwrap());
    }
    writer.kill().unwrap();
    writer.wait().unwrap();

    let errors = std::fs::read_to_string(errors.path()).unwrap();
    assert!(!errors.contains("not implemented"), "{errors}");
}
