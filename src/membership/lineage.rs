//! The file `member/lineage.json`: where a member's cluster comes from, and what has become of it.
//!
//! The file is optional. etcd and earlier releases neither write nor read it, and a member without
//! it only knows less.

use serde::{Deserialize, Serialize};

use crate::situation::Source;

/// The cluster that has taken the place of a member's own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Successor {
    /// Its ID.
    pub cluster: u64,
    /// The peer URLs of the server at which it was found.
    pub peer_urls: Vec<String>,
    /// A revision that it had reached. A later recovery begins above it.
    #[serde(default)]
    pub revision: i64,
}

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Lineage {
    /// The cluster that this record is about. It says nothing about any other.
    pub cluster: u64,
    /// The cluster from which it was restored or recovered.
    pub source: Option<Source>,
    /// A hash of the restored state with which the log begins.
    pub initial_state: Option<u64>,
    /// Whether `--force-new-cluster` was carried out or became needless, and is still set.
    pub has_used_force: bool,
    /// Whether Norn 0.4 has met a leader or newer data while it waited to start a new cluster. That
    /// cluster then supersedes no other.
    pub is_contested: bool,
    /// Whether the member has given up starting as a new cluster.
    pub is_expired: bool,
    /// The cluster for which this member has stopped.
    pub successor: Option<Successor>,
    /// An earlier successor, against which the operator has chosen this member's cluster.
    pub rejected: Option<u64>,
    /// Whether the cluster was recovered as a rehearsal, and so supersedes no other.
    pub is_rehearsal: bool,
    /// Whether the member has stopped, because its leader contradicts its committed entries.
    pub has_diverged: bool,
    /// Whether the member has the state `auto` or `join`. `None`: it does if its ID is a generated
    /// one.
    pub is_automatic: Option<bool>,
}

impl Lineage {
    /// The record of a cluster about which nothing is known.
    pub fn new(cluster: u64) -> Lineage {
        Lineage { cluster, ..Lineage::default() }
    }

    /// # Errors
    /// The file is corrupt.
    pub fn from_json(json: &[u8]) -> Result<Lineage, serde_json::Error> {
        serde_json::from_slice(json)
    }

    /// The contents of the file.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain data has a JSON form")
    }
}
