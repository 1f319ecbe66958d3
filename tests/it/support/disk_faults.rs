//! Faults in the system calls of a running member.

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
