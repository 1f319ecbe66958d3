//! TCP keepalive: the kernel probes idle connections. Firewalls, NAT and load balancers silently
//! drop connections that are idle for a few minutes.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::net::sockopt;

/// Parameters of `SO_KEEPALIVE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeepAlive {
    /// Idle time before the first probe.
    pub(crate) idle: Duration,
    /// Time from one unanswered probe to the next.
    pub(crate) interval: Duration,
    /// Number of unanswered probes after which the connection is dropped.
    pub(crate) probes_max: u32,
}

impl KeepAlive {
    /// Parameters for outgoing connections: the defaults of Go's standard library.
    pub(crate) const DIALLED: KeepAlive = KeepAlive {
        idle: Duration::from_secs(15),
        interval: Duration::from_secs(15),
        probes_max: 9,
    };
    /// Parameters for accepted connections: those of etcd's listeners.
    pub(crate) const ACCEPTED: KeepAlive =
        KeepAlive { idle: Duration::from_secs(30), ..KeepAlive::DIALLED };

    /// Enables keepalive on a TCP socket. Accepted connections inherit it from their listener.
    pub(crate) fn set(self, socket: &impl AsFd) -> io::Result<()> {
        sockopt::set_tcp_keepidle(socket, self.idle)?;
        sockopt::set_tcp_keepintvl(socket, self.interval)?;
        sockopt::set_tcp_keepcnt(socket, self.probes_max)?;
        sockopt::set_socket_keepalive(socket, true)?;
        Ok(())
    }

    /// Reads the parameters of a TCP socket. `None` if keepalive is off.
    #[cfg(test)]
    pub(crate) fn from_socket(socket: &impl AsFd) -> io::Result<Option<KeepAlive>> {
        if !sockopt::socket_keepalive(socket)? {
            return Ok(None);
        }
        Ok(Some(KeepAlive {
            idle: sockopt::tcp_keepidle(socket)?,
            interval: sockopt::tcp_keepintvl(socket)?,
            probes_max: sockopt::tcp_keepcnt(socket)?,
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn accepted_connections_inherit_keepalive() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        KeepAlive::ACCEPTED.set(&listener).expect("a TCP socket");
        let stream = TcpStream::connect(listener.local_addr().expect("an address"));
        let accepted = listener.accept().expect("a connection").0;
        assert_eq!(KeepAlive::from_socket(&accepted).ok(), Some(Some(KeepAlive::ACCEPTED)));
        assert_eq!(KeepAlive::from_socket(&stream.expect("a connection")).ok(), Some(None));
    }
}
