//! The handle of a lease that is kept alive, which tells whether the lease is certainly alive.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use norn_proto::etcdserverpb as pb;
use tokio::select;
use tokio::sync::watch;

use super::renewal::{Confirmation, keep_alive_loop};
use super::seconds;
use crate::client::Client;
use crate::error::Error;
use crate::kept_leases::RenewalState;
use crate::runtime::Runtime;

/// A handle to a lease that is renewed in the background. When all clones are dropped, renewals
/// stop and the lease expires after its TTL.
#[derive(Clone)]
pub struct LeaseKeepAlive {
    id: i64,
    runtime: Arc<dyn Runtime>,
    state: watch::Receiver<RenewalState>,
    /// Nothing is sent on this channel. The keep-alive task closes it when the last handle is
    /// dropped, or when the lease has expired or was revoked.
    task: watch::Receiver<()>,
    /// Number of renewals that [`LeaseKeepAlive::renewed`] has reported.
    seen: u64,
}

impl fmt::Debug for LeaseKeepAlive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseKeepAlive").field("id", &self.id).finish_non_exhaustive()
    }
}

impl LeaseKeepAlive {
    /// Spawns the keep-alive task. `grant` is known if this client has just granted the lease.
    pub(crate) fn spawn(client: &Client, id: i64, grant: Option<Confirmation>) -> LeaseKeepAlive {
        let (publisher, state) =
            watch::channel(RenewalState::new(grant.map(Confirmation::valid_until)));
        let publisher = Arc::new(publisher);
        client.inner.kept_leases.insert(id, &publisher);

        let (running, task) = watch::channel(());
        let runtime = Arc::clone(client.runtime());
        let client = client.clone();
        runtime.spawn(Box::pin(async move {
            select! {
                biased;
                () = publisher.closed() => {}
                () = keep_alive_loop(&client, id, grant, &publisher) => {}
            }
            drop((publisher, running));
            client.inner.kept_leases.prune(id);
        }));
        LeaseKeepAlive { id, runtime, state, task, seen: 0 }
    }

    /// Returns a future that completes when the renewals have stopped. Unlike a handle, it does not
    /// keep them going.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let mut task = self.task.clone();
        async move { while task.changed().await.is_ok() {} }
    }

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

    /// Whether the lease is certainly alive now. It is not before the first renewal succeeds.
    /// A revocation by another client is noticed at the next renewal.
    pub fn is_alive(&self) -> bool {
        !self.time_left().is_zero()
    }

    /// For how long the lease stays alive without another renewal.
    pub(crate) fn time_left(&self) -> Duration {
        let state = self.state.borrow();
        let until = state.valid_until.filter(|_| state.error.is_none());

        until.unwrap_or_default().saturating_sub(self.runtime.now())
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
            let expiry = async {
                match left {
                    Duration::MAX => std::future::pending().await,
                    left => self.runtime.sleep(left).await,
                }
            };
            select! {
                biased;
                changed = state.changed() => if changed.is_err() { return },
                () = expiry => {}
            }
        }
    }
}
