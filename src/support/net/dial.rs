//! Dials and listens as Go's `net` package does: its address forms, Happy Eyeballs, dual-stack
//! wildcards and TCP keepalive.

pub mod happy_eyeballs;
pub(crate) mod keep_alive;
mod listen;
mod resolve;

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

use self::keep_alive::KeepAlive;
pub use self::listen::listen;
pub use self::resolve::canonical;
use self::resolve::resolve_destination;

/// Connects to `host:port`, using the first of the host's addresses that accepts. The name is
/// resolved by the system resolver. An empty host or a wildcard stands for this machine.
///
/// # Errors
/// The name does not resolve, or all addresses fail.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    connect_any(resolve_destination(address).await?).await
}

async fn connect_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    happy_eyeballs::race_connections(
        happy_eyeballs::interleave_families(addresses),
        |address| dial(None, address),
        sleep,
    )
    .await
}

/// Like [`connect`], but binds to the given local address.
///
/// # Errors
/// The name has no address of the same family (IPv4 or IPv6), or all addresses fail.
pub async fn connect_from(local: IpAddr, address: &str) -> io::Result<TcpStream> {
    connect_any_from(local, address, resolve_destination(address).await?).await
}

/// Like [`connect_from`], or [`connect`] without a local address. The timeout begins when the name
/// is resolved.
///
/// # Errors
/// Also if no address has accepted in time.
pub async fn connect_within(
    local: Option<IpAddr>,
    address: &str,
    timeout: Duration,
) -> io::Result<TcpStream> {
    let addresses = resolve_destination(address).await?;

    let connect = async {
        match local {
            Some(local) => connect_any_from(local, address, addresses).await,
            None => connect_any(addresses).await,
        }
    };
    tokio::time::timeout(timeout, connect).await?
}

async fn connect_any_from(
    local: IpAddr,
    address: &str,
    mut addresses: Vec<SocketAddr>,
) -> io::Result<TcpStream> {
    addresses.retain(|to| to.is_ipv4() == local.is_ipv4());
    if addresses.is_empty() {
        let text = format!("{address} cannot be reached from {local}");
        return Err(io::Error::new(ErrorKind::AddrNotAvailable, text));
    }
    happy_eyeballs::race_connections(addresses, |address| dial(Some(local), address), sleep).await
}

async fn dial(local: Option<IpAddr>, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    KeepAlive::DIALLED.set(&socket)?;
    if let Some(local) = local {
        socket.bind(SocketAddr::new(local, 0))?;
    }
    socket.connect(address).await
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// A listener that never accepts: its backlog of one is already full.
    async fn unresponsive_listener(address: &str) -> (TcpListener, TcpStream) {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(address.parse().expect("an address")).expect("a port");
        let listener = socket.listen(0).expect("a listener");
        let first = TcpStream::connect(listener.local_addr().expect("an address")).await;
        (listener, first.expect("the only backlog slot"))
    }

    #[tokio::test]
    async fn unresponsive_address_falls_back_to_the_next() {
        let (dead, _first) = unresponsive_listener("127.0.0.2:0").await;
        let alive = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addresses = [&dead, &alive].map(|at| at.local_addr().expect("an address"));
        let connected =
            tokio::time::timeout(Duration::from_secs(20), connect_any(addresses.into()));
        let stream = connected.await.expect("in time").expect("a connection");
        assert_eq!(stream.peer_addr().ok(), alive.local_addr().ok());
        assert_eq!(KeepAlive::from_socket(&stream).ok(), Some(Some(KeepAlive::DIALLED)));
    }

    #[tokio::test]
    async fn connect_from_binds_the_local_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let to = listener.local_addr().expect("an address").to_string();
        let local: IpAddr = "127.0.0.2".parse().expect("an address");
        let (stream, accepted) = tokio::join!(connect_from(local, &to), listener.accept());
        stream.expect("a connection");
        assert_eq!(accepted.expect("a connection").1.ip(), local);
        let other = connect_from("::1".parse().expect("an address"), &to).await;
        assert!(other.is_err_and(|error| error.to_string().contains("cannot be reached from ::1")));
    }
}
