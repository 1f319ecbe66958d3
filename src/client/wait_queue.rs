//! Queues of waiters under a key prefix, on which locks and elections are built. The key with the
//! lowest create revision is at the head. The key layout matches Go's `concurrency` package, so
//! Rust and Go programs can share a queue.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use tokio::select;

use crate::client::Client;
use crate::error::Error;
use crate::keys::prefix;
use crate::kv::KeyValue;
use crate::session::{CLEANUP_TIMEOUT, Session};
use crate::txn::{Compare, OpResponse};
use crate::watch::EventKind;

/// Delay between the attempts to delete the key of a dropped waiter.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);
/// How often a dropped waiter deletes its key if the request that creates it may still be in
/// flight. Together, the attempts outlast a server's request timeout.
const UNCONFIRMED_DELETES_MAX: u32 = 15;

/// A session's key in a queue. Dropping it leaves the queue.
pub(crate) struct Waiter {
    pub session: Session,
    pub key: Bytes,
    /// The key's create revision. Later holders have a higher one.
    pub fencing_token: i64,
    /// Revision at which the key was last seen.
    seen_at: i64,
    /// Revision at which no earlier waiter was left.
    pub revision: i64,
    prefix: Bytes,
    /// Whether the key may exist, so that it must be deleted on drop.
    needs_cleanup: bool,
    /// Whether the key is known to be deleted, or its deletion would go unnoticed.
    is_lost: AtomicBool,
}

impl Waiter {
    /// Joins the end of a queue.
    pub(crate) async fn enqueue(
        session: &Session,
        name: Bytes,
        value: Bytes,
    ) -> Result<Waiter, Error> {
        let queue: Bytes = [&name[..], b"/"].concat().into();
        // Go's package uses one key per session. Further waiters of the same session need a unique
        // suffix.
        let suffix = match session.next_waiter_number() {
            0 => format!("{:x}", session.lease()),
            waiter => format!("{:x}-{waiter}", session.lease()),
        };
        let key: Bytes = [&queue[..], suffix.as_bytes()].concat().into();
        let client = session.client();

        // From here on the key may exist even if this future is dropped, so create the `Waiter`
        // now: it deletes the key on drop.
        let session = session.clone();
        let mut waiter = Waiter {
            session,
            key,
            fencing_token: 0,
            seen_at: 0,
            revision: 0,
            prefix: queue,
            needs_cleanup: true,
            is_lost: AtomicBool::new(false),
        };

        let enter = client
            .txn()
            .when(Compare::missing(&waiter.key))
            .then(client.put(&waiter.key, value).lease(waiter.session.lease()))
            .or_else(client.get(&waiter.key))
            .idempotent();
        let entered = waiter.unless_lost(async { enter.await }).await?;

        waiter.seen_at = entered.revision;
        waiter.fencing_token = match entered.responses.first() {
            Some(OpResponse::Found(found)) => {
                found.kvs.first().map_or(entered.revision, |kv| kv.create_revision)
            }
            _ => entered.revision,
        };
        Ok(waiter)
    }

    /// Waits until all earlier waiters are gone.
    pub(crate) async fn wait(&mut self) -> Result<(), Error> {
        let client = self.session.client().without_timeout();
        let mut has_waited = false;
        loop {
            let (predecessor, revision) = self.unless_lost(self.predecessor(&client)).await?;
            let Some(predecessor) = predecessor else {
                self.revision = revision;
                break;
            };
            self.unless_lost(wait_for_delete(&client, &predecessor, revision)).await?;
            has_waited = true;
        }

        if has_waited {
            // The session may have expired meanwhile, deleting this key.
            let found = self.unless_lost(async { client.range(&self.key).await }).await?;
            if found.kvs.first().is_none_or(|kv| kv.create_revision != self.fencing_token) {
                return Err(Error::SessionLost);
            }
            self.seen_at = found.revision;
            self.revision = found.revision;
        }
        Ok(())
    }

    /// Returns the preceding waiter's key, and the revision of the read.
    async fn predecessor(&self, client: &Client) -> Result<(Option<KeyValue>, i64), Error> {
        let mut range = client.range(prefix(&self.prefix)).limit(1);
        range = range.descending(crate::kv::SortBy::CreateRevision);
        range.request.max_create_revision = self.fencing_token.saturating_sub(1);
        let mut found = range.await?;
        Ok((found.kvs.pop(), found.revision))
    }

    async fn unless_lost<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        select! {
            biased;
            done = work => done,
            () = self.session.lost() => Err(Error::SessionLost),
        }
    }

    /// Whether the session is certainly alive, and no deletion of the key has been noticed.
    pub(crate) fn is_held(&self) -> bool {
        !self.is_lost.load(Relaxed) && self.session.is_alive()
    }

    pub(crate) fn mark_lost(&self) {
        self.is_lost.store(true, Relaxed);
    }

    /// Waits until the key is lost or may be lost: the session expires, or the key is deleted.
    pub(crate) async fn lost(&self) {
        let client = self.session.client().without_timeout();
        let own = KeyValue {
            key: self.key.clone(),
            create_revision: self.fencing_token,
            ..KeyValue::default()
        };
        select! {
            biased;
            () = self.session.lost() => {}
            // Return on an error, too: after it we would miss the deletion.
            _ = wait_for_delete(&client, &own, self.seen_at) => self.mark_lost(),
        }
    }

    /// Leaves the queue.
    pub(crate) async fn leave(mut self) -> Result<(), Error> {
        let left = delete(self.session.client(), &self.key).await;
        self.needs_cleanup = left.is_err();
        left.map(drop)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if !self.needs_cleanup {
            return;
        }

        // The task holds the client, not the session: a session with no other handle must end here,
        // and revoking its lease deletes the key.
        let client = self.session.client().with_timeout(CLEANUP_TIMEOUT);
        let key = self.key.clone();
        let stopped = self.session.renewals_stopped();
        let deletes_max = if self.fencing_token == 0 { UNCONFIRMED_DELETES_MAX } else { 1 };
        let task = async move { clean_up(&client, &key, deletes_max, stopped).await };
        self.session.client().runtime().spawn(Box::pin(task));
    }
}

/// Deletes a dropped waiter's key, which would block the queue for as long as the session lives.
/// Gives up when `deletes_max` deletions have found no key, or when the renewals have stopped, so
/// that the key expires.
async fn clean_up(
    client: &Client,
    key: &Bytes,
    deletes_max: u32,
    renewals_stopped: impl Future<Output = ()>,
) {
    let mut renewals_stopped = std::pin::pin!(renewals_stopped);
    let mut deletes = 0;
    loop {
        if let Ok(existed) = delete(client, key).await {
            deletes += 1;
            if existed || deletes == deletes_max {
                return;
            }
        }
        select! {
            biased;
            () = &mut renewals_stopped => return,
            () = client.runtime().sleep(CLEANUP_INTERVAL) => {}
        }
    }
}

/// Deletes a waiter's key, and returns whether it existed. Keys are never reused, so this is
/// idempotent.
async fn delete(client: &Client, key: &Bytes) -> Result<bool, Error> {
    let exists = Compare::exists(key);
    Ok(client.txn().when(exists).then(client.delete(key)).idempotent().await?.succeeded)
}

/// Waits for the deletion of a key that existed at `revision`.
async fn wait_for_delete(
    client: &Client,
    waiter: &KeyValue,
    mut revision: i64,
) -> Result<(), Error> {
    loop {
        let watch = client
            .watch(&waiter.key)
            .start_revision(revision.saturating_add(1))
            .without_puts()
            .await;
        let compacted = match watch {
            Ok(mut watch) => loop {
                match watch.next().await {
                    Some(Ok(changes)) => {
                        if changes.events.iter().any(|event| event.kind == EventKind::Delete) {
                            return Ok(());
                        }
                    }
                    Some(Err(error)) => break error,
                    None => return Ok(()),
                }
            },
            Err(error) => error,
        };

        let Error::Compacted { .. } = compacted else { return Err(compacted) };
        let found = client.range(&waiter.key).await?;
        if found.kvs.first().is_none_or(|kv| kv.create_revision != waiter.create_revision) {
            return Ok(());
        }
        revision = found.revision;
    }
}
