//! Leases. Keys attached to a lease are deleted when it expires. Keep-alives fail over between
//! members.

mod handle;
mod renewal;

use std::time::Duration;

use norn_proto::etcdserverpb as pb;

pub use self::handle::LeaseKeepAlive;
pub(crate) use self::renewal::Confirmation;
use crate::client::Client;
use crate::error::Error;
use crate::method;

/// A lease as the cluster sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseInfo {
    /// The remaining TTL.
    pub left: Duration,
    /// The granted TTL, which each renewal restores.
    pub granted: Duration,
    /// The attached keys.
    pub keys: Vec<bytes::Bytes>,
}

pub(crate) fn seconds(seconds: i64) -> Duration {
    Duration::from_secs(seconds.try_into().unwrap_or_default())
}

impl Client {
    /// Grants a lease and returns its ID. It expires after the given TTL, rounded up to seconds,
    /// unless it is renewed.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use std::time::Duration;
    ///
    /// let lease = client.grant(Duration::from_secs(60)).await?;
    /// client.put("workers/1", "here").lease(lease).await?;
    /// client.revoke(lease).await?;
    /// assert_eq!(client.get("workers/1").await?, None);
    /// # Ok(()) });
    /// ```
    pub async fn grant(&self, time: Duration) -> Result<i64, Error> {
        Ok(self.send_grant(time).await?.id)
    }

    pub(crate) async fn send_grant(&self, time: Duration) -> Result<pb::LeaseGrantResponse, Error> {
        let ttl = time.as_millis().div_ceil(1000).try_into().unwrap_or(i64::MAX);
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        self.call(&method::LEASE_GRANT, &request).await
    }

    /// Revokes a lease and deletes its keys.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let lease = client.grant(std::time::Duration::from_secs(60)).await?;
    /// client.revoke(lease).await?;
    /// assert_eq!(client.lease_info(lease).await?, None);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// There is no such lease.
    pub async fn revoke(&self, lease: i64) -> Result<(), Error> {
        let request = pb::LeaseRevokeRequest { id: lease };
        self.call(&method::LEASE_REVOKE, &request).await?;
        self.inner.kept_leases.end(lease);
        Ok(())
    }

    /// Returns a lease's TTL and keys, or `None` if it has expired or was revoked.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use std::time::Duration;
    ///
    /// let lease = client.grant(Duration::from_secs(60)).await?;
    /// let info = client.lease_info(lease).await?.expect("it has just begun");
    /// assert_eq!(info.granted, Duration::from_secs(60));
    /// # Ok(()) });
    /// ```
    pub async fn lease_info(&self, lease: i64) -> Result<Option<LeaseInfo>, Error> {
        let request = pb::LeaseTimeToLiveRequest { id: lease, keys: true };
        let reply = self.call(&method::LEASE_TIME_TO_LIVE, &request).await?;
        if reply.ttl < 0 {
            return Ok(None);
        }

        Ok(Some(LeaseInfo {
            left: seconds(reply.ttl),
            granted: seconds(reply.granted_ttl),
            keys: reply.keys,
        }))
    }

    /// Lists the IDs of all leases.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let lease = client.grant(std::time::Duration::from_secs(60)).await?;
    /// assert_eq!(client.leases().await?, [lease]);
    /// # Ok(()) });
    /// ```
    pub async fn leases(&self) -> Result<Vec<i64>, Error> {
        let reply = self.call(&method::LEASE_LIST, &pb::LeaseLeasesRequest {}).await?;
        Ok(reply.leases.into_iter().map(|lease| lease.id).collect())
    }

    /// Renews a lease once. Returns its TTL, or `None` if it has expired or was revoked.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let time = std::time::Duration::from_secs(60);
    /// let lease = client.grant(time).await?;
    /// assert_eq!(client.renew(lease).await?, Some(time));
    /// # Ok(()) });
    /// ```
    pub async fn renew(&self, lease: i64) -> Result<Option<Duration>, Error> {
        let response = self.send_keep_alive(lease).await?;
        Ok((response.ttl > 0).then(|| seconds(response.ttl)))
    }

    async fn send_keep_alive(&self, id: i64) -> Result<pb::LeaseKeepAliveResponse, Error> {
        self.call(&method::LEASE_KEEP_ALIVE, &pb::LeaseKeepAliveRequest { id }).await
    }

    /// Renews a lease in the background, across member failures, until the handle is dropped.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use std::time::Duration;
    ///
    /// let lease = client.grant(Duration::from_secs(10)).await?;
    /// let mut kept = client.keep_alive(lease);
    /// assert_eq!(kept.renewed().await?, Duration::from_secs(10));
    /// # Ok(()) });
    /// ```
    pub fn keep_alive(&self, lease: i64) -> LeaseKeepAlive {
        LeaseKeepAlive::spawn(self, lease, None)
    }
}
