//! Ports that stay reserved while their server is down. `norn-faults` includes this file, too.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

#[cfg(target_os = "linux")]
use linux::occupy;
#[cfg(not(target_os = "linux"))]
use macos::occupy;

/// A reserved port on 127.0.0.1. Its socket is bound but not listening: connections are refused,
/// the kernel gives the port to no other program, and a server with `SO_REUSEADDR` can listen on
/// it. The port is released when all clones are dropped.
#[derive(Clone, Debug)]
pub struct Port {
    pub number: u16,
    _sockets: Arc<[OwnedFd]>,
}

impl Port {
    /// # Errors
    /// The system has no port left.
    pub fn reserve() -> io::Result<Port> {
        occupy()
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.number)
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address())
    }
}

#[cfg(target_os = "linux")]
mod linux {
    use std::net::{Ipv4Addr, SocketAddr};

    use rustix::net::{
        AddressFamily, SocketFlags, SocketType, bind, getsockname, socket_with, sockopt,
    };

    use super::Port;

    pub(super) fn occupy() -> std::io::Result<Port> {
        // Servers that are started meanwhile must not inherit the socket.
        let flags = SocketFlags::CLOEXEC;
        let socket = socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?;
        sockopt::set_socket_reuseaddr(&socket, true)?;
        bind(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;

        let address = SocketAddr::try_from(getsockname(&socket)?)?;
        Ok(Port { number: address.port(), _sockets: [socket].into() })
    }
}

#[cfg(any(not(target_os = "linux"), test))]
mod macos {
    use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

    use rustix::io::{FdFlags, fcntl_setfd};
    use rustix::net::{AddressFamily, SocketType, bind, connect, socket};

    use super::Port;

    /// A socket that is only bound would keep the server out, and would drop connection requests
    /// instead of refusing them. One end of a connection does neither.
    pub(super) fn occupy() -> std::io::Result<Port> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;

        // A port that `connect` chooses may be shared with connections to other addresses.
        let socket = socket(AddressFamily::INET, SocketType::STREAM, None)?;
        fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
        bind(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;

        connect(&socket, &listener.local_addr()?)?;
        let socket = TcpStream::from(socket);
        let (other_end, _) = listener.accept()?;

        // Linux, which tests this too, demands the option of both sockets that share a port.
        rustix::net::sockopt::set_socket_reuseaddr(&socket, true)?;

        let number = socket.local_addr()?.port();
        Ok(Port { number, _sockets: [socket.into(), other_end.into()].into() })
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn reserved_port_refuses_connections_while_no_server_listens() {
        for port in [Port::reserve().unwrap(), macos::occupy().unwrap()] {
            let connect = || TcpStream::connect(port.address()).map(drop);

            for _restart in 0..2 {
                assert_eq!(connect().unwrap_err().kind(), io::ErrorKind::ConnectionRefused);

                let server = TcpListener::bind(port.address()).unwrap();
                connect().unwrap();
                stop_listening(server);
            }
        }
    }

    /// Closing is not enough on Linux. A process that another test is starting holds a copy of
    /// every descriptor until its `exec`, and the socket listens as long as one copy is open.
    fn stop_listening(server: TcpListener) {
        if cfg!(target_os = "linux") {
            rustix::net::shutdown(server, rustix::net::Shutdown::Both).unwrap();
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn stopped_server_refuses_connections_although_its_descriptor_was_copied() {
        let port = Port::reserve().unwrap();
        let server = TcpListener::bind(port.address()).unwrap();
        let _inherited = server.try_clone().unwrap();

        stop_listening(server);

        let error = TcpStream::connect(port.address()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        TcpListener::bind(port.address()).unwrap();
    }
}
