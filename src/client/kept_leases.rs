//! The state of the leases that a client keeps alive.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use norn_proto::etcdserverpb as pb;
use tokio::sync::watch;

use crate::error::Error;

/// What the keep-alive task publishes to the handles.
#[derive(Clone, Debug)]
pub(crate) struct RenewalState {
    pub renewals: u64,
    /// Response to the last renewal.
    pub response: pb::LeaseKeepAliveResponse,
    /// Time until which the lease is certainly alive, by the client's clock. `None`: no response
    /// yet.
    pub valid_until: Option<Duration>,
    /// Why the renewals have ended.
    pub error: Option<Error>,
}

impl RenewalState {
    pub(crate) fn new(valid_until: Option<Duration>) -> RenewalState {
        let response = pb::LeaseKeepAliveResponse::default();
        RenewalState { renewals: 0, response, valid_until, error: None }
    }

    pub(crate) fn end(&mut self, error: Error) {
        self.error.get_or_insert(error);
    }
}

type Publisher = watch::Sender<RenewalState>;

/// The leases that a client keeps alive, so that their handles learn of a revocation at once.
#[derive(Default)]
pub(crate) struct KeptLeases(Mutex<BTreeMap<i64, Vec<Weak<Publisher>>>>);

impl KeptLeases {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<i64, Vec<Weak<Publisher>>>> {
        // No lock holder panics in the middle of an update.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn insert(&self, lease: i64, publisher: &Arc<Publisher>) {
        self.lock().entry(lease).or_default().push(Arc::downgrade(publisher));
    }

    /// Reports the lease as lost to all its handles, and stops its renewals.
    pub(crate) fn end(&self, lease: i64) {
        let publishers = self.lock().remove(&lease).unwrap_or_default();
        for publisher in publishers.iter().filter_map(Weak::upgrade) {
            publisher.send_modify(|state| state.end(Error::SessionLost));
        }
    }

    /// Forgets the lease's keep-alive tasks that have ended.
    pub(crate) fn prune(&self, lease: i64) {
        let mut leases = self.lock();
        let Some(publishers) = leases.get_mut(&lease) else { return };
        publishers.retain(|publisher| publisher.strong_count() > 0);
        if publishers.is_empty() {
            leases.remove(&lease);
        }
    }
}
