//! Snapshots of the state. They are exported for clients and lagging members, and received from a
//! leader or taken from an etcd data directory.
//!
//! A snapshot is a single file in etcd's format. Only a large snapshot for another Norn member is
//! sent as the segments of a revision log.

pub(crate) mod continuity;
pub(crate) mod export;
mod export_pauses;
pub(crate) mod history;
pub(crate) mod import;
pub(crate) mod received;
pub(crate) mod replace;
pub(crate) mod segments;
pub(crate) mod validation;

use crate::snapshot::export::Exports;
use crate::snapshot::received::ReceivedDatabases;
use crate::snapshot::replace::Replacement;

/// Outgoing and incoming snapshots.
pub(crate) struct Snapshots {
    pub(crate) exports: Exports,
    pub(crate) received: ReceivedDatabases,
    /// The next state, being built from a received database.
    pub(crate) replacement: Option<Replacement>,
}

impl Snapshots {
    pub(crate) fn new(received: ReceivedDatabases) -> Snapshots {
        Snapshots { exports: Exports::default(), received, replacement: None }
    }
}
