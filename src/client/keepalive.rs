//! HTTP/2 keepalive pings, which detect a paused server or a network that drops packets.

use std::future::pending;
use std::io;
use std::pin::Pin;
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

/// The slowest upload that is not taken for a failure, in bytes per second. A ping is queued after
/// the requests that were sent before it.
const UPLOAD_RATE_MIN: u64 = 16 << 10;
/// Limit of the time allowed for uploads, so that a dead connection is still detected.
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(120);

/// The time that requests of this size may need to reach the server.
pub(crate) fn upload_time(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64 / UPLOAD_RATE_MIN).min(UPLOAD_TIME_MAX)
}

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
    /// Number of transport events that show that the peer is alive.
    activity: AtomicUsize,
    /// Total size of the requests that wait for their first response.
    request_bytes: AtomicUsize,
    /// Number of unary calls in flight.
    pub calls: AtomicUsize,
    /// Number of long-lived streams, such as watches.
    pub streams: AtomicUsize,
    is_unresponsive: AtomicBool,
    became_unresponsive: Notify,
}

impl KeepaliveState {
    pub(crate) fn is_unresponsive(&self) -> bool {
        self.is_unresponsive.load(Relaxed)
    }

    /// Counts a request as in flight until the guard is dropped.
    pub(crate) fn track_request(&self, bytes: usize) -> RequestGuard<'_> {
        self.request_bytes.fetch_add(bytes, Relaxed);
        RequestGuard { state: self, bytes }
    }

    /// Waits until the peer is unresponsive.
    pub(crate) async fn wait_unresponsive(&self) {
        let notified = self.became_unresponsive.notified();
        if !self.is_unresponsive() {
            notified.await;
        }
    }

    /// Sends pings as needed. Returns when one times out and the connection must be closed.
    pub(crate) async fn run(
        &self,
        runtime: &dyn Runtime,
        pings: Option<PingPong>,
        config: KeepaliveConfig,
    ) {
        let Some(mut pings) = pings else { return pending().await };
        let mut activity = 0;
        let mut quiet_since = runtime.now();
        let mut last_ping = None;

        loop {
            runtime.sleep(CHECK_INTERVAL).await;
            let now = runtime.now();
            let count = self.activity.load(Relaxed);
            if count != activity {
                activity = count;
                quiet_since = now;
                continue;
            }

            let timeout = match (self.calls.load(Relaxed), self.streams.load(Relaxed)) {
                (0, 0) if !config.without_calls => continue,
                (0, _) => config.time,
                _ => CHECK_INTERVAL,
            };
            let is_early = last_ping.is_some_and(|at| now.saturating_sub(at) < PING_INTERVAL_MIN);
            if now.saturating_sub(quiet_since) < timeout || is_early {
                continue;
            }

            last_ping = Some(now);
            select! {
                biased;
                response = pings.ping(Ping::opaque()) => if response.is_err() { return },
                () = self.wait_dead(runtime, config.timeout) => return,
            }
            self.is_unresponsive.store(false, Relaxed);
        }
    }

    /// Runs while a ping is in flight. Returns when the transport has been inactive for `timeout`,
    /// plus the time that the requests in flight may need.
    async fn wait_dead(&self, runtime: &dyn Runtime, timeout: Duration) {
        let mut activity = self.activity.load(Relaxed);
        let mut quiet_since = runtime.now();
        loop {
            runtime.sleep(CHECK_INTERVAL.min(timeout)).await;
            let now = runtime.now();
            let count = self.activity.load(Relaxed);
            if count != activity {
                activity = count;
                quiet_since = now;
            }

            let quiet = now.saturating_sub(quiet_since);
            let is_unresponsive = quiet >= UNRESPONSIVE_AFTER.min(timeout);
            self.is_unresponsive.store(is_unresponsive, Relaxed);
            if is_unresponsive {
                self.became_unresponsive.notify_waiters();
            }
            if quiet >= timeout.saturating_add(upload_time(self.request_bytes.load(Relaxed))) {
                return;
            }
        }
    }
}

/// See [`KeepaliveState::track_request`].
pub(crate) struct RequestGuard<'a> {
    state: &'a KeepaliveState,
    bytes: usize,
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.state.request_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

/// A transport that reports the activity of its peer.
pub(crate) struct MonitoredStream {
    inner: Box<dyn AsyncStream>,
    keepalive: Arc<KeepaliveState>,
    is_write_blocked: bool,
}

impl MonitoredStream {
    pub(crate) fn new(
        inner: Box<dyn AsyncStream>,
        keepalive: Arc<KeepaliveState>,
    ) -> MonitoredStream {
        MonitoredStream { inner, keepalive, is_write_blocked: false }
    }

    /// A write proves nothing unless it was blocked: then the peer has acknowledged earlier data.
    fn record_write<T>(&mut self, result: Poll<T>) -> Poll<T> {
        if std::mem::replace(&mut self.is_write_blocked, result.is_pending()) && result.is_ready() {
            self.keepalive.activity.fetch_add(1, Relaxed);
        }
        result
    }
}

impl AsyncRead for MonitoredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.inner).poll_read(cx, buf));
        self.keepalive.activity.fetch_add(1, Relaxed);
        Poll::Ready(read)
    }
}

impl AsyncWrite for MonitoredStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.record_write(result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        self.record_write(result)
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
