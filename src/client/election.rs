//! Elections: one of many clients leads, and all can see which one.

use std::fmt;

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;

use crate::client::Client;
use crate::error::Error;
use crate::keys::{Binary, prefix};
use crate::kv::{KeyValue, SortBy, revision_of};
use crate::method;
use crate::queue::Place;
use crate::session::Session;
use crate::txn::Compare;
use crate::watch::Watch;

impl Session {
    /// Waits until this session leads. `value`: bytes that others see of the leader, for example
    /// its address.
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
    /// The session is lost, or the server refuses.
    pub async fn campaign(
        &self,
        election: impl Binary,
        value: impl Binary,
    ) -> Result<Leadership, Error> {
        let mut place = Place::enter(self, election.into_bytes(), value.into_bytes()).await?;
        place.wait().await?;
        Ok(Leadership(place))
    }
}

/// A won election. Dropping this lets the next candidate lead.
pub struct Leadership(Place);

impl fmt::Debug for Leadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leadership")
            .field("key", &self.0.key)
            .field("fence", &self.fence())
            .finish()
    }
}

impl Leadership {
    /// A number that is higher than those of all earlier leaders.
    pub fn fence(&self) -> i64 {
        self.0.fence
    }

    /// The key that others see.
    pub fn key(&self) -> &Bytes {
        &self.0.key
    }

    /// Whether this session certainly leads now.
    pub fn is_held(&self) -> bool {
        self.0.session.is_alive()
    }

    /// Changes the value that others see.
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
    /// [`Error::SessionLost`]: this session leads no more.
    pub async fn proclaim(&self, value: impl Binary) -> Result<(), Error> {
        let (client, key) = (self.0.session.client(), &self.0.key);
        let proclaimed = client
            .txn()
            .when(Compare::create_revision(key).is(self.fence()))
            .then(client.put(key, value).lease(self.0.session.lease()))
            .repeatable()
            .await?;
        if proclaimed.succeeded { Ok(()) } else { Err(Error::SessionLost) }
    }

    /// Waits until the election is lost, or may be lost. This ends before another client can win
    /// the election, unless a client deletes the leader's key.
    pub async fn lost(&self) {
        self.0.lost().await;
    }

    /// Lets the next candidate lead.
    ///
    /// # Errors
    /// The leader's key cannot be deleted. The next candidate then leads when the session ends.
    pub async fn resign(self) -> Result<(), Error> {
        self.0.leave().await
    }
}

async fn first(client: &Client, election: &Bytes) -> Result<pb::RangeResponse, Error> {
    let queue = [&election[..], b"/"].concat();
    let first = client.range(prefix(queue)).ascending(SortBy::CreateRevision).limit(1);
    client.call(&method::RANGE, &first.request).await
}

impl Client {
    /// The key of the current leader. `None`: no client leads.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// assert_eq!(client.leader("scheduler").await?, None);
    /// # Ok(()) });
    /// ```
    pub async fn leader(&self, election: impl Binary) -> Result<Option<KeyValue>, Error> {
        Ok(first(self, &election.into_bytes()).await?.kvs.pop().map(KeyValue::from))
    }

    /// Follows the leaders of an election.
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
            client: self.patient(),
            election: election.into_bytes(),
            told: pb::RangeResponse::default(),
            watch: None,
        }
    }
}

/// The leaders of an election, one after the other.
pub struct Leaders {
    client: Client,
    election: Bytes,
    /// The answer with the last leader.
    told: pb::RangeResponse,
    watch: Option<Watch>,
}

impl Leaders {
    /// The server's answer with the last leader, in a message of the protocol.
    pub fn answer(&self) -> &pb::RangeResponse {
        &self.told
    }

    /// Waits for another leader, or for another value of the same one. Leaders that are gone by the
    /// time of the call are left out.
    pub async fn next(&mut self) -> Result<KeyValue, Error> {
        loop {
            let found = first(&self.client, &self.election).await?;
            let revision = revision_of(found.header);
            let change = |answer: &pb::RangeResponse| answer.kvs.first().map(|kv| kv.mod_revision);
            if let Some(leader) = found.kvs.first()
                && change(&found) != change(&self.told)
            {
                let leader = KeyValue::from(leader.clone());
                self.told = found;
                return Ok(leader);
            }
            // Any change in the queue may bring another leader.
            let queue = [&self.election[..], b"/"].concat();
            if self.watch.is_none() {
                let watch = self.client.watch(prefix(queue)).from(revision.saturating_add(1)).await;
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
