//! A segment of the log: whole, consecutive revisions, and what is known about their times.

use bytes::{Buf as _, Bytes};
use norn_mvcc::{KeyValue, Revision};
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};

use super::auth::{AuthState, AuthVersion};
use super::defect::Defect;
use super::name::SEQUENCE_MAX;

/// Flags in the low bits of a change's length prefix.
const TOMBSTONE: u64 = 1;
const STARTS_REVISION: u64 = 2;
const FLAG_BITS: u32 = 2;

/// The payload of a segment.
#[derive(Clone, PartialEq, Message)]
pub struct Segment {
    #[prost(message, required, tag = "1")]
    pub(crate) header: Header,
    /// The revision of the first change. Without changes, it is `last_revision + 1`.
    #[prost(int64, tag = "2")]
    pub(crate) first_revision: i64,
    /// The records, as [`put_change`] encodes them.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) changes: Bytes,
    /// The commit times of all revisions, in ascending order.
    #[prost(message, repeated, tag = "4")]
    pub(crate) marks: Vec<Mark>,
    /// Leases that changes in this segment or an earlier one refer to.
    #[prost(message, repeated, tag = "5")]
    pub(crate) leases: Vec<Lease>,
    /// The users and roles, if they have changed. They were read after all changes in this segment.
    #[prost(message, optional, tag = "6")]
    pub(crate) auth: Option<AuthState>,
}

/// The state of the log after a segment. It is all that a follower needs to resume.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Header {
    /// The random ID of the timeline, which tells it from those of other archives.
    #[prost(fixed64, tag = "1")]
    pub timeline_id: u64,
    #[prost(fixed64, tag = "2")]
    pub cluster_id: u64,
    /// The random ID of the writing process, so that two writers never produce equal bytes.
    #[prost(fixed64, tag = "3")]
    pub writer_id: u64,
    /// The checksum of the previous segment. Empty in the first one.
    #[prost(bytes = "vec", tag = "4")]
    pub previous_digest: Vec<u8>,
    /// The first segment after the last gap.
    #[prost(uint64, tag = "5")]
    pub run_start: u64,
    #[prost(int64, tag = "6")]
    pub last_revision: i64,
    /// The log has every revision that was committed before this time.
    #[prost(uint64, tag = "7")]
    pub confirmed_ms: u64,
    /// The latest time in the log. It never decreases within a period of the clock.
    #[prost(uint64, tag = "8")]
    pub end_ms: u64,
    /// The CRC-32C of the changes of each of the last revisions, up to `last_revision`.
    #[prost(fixed32, repeated, tag = "9")]
    pub tail: Vec<u32>,
    /// The cluster's compacted revision. 0: none.
    #[prost(int64, tag = "10")]
    pub compacted: i64,
    /// The most recent HashKV.
    #[prost(message, optional, tag = "11")]
    pub hash: Option<RecordedHash>,
    /// The total length of the changes in the timeline.
    #[prost(uint64, tag = "12")]
    pub log_bytes: u64,
    /// An upper bound of the cluster's revision minus its Raft index. An entry makes at most one
    /// revision, so only a restore increases that.
    #[prost(sint64, tag = "13")]
    pub revision_offset: i64,
    /// The period to which all times in this segment belong.
    #[prost(message, required, tag = "14")]
    pub clock: ClockPeriod,
    /// The timeline's steady clock. It advances with a follower's monotonic clock, and stops while
    /// none runs, so it never overstates an age. 0: written by release 0.1.0.
    #[prost(uint64, tag = "15")]
    pub steady_ms: u64,
    /// The log has the TTLs for all revisions up to this one. 0: written by release 0.1.0.
    #[prost(int64, tag = "16")]
    pub leases_revision: i64,
    /// The timelines that this one has replaced.
    #[prost(message, repeated, tag = "17")]
    pub predecessors: Vec<Predecessor>,
    /// The version that the users and roles had after `last_revision`. `None`: it was not read yet,
    /// or the segment was written by release 0.5.0 or earlier.
    #[prost(message, optional, tag = "18")]
    pub auth_version: Option<AuthVersion>,
    /// The segment that has the users and roles of that version. 0: only snapshots have them.
    #[prost(uint64, tag = "19")]
    pub auth_segment: u64,
}

impl Header {
    /// Whether release 0.1.0 has written it, which recorded no predecessors.
    pub(crate) fn is_of_first_release(&self) -> bool {
        self.steady_ms == 0
    }

    /// The last revision whose leases need no lookup.
    pub(crate) fn looked_up_revision(&self) -> i64 {
        match self.leases_revision {
            ..=0 => self.last_revision,
            revision => revision.min(self.last_revision),
        }
    }
}

/// A part of the log during which no jump of the wall clock was detected.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct ClockPeriod {
    /// The number of jumps before it.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Its first segment. 0 in the first period.
    #[prost(uint64, tag = "2")]
    pub first_segment: u64,
    #[prost(uint64, tag = "3")]
    pub start_ms: u64,
    /// The readings before and after the last long downtime, which may have been a jump. 0: none.
    #[prost(uint64, tag = "4")]
    pub paused_ms: u64,
    #[prost(uint64, tag = "5")]
    pub resumed_ms: u64,
}

/// A timeline that had ended when another one began.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Predecessor {
    #[prost(uint32, tag = "1")]
    pub timeline: u32,
    /// Its last segment then. A later one shows that its cluster still runs, and voids this entry.
    #[prost(uint64, tag = "2")]
    pub last_segment: u64,
    /// Whether the content proved that the new timeline descends from it. If not, a restore warns.
    #[prost(bool, tag = "3")]
    pub is_proven: bool,
    /// Its random ID, since a number is used again if its timeline is deleted. 0: unknown.
    #[prost(fixed64, tag = "4")]
    pub timeline_id: u64,
}

/// The revisions after the previous mark, up to `revision`, were committed between two times.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Mark {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    #[prost(uint64, tag = "2")]
    pub after_ms: u64,
    #[prost(uint64, tag = "3")]
    pub before_ms: u64,
}

/// A lease, with the TTL in seconds that it was granted with.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// The TTL applies from this revision on, because an ID may be granted again. 0: not recorded.
    #[prost(int64, tag = "3")]
    pub revision: i64,
}

/// A response to HashKV. The hash depends on both revisions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct RecordedHash {
    /// The last revision that it covers.
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// The revision at which the cluster was compacted.
    #[prost(sint64, tag = "2")]
    pub compact_revision: i64,
    /// The result.
    #[prost(fixed32, tag = "3")]
    pub hash: u32,
}

impl Segment {
    /// Decodes and validates a payload.
    ///
    /// # Errors
    /// The payload is not a segment, or its changes are not those of its revisions.
    pub fn parse(payload: Bytes) -> Result<Segment, Defect> {
        let segment = Segment::decode(payload).ok().filter(Segment::is_valid);
        segment.ok_or(Defect::Corrupt("it is not a valid segment"))
    }

    /// The changes: revision, whether it is a tombstone, and the `KeyValue` as etcd stores it.
    pub fn changes(&self) -> impl Iterator<Item = (Revision, bool, Bytes)> + use<> {
        Changes::new(self.first_revision, self.changes.clone())
    }

    fn is_valid(&self) -> bool {
        let Segment { header, first_revision, marks, .. } = self;
        let last = header.last_revision;
        if !(1..=Revision::MAIN_MAX).contains(&last)
            || !(2..=last + 1).contains(first_revision)
            || !(1..=SEQUENCE_MAX).contains(&header.run_start)
            || !(1..=last).contains(&(header.tail.len() as i64))
        {
            return false;
        }

        let mut changes = Changes::new(*first_revision, self.changes.clone());
        let are_records_valid = changes.all(|(revision, is_tombstone, record)| {
            let expected = if is_tombstone { 0 } else { revision.main };
            revision.main >= *first_revision
                && KeyValue::decode(&record).is_ok_and(|kv| {
                    kv.mod_revision == expected && (0..=Revision::MAIN_MAX).contains(&kv.version)
                })
        });

        are_records_valid
            && changes.rest.is_empty()
            && changes.revision.main == last
            && marks.is_sorted_by(|a, b| a.revision < b.revision && a.before_ms <= b.before_ms)
            && marks.first().is_none_or(|mark| mark.revision >= *first_revision)
            && marks.last().map_or(first_revision - 1, |mark| mark.revision) == last
    }
}

/// Appends a record: a varint with its length and two flags, and its bytes.
pub(crate) fn put_change(out: &mut Vec<u8>, is_first: bool, is_tombstone: bool, record: &[u8]) {
    let flags = u64::from(is_first) * STARTS_REVISION + u64::from(is_tombstone) * TOMBSTONE;
    encode_varint((record.len() as u64) << FLAG_BITS | flags, out);
    out.extend_from_slice(record);
}

/// Decodes the output of [`put_change`]. It stops before malformed bytes.
pub(crate) struct Changes {
    rest: Bytes,
    revision: Revision,
}

impl Changes {
    pub(crate) fn new(first_revision: i64, encoded: Bytes) -> Changes {
        Changes { rest: encoded, revision: Revision::new(first_revision - 1, 0) }
    }
}

impl Iterator for Changes {
    type Item = (Revision, bool, Bytes);

    fn next(&mut self) -> Option<Self::Item> {
        let mut unread = &self.rest[..];
        let prefix = decode_varint(&mut unread).ok()?;
        let len = usize::try_from(prefix >> FLAG_BITS).ok().filter(|len| *len <= unread.len())?;
        let prefix_bytes = self.rest.len() - unread.len();
        self.rest.advance(prefix_bytes);

        let Revision { main, sub } = self.revision;
        self.revision = match prefix & STARTS_REVISION {
            0 => Revision::new(main, sub + 1),
            _ => Revision::new(main + 1, 0),
        };
        Some((self.revision, prefix & TOMBSTONE != 0, self.rest.split_to(len)))
    }
}
