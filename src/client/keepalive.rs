//! HTTP/2 keepalive pings, which detect a paused server or a network that drops packets.

use std::future::pending;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use h2::{Ping, PingPong};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::select;
use tokio::sync::Notify;

use crate::runtime::{AsyncStream, Runtime};

/// How often a connection is checked for activity.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a ping may go unacknowledged before calls fail over. The connection stays open: the
/// member may recover and respond to the requests in flight.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(2);
/// Minimum ping interval. etcd closes connections that ping more often than every 5 seconds.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(6);

/// Keepalive settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeepaliveConfig {
    /// Idle time before a ping on a connection with only watches. With unary calls in flight, it is
    /// one second.
    pub time: Duration,
    /// How long to wait for the ack before closing the connection.
    pub timeout: Duration,
    /// Whether connections without calls and watches get pings, too.
    pub without_calls: bool,
}

/// The liveness of one connection.
#[derive(Debug, Default)]
pub(crate) struct KeepaliveState {
    /// Number of completed reads.
    reads: AtomicUsize,
    /// Number of unary calls in flight.
    pub calls: AtomicUsize,
    /// Number of long-lived streams, such as watches.
    pub streams: AtomicUsize,
    is_unresponsive: AtomicBool,
    became_unresponsive: Notify,
}

impl KeepaliveState {
    pub fn is_unresponsive(&self) -> bool {
        self.is_unresponsive.load(Relaxed)
    }

    /// Waits until the peer is unresponsive.
    pub async fn wait_unresponsive(&self) {
        let turned = self.became_unresponsive.notified();
        if !self.is_unresponsive() {
            turned.await;
        }
    }

    /// Sends pings as needed. Returns when one times out and the connection must be closed.
    pub async fn run(
        &self,
        world: &dyn Runtime,
        pings: Option<PingPong>,
        keep_alive: KeepaliveConfig,
    ) {
        let Some(mut pings) = pings else { return pending().await };
        let (mut reads, mut quiet_since, mut pinged) = (0, world.now(), None);
        loop {
            world.sleep(CHECK_INTERVAL).await;
            let (now, count) = (world.now(), self.reads.load(Relaxed));
            if count != reads {
                (reads, quiet_since) = (count, now);
                continue;
            }
            let timeout = match (self.calls.load(Relaxed), self.streams.load(Relaxed)) {
                (0, 0) if !keep_alive.without_calls => continue,
                (0, _) => keep_alive.time,
                _ => CHECK_INTERVAL,
            };
            let is_early = pinged.is_some_and(|at| now.saturating_sub(at) < PING_INTERVAL_MIN);
            if now.saturating_sub(quiet_since) < timeout || is_early {
                continue;
            }
            pinged = Some(now);
            let mut pong = pin!(pings.ping(Ping::opaque()));
            select! {
                biased;
                response = &mut pong => if response.is_err() { return } else { continue },
                () = world.sleep(UNRESPONSIVE_AFTER.min(keep_alive.timeout)) => {}
            }
            self.is_unresponsive.store(true, Relaxed);
            self.became_unresponsive.notify_waiters();
            select! {
                biased;
                response = &mut pong => if response.is_err() { return },
                () = world.sleep(keep_alive.timeout.saturating_sub(UNRESPONSIVE_AFTER)) => return,
            }
            self.is_unresponsive.store(false, Relaxed);
        }
    }
}

/// A transport that counts its reads as signs of liveness.
pub(crate) struct ReadCountingStream {
    pub inner: Box<dyn AsyncStream>,
    pub keepalive: Arc<KeepaliveState>,
}

impl AsyncRead for ReadCountingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.inner).poll_read(cx, buf));
        self.keepalive.reads.fetch_add(1, Relaxed);
        Poll::Ready(read)
    }
}

impl AsyncWrite for ReadCountingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
