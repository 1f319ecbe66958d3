//! The state that the tasks for scrubs and repairs share.

use std::cell::Cell;
use std::sync::Arc;

use norn_node::Error;

use super::provenance::Provenance;
use crate::platform::runtime::sync::{Mutex, Notify, Semaphore};
use crate::telemetry::metrics::DiskMetrics;

/// Maximum number of scrub requests running or queued. More would only reread the same files.
const SCRUB_REQUESTS_MAX: usize = 4;
/// Maximum number of concurrent snapshot transfers for repairs. Each is a file as large as the
/// database.
const TRANSFERS_MAX: usize = 2;

pub(crate) struct Repairs {
    /// Held while a scrub runs.
    pub(crate) scrubbing: Mutex<()>,
    pub(crate) scrub_requests: Semaphore,
    pub(crate) transfers: Arc<Semaphore>,
    /// Asks the server to restart, so that the start replaces the store.
    pub(crate) restart: Notify,
    /// Triggers an immediate scrub.
    pub(crate) scrub_now: Notify,
    /// Whether the node was stopped in order to start over with a new ID.
    pub(crate) starts_over: Cell<bool>,
    /// Members whose data differed from this member's when they were last compared.
    pub(crate) hash_mismatches: Cell<usize>,
    pub(crate) provenance: Provenance,
    disk_metrics: Arc<DiskMetrics>,
}

impl Repairs {
    pub(super) fn new(provenance: Provenance, disk_metrics: Arc<DiskMetrics>) -> Repairs {
        Repairs {
            scrubbing: Mutex::new(()),
            scrub_requests: Semaphore::new(SCRUB_REQUESTS_MAX),
            transfers: Arc::new(Semaphore::new(TRANSFERS_MAX)),
            restart: Notify::new(),
            scrub_now: Notify::new(),
            starts_over: Cell::new(false),
            hash_mismatches: Cell::new(0),
            provenance,
            disk_metrics,
        }
    }

    pub(super) fn on_export_failed(&self, error: &Error) {
        if matches!(error, Error::Storage(_)) {
            self.scrub_after_failed_read();
        }
    }

    /// Starts a scrub, which counts and repairs the damage that has failed a read. Every failed
    /// read that does not stop the member leads here.
    pub(crate) fn scrub_after_failed_read(&self) {
        // No extra scrub is needed if a file is known to be unrepaired: the member then already
        // scrubs at a short interval.
        if !self.disk_metrics.repair.has_unrepaired() {
            self.scrub_now.notify_one();
        }
    }
}
