//! Leases with one key each. None may expire within its TTL from the last acknowledged renewal, and
//! each must expire once it is abandoned. Expiry is observed through the watches, because a request
//! could be what triggers it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use norn_tests::Client;
use norn_tests::pb::PutRequest;
use norn_tests::req::put;
use tonic::Status;

use super::watches::Watches;
use crate::chaos::problem::{POLL, Problem};
use crate::chaos::schedule::ELECTION_TIMEOUT;
use crate::chaos::stalls::Stalls;

/// The shortest TTL that the servers grant.
const TTL: Duration = Duration::from_secs(2);
/// Several attempts fit in a TTL, so that faulty members do not make the lease lapse.
const RENEW_INTERVAL: Duration = Duration::from_millis(250);
const RENEW_TIMEOUT: Duration = Duration::from_millis(400);
/// Time for a revocation to be reported. etcd looks for expired leases twice a second.
const EXPIRY_SLACK: Duration = Duration::from_millis(1_500);

#[derive(Clone, Default)]
pub(crate) struct Leases {
    by_key: Arc<Mutex<BTreeMap<String, Lease>>>,
    attempts: Arc<AtomicUsize>,
}

#[derive(Clone, Copy)]
struct Lease {
    /// A TTL after the last acknowledged grant or renewal was sent.
    valid_until: Instant,
    is_renewed: bool,
    /// When a renewal was told that the lease does not exist.
    refused_at: Option<Instant>,
}

pub(crate) struct GrantedLease {
    key: String,
    id: i64,
}

impl Leases {
    fn by_key(&self) -> MutexGuard<'_, BTreeMap<String, Lease>> {
        self.by_key.lock().expect("no holder of the leases panics")
    }

    pub(crate) async fn grant(
        &self,
        client: &Client,
        is_renewed: bool,
    ) -> Result<GrantedLease, Status> {
        let key = format!("lease/{}", self.attempts.fetch_add(1, Relaxed));
        let valid_until = Instant::now() + TTL;
        let id = client.lease_grant(0, TTL.as_secs() as i64).await?.id;
        client.put(PutRequest { lease: id, ..put(&key, "1") }).await?;

        self.by_key().insert(key.clone(), Lease { valid_until, is_renewed, refused_at: None });
        Ok(GrantedLease { key, id })
    }

    /// Renews a lease through each member in turn, until it no longer exists.
    pub(crate) async fn renew(self, clients: Vec<Client>, lease: GrantedLease) {
        let GrantedLease { key, id } = lease;
        for client in clients.iter().cycle() {
            let sent = Instant::now();
            if let Ok(Ok(reply)) = tokio::time::timeout(RENEW_TIMEOUT, client.keep_alive(id)).await
            {
                let mut by_key = self.by_key();
                let lease = by_key.get_mut(&key).expect("the grant has recorded it");
                if reply.ttl <= 0 {
                    lease.refused_at = Some(Instant::now());
                    return;
                }
                lease.valid_until = sent + TTL;
            }
            tokio::time::sleep_until((sent + RENEW_INTERVAL).into()).await;
        }
    }

    /// Notes that the renewals have stopped.
    pub(crate) fn abandon_all(&self) {
        self.by_key().values_mut().for_each(|lease| lease.is_renewed = false);
    }

    /// Waits for the abandoned leases to expire. The cluster must have a leader, which may just
    /// have restarted them with an additional election timeout.
    pub(crate) async fn wait_for_expiry(
        &self,
        watches: &Watches,
        stalls: &Stalls,
    ) -> Result<(), Problem> {
        let start = Instant::now();
        let stalled_before = stalls.total();
        loop {
            let is_due = |(key, lease): &(&String, &Lease)| {
                !lease.is_renewed && watches.deleted_at(key).is_none()
            };
            let due = self.by_key().iter().find(is_due).map(|(key, _)| key.clone());
            let Some(key) = due else { return Ok(()) };

            let after = start.elapsed();
            if after > TTL + ELECTION_TIMEOUT + EXPIRY_SLACK + (stalls.total() - stalled_before) {
                return Err(Problem::LeaseNotExpired { key, after });
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Delays can only make an expiry seem later, so a slow machine causes no finding here.
    pub(crate) fn expired_early(&self, watches: &Watches) -> Vec<Problem> {
        let check = |(key, lease): (&String, &Lease)| {
            let gone_at = watches.deleted_at(key).into_iter().chain(lease.refused_at).min()?;
            let by = lease.valid_until.checked_duration_since(gone_at)?;
            Some(Problem::LeaseExpiredEarly { key: key.clone(), by })
        };
        self.by_key().iter().filter_map(check).collect()
    }
}
