//! Opens a TCP listener as Go's `net.Listen` does.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket};

use crate::dial::keep_alive::KeepAlive;
use crate::dial::resolve::resolve;

/// The listen backlog. The system's own limit applies if it is lower.
const BACKLOG: u32 = 4096;

/// Listens on `host:port`. A wildcard, which is `0.0.0.0`, `[::]` or an empty host, accepts both
/// IPv4 and IPv6, or only IPv4 on a machine without IPv6. With `reuse_port`, other processes may
/// listen on the address too, and the kernel balances connections between them.
///
/// # Errors
/// The address is malformed, does not resolve, or cannot be bound.
pub async fn listen(address: &str, reuse_port: bool) -> io::Result<TcpListener> {
    // A name may have several addresses, and `localhost` may be ::1 first. Go takes the first IPv4
    // address, so that all machines do the same.
    let found = resolve(address).await?;
    let first = found.iter().find(|address| address.is_ipv4()).or(found.first());
    let first = *first.ok_or(ErrorKind::AddrNotAvailable)?;
    if !first.ip().is_unspecified() {
        return bind(first, reuse_port);
    }

    match bind((Ipv6Addr::UNSPECIFIED, first.port()).into(), reuse_port) {
        // Kernels and sandboxes without IPv6 fail in various ways. A port that is taken only for
        // IPv6 must stay an error, or its clients would reach another program.
        Err(error) if error.kind() != ErrorKind::AddrInUse => {
            bind((Ipv4Addr::UNSPECIFIED, first.port()).into(), reuse_port)
        }
        bound => bound,
    }
}

fn bind(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.is_ipv6() {
        // The default depends on net.ipv6.bindv6only.
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    // The port of a process that has just ended can be used at once.
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(reuse_port)?;
    KeepAlive::ACCEPTED.set(&socket)?;

    socket.bind(address)?;
    socket.listen(BACKLOG)
}
