//! The changes that are not in the store yet, cut into segments between revisions.

use std::collections::VecDeque;

use super::revisions::Transaction;
use crate::format::{Header, Lease, Mark, RecordedHash, Segment};
use crate::point::Timestamp;

/// Number of revisions that are compared with the cluster's before a follower resumes.
const TAIL_REVISIONS: usize = 16;
/// Maximum number of confirmations that wait for the watch. Dropping one only widens the bounds of
/// commit times.
const CONFIRMATIONS_MAX: usize = 64;
/// A session that ends records how long the cluster was idle, if that was longer than this.
const IDLE_MS_MIN: u64 = 5000;

pub(super) struct Buffer {
    /// The state of the log after the last buffered revision.
    header: Header,
    full: VecDeque<Segment>,
    /// The parts of the open segment.
    first_revision: i64,
    changes: Vec<u8>,
    marks: Vec<Mark>,
    leases: Vec<Lease>,
    /// Whether the open segment must be written even without changes.
    is_header_new: bool,
    /// `confirmed_ms` of the last segment that was cut.
    cut_confirmed_ms: u64,
    /// Revisions that the cluster had at some time, and that the watch has yet to deliver.
    confirmations: VecDeque<(i64, Timestamp)>,
    segment_bytes: usize,
    /// The size of the segments that are full or being written.
    cut_bytes: usize,
}

impl Buffer {
    pub fn new(header: Header, is_header_new: bool, segment_bytes: usize) -> Buffer {
        Buffer {
            first_revision: header.last_revision + 1,
            cut_confirmed_ms: header.confirmed_ms,
            header,
            full: VecDeque::new(),
            changes: Vec::new(),
            marks: Vec::new(),
            leases: Vec::new(),
            is_header_new,
            confirmations: VecDeque::new(),
            segment_bytes,
            cut_bytes: 0,
        }
    }

    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The highest revision that the cluster is known to have.
    pub fn expected_revision(&self) -> i64 {
        self.confirmations.back().map_or(self.header.last_revision, |(revision, _)| *revision)
    }

    pub fn bytes(&self) -> usize {
        self.cut_bytes + size(&self.changes, &self.marks)
    }

    pub fn has_full_segment(&self) -> bool {
        !self.full.is_empty()
    }

    pub fn has_segment(&self) -> bool {
        self.has_full_segment() || self.is_header_new || !self.marks.is_empty()
    }

    /// Adds the next revision, which arrived at `now`.
    pub fn push(&mut self, transaction: &Transaction, now: Timestamp) {
        let (header, revision) = (&mut self.header, transaction.revision);
        assert_eq!(revision, header.last_revision + 1, "revisions are consecutive");
        self.changes.extend_from_slice(&transaction.changes);
        header.last_revision = revision;
        header.log_bytes = header.log_bytes.saturating_add(transaction.changes.len() as u64);
        header.tail.drain(..(header.tail.len() + 1).saturating_sub(TAIL_REVISIONS));
        header.tail.push(transaction.checksum);
        header.end_ms = header.end_ms.max(now.rounded_up().0);
        let mark = Mark { revision, after_ms: header.confirmed_ms, before_ms: header.end_ms };
        match self.marks.last_mut() {
            Some(last) if mark == (Mark { revision, ..*last }) => *last = mark,
            _ => self.marks.push(mark),
        }
        while let Some((_, time)) = self.confirmations.front().filter(|(at, _)| *at <= revision) {
            let time = *time;
            self.confirmations.pop_front();
            self.confirm(revision, time);
        }
        if size(&self.changes, &self.marks) >= self.segment_bytes {
            self.cut();
        }
    }

    /// Records that a linearizable read, begun at `time`, returned `revision`.
    pub fn confirm(&mut self, revision: i64, time: Timestamp) {
        if revision <= self.header.last_revision {
            self.header.confirmed_ms = self.header.confirmed_ms.max(time.0);
            self.header.end_ms = self.header.end_ms.max(time.0);
        } else if self.confirmations.len() < CONFIRMATIONS_MAX {
            self.confirmations.push_back((revision, time));
        }
    }

    /// Records a compaction. It is saved with the next change.
    pub fn set_compacted(&mut self, revision: i64) {
        self.header.compacted = revision;
    }

    pub fn add_lease(&mut self, lease: Lease) {
        self.leases.push(lease);
        self.is_header_new = true;
    }

    pub fn set_hash(&mut self, hash: RecordedHash) {
        self.is_header_new |= self.header.hash.replace(hash) != Some(hash);
    }

    /// Prepares the last segment of a session. Without it, an idle period before a disaster would
    /// look like an outage of the backup.
    pub fn close(&mut self) {
        self.is_header_new |= self.header.confirmed_ms - self.cut_confirmed_ms > IDLE_MS_MIN;
    }

    /// Removes the oldest segment. Its size counts until [`Buffer::release`].
    pub fn take(&mut self) -> Option<Segment> {
        if !self.has_full_segment() && self.has_segment() {
            self.cut();
        }
        self.full.pop_front()
    }

    pub fn release(&mut self, segment: &Segment) {
        self.cut_bytes -= size(&segment.changes, &segment.marks);
    }

    fn cut(&mut self) {
        self.cut_bytes += size(&self.changes, &self.marks);
        self.changes.shrink_to_fit();
        self.full.push_back(Segment {
            header: self.header.clone(),
            first_revision: self.first_revision,
            changes: std::mem::take(&mut self.changes).into(),
            marks: std::mem::take(&mut self.marks),
            leases: std::mem::take(&mut self.leases),
        });
        self.first_revision = self.header.last_revision + 1;
        self.cut_confirmed_ms = self.header.confirmed_ms;
        self.is_header_new = false;
    }
}

fn size(changes: &[u8], marks: &[Mark]) -> usize {
    changes.len() + size_of_val(marks)
}
