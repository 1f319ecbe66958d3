//! Leases. Keys attached to a lease are deleted when it expires. Keep-alives fail over between
//! members.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use norn_proto::etcdserverpb as pb;
use tokio::select;
use tokio::sync::watch;

use crate::client::Client;
use crate::error::Error;
use crate::method;
use crate::runtime::Runtime;

/// A lease is renewed after its TTL divided by this.
const RENEW_INTERVAL_DIVISOR: u32 = 3;
/// A renewal times out after the TTL divided by this, but no sooner than the minimum. It is then
/// retried on another member.
const RENEW_TIMEOUT_DIVISOR: u32 = 6;
const RENEW_TIMEOUT_MIN: Duration = Duration::from_millis(300);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The TTL divided by this is the safety margin for clock drift.
const CLOCK_DRIFT_DIVISOR: u32 = 20;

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
        let ttl = time.as_millis().div_ceil(1000).try_into().unwrap_or(i64::MAX);
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        Ok(self.call(&method::LEASE_GRANT, &request).await?.id)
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
        self.call(&method::LEASE_REVOKE, &request).await.map(drop)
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
        let info = |reply: pb::LeaseTimeToLiveResponse| LeaseInfo {
            left: seconds(reply.ttl),
            granted: seconds(reply.granted_ttl),
            keys: reply.keys,
        };
        Ok((reply.ttl >= 0).then(|| info(reply)))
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
        self.spawn_keep_alive(lease, None)
    }

    /// Spawns the keep-alive task. `known`: when the lease was granted, by the client's clock, and
    /// its TTL.
    pub(crate) fn spawn_keep_alive(
        &self,
        lease: i64,
        known: Option<(Duration, Duration)>,
    ) -> LeaseKeepAlive {
        let valid_until = known.map(|(began, time)| began + safe_ttl(time));
        let (sender, state) = watch::channel(RenewalState {
            renewals: 0,
            response: pb::LeaseKeepAliveResponse::default(),
            valid_until,
            error: None,
        });
        let client = self.clone();
        self.runtime().spawn(Box::pin(async move {
            // The channel is closed when the last handle is dropped.
            select! {
                () = sender.closed() => {}
                () = keep_alive_loop(&client, lease, known, &sender) => {}
            }
        }));
        LeaseKeepAlive { id: lease, runtime: Arc::clone(self.runtime()), state, seen: 0 }
    }
}

fn safe_ttl(time: Duration) -> Duration {
    time - time / CLOCK_DRIFT_DIVISOR
}

async fn keep_alive_loop(
    client: &Client,
    lease: i64,
    known: Option<(Duration, Duration)>,
    sender: &watch::Sender<RenewalState>,
) {
    let world = client.runtime();
    let mut time = known.map_or(Duration::ZERO, |(_, time)| time);
    let mut next = known.map_or(world.now(), |(began, time)| began + time / RENEW_INTERVAL_DIVISOR);
    loop {
        world.sleep(next.saturating_sub(world.now())).await;
        // Count the TTL from the send time. The member receives the request later, so the lease
        // lasts at least that long.
        let sent = world.now();
        let timeout = match time.is_zero() {
            true => client.timeout.unwrap_or(RENEW_TIMEOUT_MIN.saturating_mul(10)),
            false => (time / RENEW_TIMEOUT_DIVISOR).max(RENEW_TIMEOUT_MIN),
        };
        match client.with_timeout(timeout).send_keep_alive(lease).await {
            Ok(response) if response.ttl > 0 => {
                time = seconds(response.ttl);
                next = sent + time / RENEW_INTERVAL_DIVISOR;
                sender.send_modify(|state| {
                    state.renewals += 1;
                    state.response = response;
                    state.valid_until = Some(sent + safe_ttl(time));
                });
            }
            Ok(_) => return publish_error(sender, Error::SessionLost),
            Err(error @ (Error::Refused(_) | Error::Setup(_))) => {
                return publish_error(sender, error);
            }
            Err(_) => next = world.now() + RETRY_DELAY,
        }
    }
}

fn publish_error(sender: &watch::Sender<RenewalState>, error: Error) {
    sender.send_modify(|state| state.error = Some(error));
}

#[derive(Clone, Debug)]
struct RenewalState {
    renewals: u64,
    /// Response to the last renewal.
    response: pb::LeaseKeepAliveResponse,
    /// Time until which the lease is certainly alive, by the client's clock. `None`: no response
    /// yet.
    valid_until: Option<Duration>,
    error: Option<Error>,
}

/// A handle to a lease that is renewed in the background. When all clones are dropped, renewals
/// stop and the lease expires after its TTL.
#[derive(Clone)]
pub struct LeaseKeepAlive {
    id: i64,
    runtime: Arc<dyn Runtime>,
    state: watch::Receiver<RenewalState>,
    /// Number of renewals that [`LeaseKeepAlive::renewed`] has reported.
    seen: u64,
}

impl fmt::Debug for LeaseKeepAlive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseKeepAlive").field("id", &self.id).finish_non_exhaustive()
    }
}

impl LeaseKeepAlive {
    /// The lease ID.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Waits for the next renewal and returns the new TTL.
    ///
    /// # Errors
    /// The lease has expired or was revoked. While no member responds, this keeps waiting.
    pub async fn renewed(&mut self) -> Result<Duration, Error> {
        loop {
            {
                let state = self.state.borrow_and_update();
                if state.renewals > self.seen {
                    self.seen = state.renewals;
                    return Ok(seconds(state.response.ttl));
                }
                if let Some(error) = &state.error {
                    return Err(error.clone());
                }
            }
            if self.state.changed().await.is_err() {
                return Err(Error::SessionLost);
            }
        }
    }

    /// The raw response to the last renewal.
    pub fn response(&self) -> pb::LeaseKeepAliveResponse {
        self.state.borrow().response
    }

    /// Whether the lease is certainly alive now.
    pub fn is_alive(&self) -> bool {
        let state = self.state.borrow();
        state.error.is_none() && state.valid_until.is_none_or(|until| self.runtime.now() < until)
    }

    /// Waits until the lease has expired or may have. Returns before the TTL runs out, after which
    /// another client may acquire what the lease protected.
    pub async fn lost(&self) {
        let mut state = self.state.clone();
        loop {
            let until = {
                let state = state.borrow_and_update();
                if state.error.is_some() {
                    return;
                }
                state.valid_until
            };
            let now = self.runtime.now();
            let left = match until {
                Some(until) if until <= now => return,
                Some(until) => until - now,
                None => Duration::MAX,
            };
            let over = async {
                match left {
                    Duration::MAX => std::future::pending().await,
                    left => self.runtime.sleep(left).await,
                }
            };
            select! {
                biased;
                changed = state.changed() => if changed.is_err() { return },
                () = over => {}
            }
        }
    }
}
