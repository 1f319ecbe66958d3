//! The file `member/lineage.json`: where a member's cluster comes from, and what has become of it.
//!
//! The file is optional. etcd neither writes nor reads it, and a member without it only knows less.

use serde::de::Error as _;
use serde::{Deserialize, Serialize};

use crate::epoch::{Epoch, EpochStart};
use crate::record::EpochRecord;

/// The bucket in which a snapshot has the record of its cluster's epochs.
pub const HISTORY_BUCKET: &str = "norn";
/// The key of that record.
pub const HISTORY_KEY: &[u8] = b"history";

/// Begins the last field of the file, which has the CRC-32C of the text before it. Releases up to
/// 0.5.0 neither write nor read it.
const CHECKSUM_FIELD: &str = r#","checksum":"#;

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
    /// How its epoch began, unless it was bootstrapped.
    #[serde(skip)]
    pub epoch_start: Option<EpochStart>,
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
    /// Whether it was recovered to run beside its source, and so supersedes no other.
    pub is_separate: bool,
    /// Whether the member has stopped, because its leader contradicts its committed entries.
    pub has_diverged: bool,
    /// Whether the member has the state `auto` or `join`. `None`: it does if its ID is a generated
    /// one.
    pub is_automatic: Option<bool>,
}

/// The file, with the stored form of the epoch's start.
#[derive(Deserialize, Serialize)]
struct File {
    #[serde(flatten)]
    lineage: Lineage,
    source: Option<EpochRecord>,
}

/// What a snapshot records. The rest of the epoch is in its data.
#[derive(Deserialize, Serialize)]
struct SnapshotRecord {
    cluster: u64,
    member: u64,
    initial_state: Option<u64>,
    earlier: Option<EpochRecord>,
}

impl Lineage {
    /// The record of a cluster about which nothing is known.
    pub fn new(cluster: u64) -> Lineage {
        Lineage { cluster, ..Lineage::default() }
    }

    /// The cluster's epoch, without what only its data shows.
    pub fn epoch(&self) -> Epoch {
        Epoch {
            cluster: Some(self.cluster).filter(|cluster| *cluster != 0),
            initial_state: self.initial_state,
            start: self.epoch_start.clone().map(Box::new),
            ..Epoch::default()
        }
    }

    /// Whether the cluster was made to run beside its source.
    pub fn is_copy(&self) -> bool {
        self.is_rehearsal || self.is_separate
    }

    /// The stored form of the epoch's start.
    pub fn record(&self) -> Option<EpochRecord> {
        self.epoch_start.as_ref().map(EpochRecord::from)
    }

    /// What a snapshot by this member records.
    ///
    /// etcd keeps the record in a cluster that `etcdutl` restores, to which it does not apply. The
    /// member's ID reveals that, because a cluster remembers the IDs of all its members.
    pub fn to_snapshot_record(&self, member: u64) -> Vec<u8> {
        let Lineage { cluster, initial_state, .. } = *self;
        let record = SnapshotRecord { cluster, member, initial_state, earlier: self.record() };

        serde_json::to_vec(&record).expect("plain data has a JSON form")
    }

    /// Reads the record of a snapshot. `has_had_member` says whether the snapshot's cluster has, or
    /// has removed, a member. `None` if the record is about another cluster, or is malformed.
    pub fn from_snapshot_record(
        json: &[u8],
        has_had_member: impl Fn(u64) -> bool,
    ) -> Option<Lineage> {
        let SnapshotRecord { cluster, member, initial_state, earlier } =
            serde_json::from_slice(json).ok()?;
        let epoch_start = earlier.map(|record| record.read(Some(cluster)));

        let lineage = Lineage { epoch_start, initial_state, ..Lineage::new(cluster) };
        (cluster != 0 && has_had_member(member)).then_some(lineage)
    }

    /// # Errors
    /// The file is corrupt.
    pub fn from_json(json: &[u8]) -> Result<Lineage, serde_json::Error> {
        let text = String::from_utf8_lossy(json);
        if let Some((fields, _)) = text.rsplit_once(CHECKSUM_FIELD)
            && text.trim_end() != with_checksum(fields)
        {
            return Err(serde_json::Error::custom("its checksum is wrong"));
        }

        let File { lineage, source } = serde_json::from_slice(json)?;
        let epoch_start = source.map(|record| record.read(Some(lineage.cluster)));
        Ok(Lineage { epoch_start, ..lineage })
    }

    /// The contents of the file.
    pub fn to_json(&self) -> Vec<u8> {
        let file = File { lineage: self.clone(), source: self.record() };
        let json = serde_json::to_string(&file).expect("plain data has a JSON form");

        with_checksum(json.strip_suffix('}').expect("it is an object")).into_bytes()
    }
}

/// Completes an object that lacks its closing brace.
fn with_checksum(fields: &str) -> String {
    format!("{fields}{CHECKSUM_FIELD}{}}}", crc32c::crc32c(fields.as_bytes()))
}
