//! Connections over TCP and over Unix sockets.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::platform::runtime::either::Either;

/// A socket that accepts connections.
#[derive(Debug)]
pub(crate) enum Listener {
    Tcp(TcpListener),
    Unix(UnixFile),
}

/// A Unix socket with its file. The file is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct UnixFile {
    listener: UnixListener,
    path: PathBuf,
}

impl Drop for UnixFile {
    fn drop(&mut self) {
        // The file may be gone already.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Listener {
    pub(crate) async fn bind(address: &str) -> io::Result<Listener> {
        Listener::bind_with_reuse(address, false).await
    }

    /// Binds an address. With `reuse_port`, other processes may listen on it too, and the kernel
    /// balances connections between them.
    pub(crate) async fn bind_with_reuse(address: &str, reuse_port: bool) -> io::Result<Listener> {
        norn_net::dial::listen(address, reuse_port).await.map(Listener::Tcp)
    }

    /// Binds a Unix socket. A file at this path is replaced: a killed process may have left its
    /// socket there.
    ///
    /// # Errors
    /// The path cannot be used. The message is Go's.
    pub(crate) fn bind_socket_file(path: &str) -> io::Result<Listener> {
        remove(Path::new(path)).map_err(|source| {
            io::Error::other(SocketFileError::Remove { path: path.to_owned(), source })
        })?;

        let listener = UnixListener::bind(path).map_err(|source| {
            io::Error::other(SocketFileError::Bind { path: path.to_owned(), source })
        })?;
        Ok(Listener::Unix(UnixFile { listener, path: path.into() }))
    }

    /// The address as logs show it.
    pub(crate) fn address(&self) -> Option<String> {
        match self {
            Listener::Tcp(listener) => Some(listener.local_addr().ok()?.to_string()),
            Listener::Unix(file) => Some(file.path.to_string_lossy().into_owned()),
        }
    }

    pub(crate) async fn accept(&self) -> io::Result<Stream> {
        match self {
            Listener::Tcp(listener) => {
                listener.accept().await.map(|(stream, _)| Either::One(stream))
            }
            Listener::Unix(file) => {
                file.listener.accept().await.map(|(stream, _)| Either::Other(stream))
            }
        }
    }
}

/// Removes a file or an empty directory, like Go's `os.Remove`.
fn remove(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(_) if path.is_dir() => std::fs::remove_dir(path),
        result => result,
    }
}

#[derive(Debug, thiserror::Error)]
enum SocketFileError {
    #[error("remove {path}: {}", error_message(.source))]
    Remove { path: String, source: io::Error },
    #[error("listen unix {path}: bind: {}", error_message(.source))]
    Bind { path: String, source: io::Error },
}

/// The message of a system error as Go prints it, without the number that Rust adds.
fn error_message(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split_once(" (os error").map_or(text.as_str(), |(text, _)| text);

    let mut chars = text.chars();
    let first = chars.next().map(|first| first.to_ascii_lowercase());
    first.into_iter().chain(chars).collect()
}

/// A connection over TCP or over a Unix socket.
pub type Stream = Either<TcpStream, UnixStream>;

impl Stream {
    pub(crate) async fn connect(address: &str) -> io::Result<Stream> {
        norn_net::dial::connect(address).await.map(Either::One)
    }

    /// Connects from a local address.
    ///
    /// # Errors
    /// The connection fails, or the peer has no address of the same family (IPv4 or IPv6).
    pub(crate) async fn connect_from(local: IpAddr, address: &str) -> io::Result<Stream> {
        norn_net::dial::connect_from(local, address).await.map(Either::One)
    }

    /// Gives up if no host has accepted within `timeout` after the name was resolved.
    pub(crate) async fn connect_within(
        local: Option<IpAddr>,
        address: &str,
        timeout: std::time::Duration,
    ) -> io::Result<Stream> {
        norn_net::dial::connect_within(local, address, timeout).await.map(Either::One)
    }

    pub(crate) async fn connect_unix(path: &str) -> io::Result<Stream> {
        UnixStream::connect(path).await.map(Either::Other)
    }

    /// Address of the other side. `None`: it is a Unix socket.
    pub(crate) fn remote_address(&self) -> Option<SocketAddr> {
        match self {
            Either::One(stream) => stream.peer_addr().ok().map(norn_net::dial::canonical),
            Either::Other(_) => None,
        }
    }

    /// Address of this side. `None`: it is a Unix socket.
    pub(crate) fn local_address(&self) -> Option<SocketAddr> {
        match self {
            Either::One(stream) => stream.local_addr().ok().map(norn_net::dial::canonical),
            Either::Other(_) => None,
        }
    }

    /// Whether the client begins with a TLS handshake. The bytes stay unread.
    pub(crate) async fn begins_with_tls(&self) -> bool {
        /// First byte of a TLS record with a handshake.
        const HANDSHAKE: u8 = 0x16;
        let mut first = [0];
        match self {
            Either::One(stream) => {
                matches!(stream.peek(&mut first).await, Ok(1)) && first[0] == HANDSHAKE
            }
            Either::Other(_) => false,
        }
    }

    /// Whether [`Stream::begins_with_tls`] can tell.
    pub(crate) fn can_peek(&self) -> bool {
        matches!(self, Either::One(_))
    }

    /// Re-registers the socket with the current thread's reactor, after it has moved from another
    /// thread.
    ///
    /// # Errors
    /// The system cannot register another event source.
    pub(crate) fn register_here(&mut self) -> io::Result<()> {
        match self {
            Either::One(stream) => {
                let socket = stream.as_fd().try_clone_to_owned()?;
                *stream = TcpStream::from_std(socket.into())?;
            }
            Either::Other(stream) => {
                let socket = stream.as_fd().try_clone_to_owned()?;
                *stream = UnixStream::from_std(socket.into())?;
            }
        }
        Ok(())
    }

    pub(crate) fn set_nodelay(&self, is_on: bool) -> io::Result<()> {
        match self {
            Either::One(stream) => stream.set_nodelay(is_on),
            // Unix sockets have no delay.
            Either::Other(_) => Ok(()),
        }
    }

    /// Limits the bytes that the kernel buffers beyond those in flight (`TCP_NOTSENT_LOWAT`).
    pub(crate) fn limit_unsent(&self, bytes: u32) -> io::Result<()> {
        match self {
            Either::One(stream) => crate::platform::os::limit_unsent(stream, bytes),
            // The buffer of a Unix socket does not grow.
            Either::Other(_) => Ok(()),
        }
    }
}

/// The host name of an address. `None`: it has none.
pub(crate) async fn reverse_lookup(address: IpAddr) -> Option<String> {
    // The system's resolver may block for a long time.
    tokio::task::spawn_blocking(move || dns_lookup::lookup_addr(&address).ok()).await.ok()?
}

/// The addresses of a host name. Empty: it cannot be resolved.
pub(crate) async fn resolve(name: &str) -> Vec<IpAddr> {
    match tokio::net::lookup_host((name, 0)).await {
        Ok(found) => found.map(|address| address.ip().to_canonical()).collect(),
        Err(_) => Vec::new(),
    }
}
