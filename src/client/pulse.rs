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

use crate::world::{Wire, World};

/// How often a connection is checked for activity.
const LOOK: Duration = Duration::from_secs(1);
/// How long a ping may go unacknowledged before calls fail over. The connection stays open: the
/// member may recover and respond to the requests in flight.
const SILENT: Duration = Duration::from_secs(2);
/// Minimum ping interval. etcd closes connections that ping more often than every 5 seconds.
const PING_PAUSE: Duration = Duration::from_secs(6);

/// Keepalive settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeepAlive {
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
pub(crate) struct Pulse {
    /// Number of completed reads.
    reads: AtomicUsize,
    /// Number of unary calls in flight.
    pub calls: AtomicUsize,
    /// Number of long-lived streams, such as watches.
    pub streams: AtomicUsize,
    is_silent: AtomicBool,
    turned_silent: Notify,
}

impl Pulse {
    pub fn is_silent(&self) -> bool {
        self.is_silent.load(Relaxed)
    }

    /// Waits until the peer is unresponsive.
    pub async fn silence(&self) {
        let turned = self.turned_silent.notified();
        if !self.is_silent() {
            turned.await;
        }
    }

    /// Sends pings as needed. Returns when one times out and the connection must be closed.
    pub async fn end(&self, world: &dyn World, pings: Option<PingPong>, keep_alive: KeepAlive) {
        let Some(mut pings) = pings else { return pending().await };
        let (mut reads, mut quiet_since, mut pinged) = (0, world.now(), None);
        loop {
            world.sleep(LOOK).await;
            let (now, count) = (world.now(), self.reads.load(Relaxed));
            if count != reads {
                (reads, quiet_since) = (count, now);
                continue;
            }
            let patience = match (self.calls.load(Relaxed), self.streams.load(Relaxed)) {
                (0, 0) if !keep_alive.without_calls => continue,
                (0, _) => keep_alive.time,
                _ => LOOK,
            };
            let is_early = pinged.is_some_and(|at| now.saturating_sub(at) < PING_PAUSE);
            if now.saturating_sub(quiet_since) < patience || is_early {
                continue;
            }
            pinged = Some(now);
            let mut pong = pin!(pings.ping(Ping::opaque()));
            select! {
                biased;
                answer = &mut pong => if answer.is_err() { return } else { continue },
                () = world.sleep(SILENT.min(keep_alive.timeout)) => {}
            }
            self.is_silent.store(true, Relaxed);
            self.turned_silent.notify_waiters();
            select! {
                biased;
                answer = &mut pong => if answer.is_err() { return },
                () = world.sleep(keep_alive.timeout.saturating_sub(SILENT)) => return,
            }
            self.is_silent.store(false, Relaxed);
        }
    }
}

/// A transport that counts its reads as signs of liveness.
pub(crate) struct Counted {
    pub wire: Box<dyn Wire>,
    pub pulse: Arc<Pulse>,
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.wire).poll_read(cx, buf));
        self.pulse.reads.fetch_add(1, Relaxed);
        Poll::Ready(read)
    }
}

impl AsyncWrite for Counted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.wire).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.wire).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.wire.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_shutdown(cx)
    }
}
