//! Readiness notification for systemd (`sd_notify`).

use crate::log::Log;
use crate::platform::os;

/// Notifies systemd of readiness if `NOTIFY_SOCKET` is set. Returns the error, if any.
pub(crate) fn notify_systemd() -> Option<std::io::Error> {
    use std::os::unix::ffi::OsStrExt as _;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let path = std::env::var_os("NOTIFY_SOCKET")?;
    // A leading `@` stands for the NUL byte of an abstract socket name.
    let address = match path.as_bytes().strip_prefix(b"@") {
        Some(name) => os::abstract_socket_address(name),
        None => SocketAddr::from_pathname(&path),
    };

    let sent =
        address.and_then(|address| UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address));
    sent.err()
}

/// Like [`notify_systemd`], with etcd's log lines.
pub(super) fn notify_and_log(log: &Log) {
    log.info("notifying init daemon", &[]);
    match notify_systemd() {
        None => log.info("successfully notified init daemon", &[]),
        Some(error) => {
            let error = error.to_string();
            let fields = [("error", (&error).into())];
            log.error("failed to notify systemd for readiness", &fields);
        }
    }
}
