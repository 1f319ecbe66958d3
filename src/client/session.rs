//! Sessions: a lease that is kept alive, for locks and elections.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::client::Client;
use crate::error::Error;
use crate::lease::{Confirmation, LeaseKeepAlive, seconds};

/// Timeout of a request that cleans up after a dropped session or lock.
pub(crate) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

impl Client {
    /// Starts a session with the given TTL. If this program dies, everything that the session holds
    /// is released after the TTL.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use std::time::Duration;
    ///
    /// let session = client.session(Duration::from_secs(10)).await?;
    /// client.put("workers/1", "here").lease(session.lease()).await?;
    /// session.close().await?;
    /// # Ok(()) });
    /// ```
    pub async fn session(&self, ttl: Duration) -> Result<Session, Error> {
        let sent = self.runtime().now();
        let lease = self.send_grant(ttl).await?;
        // The server raises a TTL that is below its minimum.
        let grant = Confirmation { sent, received: self.runtime().now(), ttl: seconds(lease.ttl) };
        let keep_alive = LeaseKeepAlive::spawn(self, lease.id, Some(grant));

        Ok(Session(Arc::new(SessionInner {
            client: self.clone(),
            keep_alive,
            waiters: AtomicUsize::new(0),
            is_closed: AtomicBool::new(false),
        })))
    }
}

/// A session, shared by its clones. It ends when it is closed, or when all clones, locks and
/// leaderships are dropped.
#[derive(Clone)]
pub struct Session(Arc<SessionInner>);

struct SessionInner {
    client: Client,
    keep_alive: LeaseKeepAlive,
    /// Number of waiters that this session has created.
    waiters: AtomicUsize,
    is_closed: AtomicBool,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("lease", &self.lease()).finish_non_exhaustive()
    }
}

impl Session {
    /// The session's lease ID, for keys that should expire with it.
    pub fn lease(&self) -> i64 {
        self.0.keep_alive.id()
    }

    /// The client that created this session.
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Whether the session is certainly alive now. Check this before every step that needs a lock.
    pub fn is_alive(&self) -> bool {
        self.0.keep_alive.is_alive()
    }

    /// For how long the session stays alive without another renewal. Zero if it may be lost.
    pub fn time_left(&self) -> Duration {
        self.0.keep_alive.time_left()
    }

    /// Waits until the session is lost or may be lost. Returns before another client can acquire
    /// what the session holds.
    pub async fn lost(&self) {
        self.0.keep_alive.lost().await;
    }

    /// Revokes the lease, which releases the session's keys, locks and elections at once. Its
    /// clones, locks and leaderships report the loss before the request is sent.
    ///
    /// # Errors
    /// The lease cannot be revoked. It then expires after its TTL.
    pub async fn close(self) -> Result<(), Error> {
        self.client().inner.kept_leases.end(self.lease());
        self.client().revoke(self.lease()).await?;
        self.0.is_closed.store(true, Relaxed);
        Ok(())
    }

    /// Returns a future that completes when the lease is no longer renewed. It does not keep the
    /// session alive.
    pub(crate) fn renewals_stopped(&self) -> impl Future<Output = ()> + use<> {
        self.0.keep_alive.stopped()
    }

    /// Returns a number that distinguishes this session's waiters.
    pub(crate) fn next_waiter_number(&self) -> usize {
        self.0.waiters.fetch_add(1, Relaxed)
    }
}

impl Drop for SessionInner {
    fn drop(&mut self) {
        if self.is_closed.load(Relaxed) {
            return;
        }

        let client = self.client.with_timeout(CLEANUP_TIMEOUT);
        let lease = self.keep_alive.id();
        self.client.runtime().spawn(Box::pin(async move {
            // If this fails, the lease expires after its TTL.
            let _ = client.revoke(lease).await;
        }));
    }
}
