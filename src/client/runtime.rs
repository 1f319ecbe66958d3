//! The runtime abstraction: time, tasks, randomness and connections. Programs use [`Tokio`]; the
//! simulator has its own implementation.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::address::DialTarget;

/// A boxed, `Send` future.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A bidirectional byte stream.
pub trait AsyncStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> AsyncStream for T {}

/// Services that the client needs from the system.
pub trait Runtime: Send + Sync + 'static {
    /// Monotonic time since an arbitrary epoch.
    fn now(&self) -> Duration;
    /// Returns a future that completes after the given time.
    fn sleep(&self, duration: Duration) -> BoxFuture<()>;
    /// Spawns a background task. All of the client's tasks end soon after its last handle is
    /// dropped.
    fn spawn(&self, task: BoxFuture<()>);
    /// A random number, which spreads clients over the endpoints.
    fn random(&self) -> u64;
    /// Connects without TLS.
    fn connect(&self, target: DialTarget) -> BoxFuture<io::Result<Box<dyn AsyncStream>>>;
}

/// The tokio implementation of the runtime.
#[derive(Debug)]
pub struct Tokio {
    runtime: Handle,
    epoch: Instant,
}

impl Tokio {
    /// Uses the current tokio runtime. Returns `None` outside of one.
    pub fn current() -> Option<Tokio> {
        Some(Tokio { runtime: Handle::try_current().ok()?, epoch: Instant::now() })
    }
}

impl Runtime for Tokio {
    fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn spawn(&self, task: BoxFuture<()>) {
        self.runtime.spawn(task);
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn connect(&self, target: DialTarget) -> BoxFuture<io::Result<Box<dyn AsyncStream>>> {
        Box::pin(async move {
            match target {
                DialTarget::Tcp(address) => {
                    let socket = norn_net::dial::connect(&address).await?;
                    // Disable Nagle's algorithm, which would delay small requests.
                    socket.set_nodelay(true)?;
                    Ok(Box::new(socket) as Box<dyn AsyncStream>)
                }
                DialTarget::Unix(path) => Ok(Box::new(UnixStream::connect(path).await?) as _),
            }
        })
    }
}
