//! Leader election among clients.

use std::fmt;

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;

use crate::client::Client;
use crate::error::Error;
use crate::keys::{Binary, prefix};
use crate::kv::{KeyValue, SortBy, revision_of};
use crate::method;
use crate::session::Session;
use crate::txn::Compare;
use crate::wait_queue::Waiter;
use crate::watch::Watch;

impl Session {
    /// Campaigns until this session is elected. `value` is published as the leader's value, for
    /// example its address.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use std::time::Duration;
    ///
    /// let session = client.session(Duration::from_secs(10)).await?;
    /// let leadership = session.campaign("scheduler", "10.0.0.7").await?;
    /// let leader = client.leader("scheduler").await?.expect("we lead");
    /// assert_eq!(leader.value_text(), "10.0.0.7");
    /// leadership.resign().await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The session is lost, or the server rejects a request.
    pub async fn campaign(
        &self,
        election: impl Binary,
        value: impl Binary,
    ) -> Result<Leadership, Error> {
        let mut waiter = Waiter::enqueue(self, election.into_bytes(), value.into_bytes()).await?;
        waiter.wait().await?;
        Ok(Leadership(waiter))
    }
}

/// Leadership of an election. Dropping it resigns.
pub struct Leadership(Waiter);

impl fmt::Debug for Leadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leadership")
            .field("key", &self.0.key)
            .field("fence", &self.fencing_token())
            .finish()
    }
}

impl Leadership {
    /// The fencing token: greater than that of every earlier leader.
    pub fn fencing_token(&self) -> i64 {
        self.0.fencing_token
    }

    /// The leader key.
    pub fn key(&self) -> &Bytes {
        &self.0.key
    }

    /// Whether this session is certain to be the leader now. If another client deletes the leader
    /// key, this returns `false` once [`Leadership::lost`] or [`Leadership::proclaim`] notices it.
    pub fn is_held(&self) -> bool {
        self.0.is_held()
    }

    /// Updates the leader's value without a new election.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let leadership = session.campaign("scheduler", "starting").await?;
    /// leadership.proclaim("ready").await?;
    /// let leader = client.leader("scheduler").await?.expect("we lead");
    /// assert_eq!(leader.value_text(), "ready");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// [`Error::SessionLost`]: this session is no longer the leader.
    pub async fn proclaim(&self, value: impl Binary) -> Result<(), Error> {
        let client = self.0.session.client();
        let key = &self.0.key;
        let proclaimed = client
            .txn()
            .when(Compare::create_revision(key).is(self.fencing_token()))
            .then(client.put(key, value).lease(self.0.session.lease()))
            .idempotent()
            .await?;
        if !proclaimed.succeeded {
            self.0.mark_lost();
            return Err(Error::SessionLost);
        }
        Ok(())
    }

    /// Waits until leadership is lost or may be lost. Returns before another client can be elected,
    /// unless a client deletes the leader key.
    pub async fn lost(&self) {
        self.0.lost().await;
    }

    /// Gives up leadership, so that the next candidate is elected.
    ///
    /// # Errors
    /// The leader key cannot be deleted. The deletion is then retried in the background.
    pub async fn resign(self) -> Result<(), Error> {
        self.0.leave().await
    }
}

async fn get_leader_key(client: &Client, election: &Bytes) -> Result<pb::RangeResponse, Error> {
    let queue = [&election[..], b"/"].concat();
    let first = client.range(prefix(queue)).ascending(SortBy::CreateRevision).limit(1);
    client.call(&method::RANGE, &first.request).await
}

impl Client {
    /// Returns the current leader's key, or `None` if there is no leader.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// assert_eq!(client.leader("scheduler").await?, None);
    /// # Ok(()) });
    /// ```
    pub async fn leader(&self, election: impl Binary) -> Result<Option<KeyValue>, Error> {
        Ok(get_leader_key(self, &election.into_bytes()).await?.kvs.pop().map(KeyValue::from))
    }

    /// Observes the leader changes of an election.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use std::time::Duration;
    ///
    /// let mut leaders = client.observe("scheduler");
    /// let session = client.session(Duration::from_secs(10)).await?;
    /// let leadership = session.campaign("scheduler", "10.0.0.7").await?;
    /// assert_eq!(leaders.next().await?.value_text(), "10.0.0.7");
    /// # Ok(()) });
    /// ```
    pub fn observe(&self, election: impl Binary) -> Leaders {
        Leaders {
            client: self.without_timeout(),
            election: election.into_bytes(),
            last_response: pb::RangeResponse::default(),
            watch: None,
        }
    }
}

/// A stream of the successive leaders of an election.
pub struct Leaders {
    client: Client,
    election: Bytes,
    /// The response that contained the last leader.
    last_response: pb::RangeResponse,
    watch: Option<Watch>,
}

impl Leaders {
    /// The raw response that contained the last leader.
    pub fn response(&self) -> &pb::RangeResponse {
        &self.last_response
    }

    /// Waits for a new leader, or a new value from the same one. Skips leaders that are already
    /// gone.
    pub async fn next(&mut self) -> Result<KeyValue, Error> {
        loop {
            let found = get_leader_key(&self.client, &self.election).await?;
            let revision = revision_of(found.header);
            let change =
                |response: &pb::RangeResponse| response.kvs.first().map(|kv| kv.mod_revision);
            if let Some(leader) = found.kvs.first()
                && change(&found) != change(&self.last_response)
            {
                let leader = KeyValue::from(leader.clone());
                self.last_response = found;
                return Ok(leader);
            }

            // Any change under the prefix may change the leader.
            let queue = [&self.election[..], b"/"].concat();
            if self.watch.is_none() {
                let watch = self
                    .client
                    .watch(prefix(queue))
                    .start_revision(revision.saturating_add(1))
                    .await;
                self.watch = match watch {
                    Ok(watch) => Some(watch),
                    Err(Error::Compacted { .. }) => continue,
                    Err(error) => return Err(error),
                };
            }

            let watch = self.watch.as_mut().expect("it was opened above");
            match watch.next().await {
                Some(Ok(_)) => {}
                Some(Err(Error::Compacted { .. })) | None => self.watch = None,
                Some(Err(error)) => {
                    self.watch = None;
                    return Err(error);
                }
            }
        }
    }
}
