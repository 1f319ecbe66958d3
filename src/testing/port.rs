//! Ports that stay reserved while their server is down. `norn-faults` includes this file, too.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::net::{
    AddressFamily, SocketFlags, SocketType, bind, getsockname, socket_with, sockopt,
};

/// A reserved port on 127.0.0.1. Its socket is bound but not listening: connections are refused,
/// the kernel gives the port to no other program, and a server with `SO_REUSEADDR` can listen on
/// it. The port is released when all clones are dropped.
#[derive(Clone, Debug)]
pub struct Port {
    pub number: u16,
    _socket: Arc<OwnedFd>,
}

impl Port {
    /// # Errors
    /// The system has no port left.
    pub fn reserve() -> io::Result<Port> {
        // Servers that are started meanwhile must not inherit the socket.
        let flags = SocketFlags::CLOEXEC;
        let taken = socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?;
        sockopt::set_socket_reuseaddr(&taken, true)?;
        bind(&taken, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
        let address = SocketAddr::try_from(getsockname(&taken)?)?;
        Ok(Port { number: address.port(), _socket: Arc::new(taken) })
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.number)
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address())
    }
}
