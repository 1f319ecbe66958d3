//! The parts of scrub and repair that access the node and its disk.

use std::cell::Cell;
use std::sync::Arc;

use norn_files::lock::Presence;
use norn_node::{BootError, Error, Inspection};
use norn_storage::DiskError;
use norn_storage::scrub::ScrubTarget;

use super::Core;
use crate::platform::runtime::disk;
use crate::platform::runtime::sync::{Mutex, Notify, Semaphore};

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
    /// Members whose data differed from this leader's when they were last compared.
    pub(crate) hash_mismatches: Cell<usize>,
}

impl Default for Repairs {
    fn default() -> Repairs {
        Repairs {
            scrubbing: Mutex::new(()),
            scrub_requests: Semaphore::new(SCRUB_REQUESTS_MAX),
            transfers: Arc::new(Semaphore::new(TRANSFERS_MAX)),
            restart: Notify::new(),
            scrub_now: Notify::new(),
            starts_over: Cell::new(false),
            hash_mismatches: Cell::new(0),
        }
    }
}

impl Core {
    pub(crate) fn export_failed(&self, error: &Error) {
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
            self.repairs.scrub_now.notify_one();
        }
    }

    /// Makes the node rewrite a damaged file.
    pub(crate) fn rewrite(&self, target: &ScrubTarget) {
        if let Some(recorder) = self.event_loop.stop_recording() {
            let fields = [("error", "a repair cannot be replayed".into())];
            self.log.warn("the flight recorder has stopped; the member keeps running", &fields);
            drop(recorder);
        }

        self.event_loop.node().lock_for_turn().rewrite(target);
        self.wake.notify_one();
    }

    pub(crate) fn presence(&self) -> impl Future<Output = Presence> + use<> {
        self.event_loop.with_disk(|disk| disk::PresenceCheck::new(disk).run())
    }

    /// Moves the member's files to quarantine, unless a leader has written to its log. The server
    /// must be closed.
    pub(crate) fn quarantine_if_unused(&self) -> Result<(), BootError> {
        let config = self.with_node(|node| node.config().clone());
        let inspection = Inspection::new(self.reader(), &config)?;
        self.event_loop.with_disk(|disk| inspection.quarantine_if_unused(disk, &config))
    }

    /// Gives access to the disk of a server that is closed, and whose markers are written.
    pub(crate) fn with_closed_disk<T>(&self, f: impl FnOnce(&mut disk::Disk) -> T) -> T {
        self.event_loop.with_disk(f)
    }

    /// Writes markers for the next start. The server must be closed. `is_suspect` means that a
    /// scrub found a damaged revision.
    pub(crate) fn write_restart_markers(&self, is_suspect: bool) -> Result<(), DiskError> {
        self.event_loop.with_disk(|disk| {
            // Drain the completions of the last batches.
            while norn_storage::Disk::poll(disk).is_some() {}

            self.with_node(|node| {
                if is_suspect { node.mark_store_suspect(disk) } else { node.record_failure(disk) }
            })
        })
    }
}
