//! Distributed locks.

use std::fmt;

use bytes::Bytes;

use crate::error::Error;
use crate::keys::Binary;
use crate::session::Session;
use crate::wait_queue::Waiter;

impl Session {
    /// Acquires a lock, waiting if it is held. Compatible with Go's `concurrency` package and with
    /// `etcdctl lock`.
    ///
    /// A lock cannot stop a holder that was paused and has not noticed that its lease expired.
    /// Fencing can: send [`Lock::fencing_token`] with each write, and have the resource reject
    /// tokens lower than the highest that it has seen.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use std::time::Duration;
    ///
    /// let session = client.session(Duration::from_secs(10)).await?;
    /// let lock = session.lock("jobs/nightly").await?;
    /// let work = async { /* ... */ };
    /// tokio::select! {
    ///     () = work => println!("done, with token {}", lock.fencing_token()),
    ///     () = lock.lost() => println!("stopped: another client may have the lock"),
    /// }
    /// lock.unlock().await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The session is lost, or the server rejects a request.
    pub async fn lock(&self, name: impl Binary) -> Result<Lock, Error> {
        let mut waiter = Waiter::enqueue(self, name.into_bytes(), Bytes::new()).await?;
        waiter.wait().await?;
        Ok(Lock(waiter))
    }
}

/// A held lock. Dropping it releases the lock.
pub struct Lock(Waiter);

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock")
            .field("key", &self.0.key)
            .field("fence", &self.fencing_token())
            .finish()
    }
}

impl Lock {
    /// The fencing token: greater than that of every earlier holder. Send it with each write, so
    /// that the resource can reject a stale holder.
    pub fn fencing_token(&self) -> i64 {
        self.0.fencing_token
    }

    /// The lock's key.
    pub fn key(&self) -> &Bytes {
        &self.0.key
    }

    /// The revision at which ownership was confirmed.
    pub fn revision(&self) -> i64 {
        self.0.revision
    }

    /// Whether the lock is certainly held now. If another client deletes the lock's key, only
    /// [`Lock::lost`] notices it, and this returns `false` from then on.
    pub fn is_held(&self) -> bool {
        self.0.is_held()
    }

    /// Waits until the lock is lost or may be lost. Returns before another client can acquire it,
    /// unless a client deletes the lock's key.
    pub async fn lost(&self) {
        self.0.lost().await;
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// The lock's key cannot be deleted. The deletion is then retried in the background.
    pub async fn unlock(self) -> Result<(), Error> {
        self.0.leave().await
    }
}
