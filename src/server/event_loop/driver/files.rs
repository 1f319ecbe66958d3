//! What repairs and a shutdown do to the member's files, between the turns of the event loop.

use norn_files::lock::Presence;
use norn_node::{BootError, Inspection};
use norn_storage::scrub::ScrubTarget;
use norn_storage::{DiskError, DiskReader};

use super::EventLoop;
use crate::log::Log;
use crate::platform::runtime::disk::PresenceCheck;

impl EventLoop {
    /// Makes the node rewrite a damaged file.
    pub(crate) fn rewrite(&self, target: &ScrubTarget, log: &Log) {
        if let Some(recorder) = self.stop_recording() {
            let fields = [("error", "a repair cannot be replayed".into())];
            log.warn("the flight recorder has stopped; the member keeps running", &fields);
            drop(recorder);
        }

        self.node.lock_for_turn().rewrite(target);
        self.wake.notify_one();
    }

    /// Checks that the member's directories are still the ones that it has opened.
    pub(crate) fn presence(&self) -> impl Future<Output = Presence> + use<> {
        self.with_disk(|disk| PresenceCheck::new(disk).run())
    }

    /// Moves the member's files to quarantine, unless a leader has written to its log. The server
    /// must be closed.
    pub(crate) fn quarantine_if_unused(&self) -> Result<(), BootError> {
        let config = self.node.read(|node| node.config().clone());
        let inspection = Inspection::new(DiskReader::new(self.reader()), &config)?;
        self.with_disk(|disk| inspection.quarantine_if_unused(disk, &config))
    }

    /// Writes markers for the next start. The server must be closed. `is_suspect` means that a
    /// scrub found a damaged revision.
    pub(crate) fn write_restart_markers(&self, is_suspect: bool) -> Result<(), DiskError> {
        self.with_disk(|disk| {
            // Drain the completions of the last batches.
            while norn_storage::Disk::poll(disk).is_some() {}

            self.node.read(|node| {
                if is_suspect { node.mark_store_suspect(disk) } else { node.record_failure(disk) }
            })
        })
    }
}
