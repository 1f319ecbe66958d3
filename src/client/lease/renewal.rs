//! The renewals of a lease that is kept alive.
//!
//! A late response may come from a member that has failed, or from one that is far away. So a late
//! renewal is hedged: it stays in flight, another is sent on a new connection, and the first
//! response counts.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use norn_proto::etcdserverpb as pb;
use tokio::select;
use tokio::sync::watch;

use super::seconds;
use crate::client::Client;
use crate::error::Error;
use crate::kept_leases::RenewalState;

/// A lease is renewed after its TTL divided by this.
const RENEW_INTERVAL_DIVISOR: u32 = 3;
/// A renewal is hedged after the TTL divided by this, but no sooner than the minimum. It times out
/// after the TTL, so this also limits the number of renewals in flight.
const HEDGE_DELAY_DIVISOR: u32 = 6;
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(300);
/// The TTL that is assumed until a response tells the real one.
const ASSUMED_TTL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The TTL divided by this is the safety margin for clock drift.
const CLOCK_DRIFT_DIVISOR: u32 = 20;

/// A successful grant or renewal. Times are by the client's clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    pub sent: Duration,
    pub received: Duration,
    pub ttl: Duration,
}

impl Confirmation {
    /// Counts the TTL from the send time. The member receives the request later, so the lease lasts
    /// at least that long.
    pub(crate) fn valid_until(self) -> Duration {
        self.sent + (self.ttl - self.ttl / CLOCK_DRIFT_DIVISOR)
    }

    /// Allows for the last latency, so that a slow link does not cause a failover at each renewal.
    /// The upper limit leaves the hedged renewal time to succeed.
    fn hedge_delay(self) -> Duration {
        let latency = self.received.saturating_sub(self.sent);
        let delay = (latency + latency / 2).min(self.ttl / RENEW_INTERVAL_DIVISOR);
        delay.max(self.ttl / HEDGE_DELAY_DIVISOR).max(HEDGE_DELAY_MIN)
    }
}

/// Renews the lease until it has ended, or a member rejects a renewal.
pub(super) async fn keep_alive_loop(
    client: &Client,
    lease: i64,
    mut last: Option<Confirmation>,
    publisher: &watch::Sender<RenewalState>,
) {
    let runtime = client.runtime();
    loop {
        if let Some(last) = last {
            let due = last.sent + last.ttl / RENEW_INTERVAL_DIVISOR;
            runtime.sleep(due.saturating_sub(runtime.now())).await;
        }
        if publisher.borrow().error.is_some() {
            return;
        }

        let (sent, result) = renew_hedged(client, lease, last).await;
        match result {
            Ok(response) if response.ttl > 0 => {
                let ttl = seconds(response.ttl);
                last = Some(Confirmation { sent, received: runtime.now(), ttl });
                publisher.send_if_modified(|state| {
                    let is_kept = state.error.is_none();
                    if is_kept {
                        state.renewals += 1;
                        state.response = response;
                        state.valid_until = last.map(Confirmation::valid_until);
                    }
                    is_kept
                });
            }
            Ok(_) => return publisher.send_modify(|state| state.end(Error::SessionLost)),
            Err(error @ (Error::Refused(_) | Error::Setup(_))) => {
                return publisher.send_modify(|state| state.end(error));
            }
            Err(_) => runtime.sleep(RETRY_DELAY).await,
        }
    }
}

/// Sends renewals until one of them completes. Returns its send time and its result.
async fn renew_hedged(
    client: &Client,
    lease: i64,
    last: Option<Confirmation>,
) -> (Duration, Result<pb::LeaseKeepAliveResponse, Error>) {
    let runtime = client.runtime();
    let pool = &client.inner.pool;
    let hedge_delay = last.map_or(ASSUMED_TTL / HEDGE_DELAY_DIVISOR, Confirmation::hedge_delay);
    let client = &client.with_timeout(last.map_or(ASSUMED_TTL, |last| last.ttl));

    let mut in_flight = Vec::new();
    loop {
        let sent = runtime.now();
        let connection = pool.primary();
        in_flight.push(Box::pin(async move { (sent, client.send_keep_alive(lease).await) }));

        // The newest comes first, because its response proves the most.
        let completed = poll_fn(|cx| {
            let mut polls = in_flight.iter_mut().rev().map(|renewal| renewal.as_mut().poll(cx));
            polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        select! {
            biased;
            completed = completed => return completed,
            () = runtime.sleep(hedge_delay) => {}
        }
        if let Some(connection) = connection {
            pool.abandon(&connection);
        }
    }
}
