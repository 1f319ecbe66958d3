//! Where a store comes from, which decides how much its hash counts.
//!
//! etcd's database has no checksums, so an imported store is compared before it is served or sent.
//! A snapshot copies any damage, so a copy is no witness until all members have the same data.

use std::cell::Cell;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use norn_knobs::sometimes;
use norn_node::{Inspection, Method, Node};
use norn_storage::{Disk, DiskError, FileName};
use serde::{Deserialize, Serialize};

use super::Core;
use crate::platform::runtime::sync::watch;
use crate::platform::runtime::time;
use crate::record_file::RecordFile;

/// Time in which a leader with a quorum of current members completes a barrier.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a sender that waits for a comparison checks that one is still possible.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
struct Facts {
    /// The store comes from etcd's database, and no comparison has confirmed it.
    is_import: bool,
    /// The store has been copied from a peer, or to a peer while it was such an import.
    is_copy: bool,
}

pub(crate) struct Provenance {
    file: RecordFile<Facts>,
    /// The number of copies that this process has begun to receive or to send.
    copies: Cell<u64>,
    /// Whether an import has been compared as far as its peers could be asked.
    is_compared: watch::Sender<bool>,
}

impl Provenance {
    /// Records what the start is about to do with the store, before it does so.
    ///
    /// # Errors
    /// The disk fails. A full one is no error, because it must not prevent a start.
    pub(crate) fn record_start(
        disk: &mut impl Disk,
        data_dir: &Path,
        file: FileName,
        inspection: &Inspection,
    ) -> Result<Provenance, DiskError> {
        // A member whose record is damaged is no witness.
        let initial = |is_damaged| Facts { is_import: false, is_copy: is_damaged };
        let mut file = RecordFile::read(disk, data_dir, file, initial);

        file.update(|facts| {
            facts.is_import |= inspection.takes_over_from_etcd();
            facts.is_copy |= inspection.copies_peer();
        });

        let facts = *file.get();
        if facts != Facts::default() {
            match file.save_at_start(disk) {
                Err(DiskError::NoSpace { .. }) => {}
                saved => saved?,
            }
        }
        Ok(Provenance {
            file,
            copies: Cell::new(0),
            is_compared: watch::Sender::new(!facts.is_import),
        })
    }

    pub(crate) fn is_import(&self) -> bool {
        self.file.get().is_import
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.file.get().is_copy
    }

    /// A number that changes whenever earlier comparisons become void.
    pub(crate) fn copies(&self) -> u64 {
        self.copies.get()
    }

    /// Records that the store is about to be copied.
    ///
    /// # Errors
    /// The record is not durable.
    pub(crate) async fn record_copy(&self) -> Result<(), Box<dyn Error>> {
        self.copies.set(self.copies.get() + 1);
        self.file.update(|facts| facts.is_copy = true);

        self.file.save().await
    }

    /// Records a comparison that has confirmed the store. If `is_unanimous`, all members have the
    /// same data, so they can differ only independently from now on.
    pub(crate) async fn record_confirmation(&self, is_unanimous: bool) {
        let before = *self.file.get();
        let after = Facts { is_import: false, is_copy: before.is_copy && !is_unanimous };

        if after != before {
            self.file.update(|facts| *facts = after);

            // After a failure, the next start only compares again.
            let _ = self.file.save().await;
        }
    }

    pub(crate) fn set_compared(&self) {
        self.is_compared.send_replace(true);
    }

    /// Completes once an imported store has been compared, or its peers cannot be asked.
    pub(crate) async fn wait_until_compared(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.is_compared.subscribe().wait_for(|is_compared| *is_compared).await;
    }
}

/// Waits until the store may be sent to a peer. Returns false if a majority contradicts it.
pub(crate) async fn prepare_to_send(core: &Core) -> bool {
    let provenance = &core.repairs.provenance;
    if !provenance.is_import() {
        return true;
    }

    // Without a barrier no quorum could be asked, and the cluster may need the recipient for one.
    let has_quorum = async || {
        let barrier = core.call(Method::Barrier, Bytes::new());
        matches!(time::timeout(BARRIER_TIMEOUT, barrier).await, Ok(Ok(_)))
    };
    while !*provenance.is_compared.borrow() && has_quorum().await {
        let _ = time::timeout(RECHECK_INTERVAL, provenance.wait_until_compared()).await;
    }

    if core.with_node(Node::is_contradicted) {
        return false;
    }
    if provenance.is_import() {
        sometimes!("an imported store is sent before a comparison has confirmed it");

        // A recipient that runs etcd cannot say that it has a copy. One that runs Norn does, so a
        // failure here is no reason to keep a quorum from forming.
        let _ = provenance.record_copy().await;
    }
    true
}
