//! The manifest of a snapshot. It is written after the chunks, and makes the snapshot usable.

use bytes::Bytes;
use norn_mvcc::Revision;
use prost::Message;

use super::auth::AuthVersion;
use super::defect::Defect;
use super::envelope::Digest;
use super::segment::RecordedHash;

/// The payload of a manifest.
#[derive(Clone, PartialEq, Message)]
pub struct Manifest {
    /// The random ID of the timeline.
    #[prost(fixed64, tag = "1")]
    pub(crate) timeline_id: u64,
    #[prost(fixed64, tag = "2")]
    pub(crate) cluster_id: u64,
    /// The revision of the snapshot, as read from its content.
    #[prost(int64, tag = "3")]
    pub(crate) revision: i64,
    /// A time at which `revision` had been committed.
    #[prost(uint64, tag = "4")]
    pub(crate) time_ms: u64,
    /// The checksum of the anchor segment.
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) anchor_digest: Bytes,
    /// `log_bytes` of the anchor segment.
    #[prost(uint64, tag = "6")]
    pub(crate) log_bytes: u64,
    /// The length of the snapshot: the sum of the chunks' payloads.
    #[prost(uint64, tag = "7")]
    pub(crate) bytes: u64,
    /// The checksums of the chunks, concatenated.
    #[prost(bytes = "bytes", tag = "8")]
    pub(crate) chunk_digests: Bytes,
    #[prost(bool, tag = "9")]
    pub(crate) auth_enabled: bool,
    #[prost(uint64, tag = "10")]
    pub(crate) auth_revision: u64,
    /// The period of the clock to which `time_ms` belongs.
    #[prost(uint64, tag = "11")]
    pub(crate) clock_period: u64,
    /// `time_ms` on the timeline's steady clock. 0: written by release 0.1.0.
    #[prost(uint64, tag = "12")]
    pub(crate) steady_ms: u64,
    /// The cluster's HashKV at `revision`, unless it could not be read.
    #[prost(message, optional, tag = "13")]
    pub(crate) hash: Option<RecordedHash>,
    /// The members' peer URLs just before the snapshot, sorted. Empty: they could not be read, or
    /// it was written by release 0.4.0 or earlier.
    #[prost(string, repeated, tag = "14")]
    pub(crate) peer_urls: Vec<String>,
    /// The other cluster from which this one was recovered. 0: there is none, or it is unknown.
    #[prost(fixed64, tag = "15")]
    pub(crate) source_cluster_id: u64,
    /// The last revision of that cluster that the recovery has kept.
    #[prost(int64, tag = "16")]
    pub(crate) source_revision: i64,
    /// Whether `nornutl recover` has made this cluster from that one, as opposed to a restore.
    #[prost(bool, tag = "17")]
    pub(crate) is_recovered: bool,
}

impl Manifest {
    /// Decodes and validates a payload.
    ///
    /// # Errors
    /// The payload is not a manifest.
    pub fn parse(payload: Bytes) -> Result<Manifest, Defect> {
        let is_valid = |manifest: &Manifest| {
            (1..=Revision::MAIN_MAX).contains(&manifest.revision)
                && manifest.anchor_digest.len() == size_of::<Digest>()
                && !manifest.chunk_digests.is_empty()
                && manifest.chunk_digests.len().is_multiple_of(size_of::<Digest>())
        };
        let manifest = Manifest::decode(payload).ok().filter(is_valid);
        manifest.ok_or(Defect::Corrupt("it is not a valid manifest"))
    }

    /// The snapshot's time on the steady clock, which begins where the wall clock was.
    pub(crate) fn steady_time(&self) -> u64 {
        if self.steady_ms == 0 { self.time_ms } else { self.steady_ms }
    }

    pub(crate) fn auth_version(&self) -> AuthVersion {
        AuthVersion { revision: self.auth_revision, is_enabled: self.auth_enabled }
    }

    /// The index and checksum of each chunk.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = (u32, &[u8])> {
        (0..).zip(self.chunk_digests.chunks(size_of::<Digest>()))
    }
}
