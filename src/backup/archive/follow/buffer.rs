//! The changes that are not in the store yet, cut into segments between revisions.
//!
//! A segment is *unchecked* until the users and roles have been compared after its last revision.
//! Only then may it be written.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::clock::{Reading, STEP_MS_MAX};
use crate::format::{
    AuthState, AuthVersion, ClockPeriod, Header, Lease, Mark, Predecessor, RecordedHash, Segment,
};
use crate::point::Timestamp;
use crate::revisions::{Attachment, LOOKUPS_MAX, Transaction};

/// Number of revisions that are compared with the cluster's before a follower resumes.
const TAIL_REVISIONS: usize = 16;
/// Maximum number of confirmations that wait for the watch. Dropping one only widens the bounds of
/// commit times.
const CONFIRMATIONS_MAX: usize = 64;
/// A session that ends records how long the cluster was idle, if that was longer than this.
const IDLE_MS_MIN: u64 = 5000;
/// A longer time between two sessions is recorded, because it may have been a jump of the clock.
const DOWNTIME_MS_MIN: u64 = 60_000;
/// Beyond this many, leases are forgotten, and looked up again when they next appear.
const KNOWN_LEASES_MAX: usize = 200_000;

pub(super) struct Buffer {
    /// The state of the log after the last buffered revision.
    header: Header,
    /// The segments that may be written, and those after them.
    checked: VecDeque<Segment>,
    unchecked: VecDeque<Segment>,
    /// The period of the clock in which the checked segments end.
    checked_period: u64,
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
    /// The size of the segments that are cut, or being written.
    cut_bytes: usize,
    /// The number of this process's clock jumps that have begun a period.
    jumps: u64,
    /// Leases whose TTL is recorded, or is in `lookups`.
    known_leases: BTreeSet<i64>,
    /// The checksum of one key of each known lease. While that key has the lease, the lease's ID
    /// cannot have been granted again.
    holders: BTreeMap<u32, i64>,
    /// Leases whose TTL is still needed, each after the revision of its first change.
    lookups: VecDeque<(i64, i64)>,
}

impl Buffer {
    pub(crate) fn new(
        header: Header,
        is_header_new: bool,
        segment_bytes: usize,
        jumps: u64,
    ) -> Buffer {
        Buffer {
            first_revision: header.last_revision + 1,
            cut_confirmed_ms: header.confirmed_ms,
            checked_period: header.clock.number,
            header,
            checked: VecDeque::new(),
            unchecked: VecDeque::new(),
            changes: Vec::new(),
            marks: Vec::new(),
            leases: Vec::new(),
            is_header_new,
            confirmations: VecDeque::new(),
            segment_bytes,
            cut_bytes: 0,
            jumps,
            known_leases: BTreeSet::new(),
            holders: BTreeMap::new(),
            lookups: VecDeque::new(),
        }
    }

    /// Compares the first reading of a session with the log. Returns whether the clock has jumped.
    pub(crate) fn resume(&mut self, now: Reading) -> bool {
        let end_ms = self.header.end_ms;
        let has_jumped = now.jumps > self.jumps || now.time.0 + STEP_MS_MAX < end_ms;
        if has_jumped {
            self.begin_period(now);
        } else if now.time.0.saturating_sub(end_ms) > DOWNTIME_MS_MIN {
            self.header.clock.paused_ms = end_ms;
            self.header.clock.resumed_ms = now.time.0;
        }
        has_jumped
    }

    pub(crate) fn jumps(&self) -> u64 {
        self.jumps
    }

    /// Records a jump of the clock. A segment has the times of only one period.
    pub(crate) fn begin_period(&mut self, now: Reading) {
        if !self.marks.is_empty() || self.header.confirmed_ms > self.cut_confirmed_ms {
            self.cut();
        }

        let number = self.header.clock.number.saturating_add(1);
        self.header.clock = ClockPeriod { number, start_ms: now.time.0, ..ClockPeriod::default() };
        self.header.end_ms = now.time.0;
        self.header.confirmed_ms = 0;
        self.cut_confirmed_ms = 0;
        self.confirmations.clear();
        self.jumps = now.jumps;
        self.is_header_new = true;
    }

    pub(crate) fn header(&self) -> &Header {
        &self.header
    }

    /// The highest revision that the cluster is known to have.
    pub(crate) fn expected_revision(&self) -> i64 {
        self.confirmations.back().map_or(self.header.last_revision, |(revision, _)| *revision)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.cut_bytes + size(&self.changes, &self.marks)
    }

    pub(crate) fn has_full_segment(&self) -> bool {
        let is_full = |next: &Segment| size(&next.changes, &next.marks) >= self.segment_bytes;
        self.checked.len() > 1 || self.checked.front().is_some_and(is_full)
    }

    pub(crate) fn has_segment(&self) -> bool {
        !self.checked.is_empty()
    }

    /// Whether anything waits for a check of the users and roles.
    pub(crate) fn needs_check(&self) -> bool {
        !self.unchecked.is_empty() || self.has_open_segment()
    }

    fn has_open_segment(&self) -> bool {
        self.is_header_new || !self.marks.is_empty()
    }

    /// Returns the number of segments that a check which begins now covers.
    pub(crate) fn begin_check(&mut self) -> usize {
        if self.has_open_segment() {
            self.cut();
        }
        self.unchecked.len()
    }

    /// Lets `count` segments be written. The first one gets the users and roles, if they have
    /// `changed`.
    pub(crate) fn finish_check(
        &mut self,
        count: usize,
        version: AuthVersion,
        mut changed: Option<AuthState>,
    ) {
        assert!(count > 0 || changed.is_none(), "a change needs a segment");

        self.header.auth_version = Some(version);
        for segment in &mut self.unchecked {
            segment.header.auth_version = Some(version);
        }

        for _ in 0..count {
            let segment = self.unchecked.pop_front().expect("the check covers existing segments");
            self.add_checked(Segment { auth: changed.take(), ..segment });
        }
    }

    /// Checks are more frequent than uploads, so their segments are joined.
    fn add_checked(&mut self, next: Segment) {
        self.checked_period = next.header.clock.number;

        let can_join = |last: &&mut Segment| {
            let bytes = size(&last.changes, &last.marks) + size(&next.changes, &next.marks);
            bytes <= self.segment_bytes
                && last.header.clock.number == next.header.clock.number
                && next.auth.is_none()
        };
        let Some(last) = self.checked.back_mut().filter(can_join) else {
            return self.checked.push_back(next);
        };

        last.header = next.header;
        last.changes = [&last.changes[..], &next.changes[..]].concat().into();
        last.marks.extend(next.marks);
        last.leases.extend(next.leases);
    }

    /// Adds the next revision, which arrived at `now`.
    pub(crate) fn push(&mut self, transaction: &Transaction, now: Timestamp) {
        let header = &mut self.header;
        let revision = transaction.revision;
        assert_eq!(revision, header.last_revision + 1, "revisions are consecutive");

        self.changes.extend_from_slice(&transaction.changes);
        header.last_revision = revision;
        header.log_bytes = header.log_bytes.saturating_add(transaction.changes.len() as u64);
        header.tail.drain(..(header.tail.len() + 1).saturating_sub(TAIL_REVISIONS));
        header.tail.push(transaction.checksum);
        header.end_ms = header.end_ms.max(now.rounded_up().0);

        // Consecutive revisions with the same times share one mark.
        let mark = Mark { revision, after_ms: header.confirmed_ms, before_ms: header.end_ms };
        match self.marks.last_mut() {
            Some(last) if mark == (Mark { revision, ..*last }) => *last = mark,
            _ => self.marks.push(mark),
        }

        while let Some((_, time)) = self.confirmations.front().filter(|(at, _)| *at <= revision) {
            let time = *time;
            self.confirmations.pop_front();
            self.confirm_at(revision, time);
        }

        for attachment in &transaction.attachments {
            self.attach(revision, *attachment);
        }
        if size(&self.changes, &self.marks) >= self.segment_bytes {
            self.cut();
        }
    }

    /// Records that a linearizable read, begun at `began`, returned `revision`.
    pub(crate) fn confirm(&mut self, revision: i64, began: Reading) {
        if began.jumps == self.jumps {
            self.confirm_at(revision, began.time);
        }
    }

    fn confirm_at(&mut self, revision: i64, time: Timestamp) {
        if revision <= self.header.last_revision {
            self.header.confirmed_ms = self.header.confirmed_ms.max(time.0);
            self.header.end_ms = self.header.end_ms.max(time.0);
        } else if self.confirmations.len() < CONFIRMATIONS_MAX {
            self.confirmations.push_back((revision, time));
        }
    }

    /// Records a compaction. It is saved with the next change.
    pub(crate) fn set_compacted(&mut self, revision: i64) {
        self.header.compacted = revision;
    }

    /// Queues the lookup of a change's lease, unless its present grant is known.
    fn attach(&mut self, revision: i64, Attachment { key, lease }: Attachment) {
        if self.holders.get(&key) == Some(&lease) {
            return;
        }

        // Two keys with one checksum only cause a needless lookup.
        if let Some(released) = self.holders.remove(&key) {
            self.known_leases.remove(&released);
        }
        if lease == 0 || self.known_leases.contains(&lease) {
            return;
        }

        let is_queued = self.look_up(revision, lease);
        if !is_queued {
            return;
        }

        if self.known_leases.len() >= KNOWN_LEASES_MAX {
            self.known_leases.clear();
            self.holders.clear();
        }
        self.known_leases.insert(lease);
        self.holders.insert(key, lease);
    }

    /// Queues the lookup of a lease that `revision` uses. Returns `false` if the queue is full.
    pub(crate) fn look_up(&mut self, revision: i64, lease: i64) -> bool {
        if self.lookups.len() >= LOOKUPS_MAX {
            return false;
        }

        self.lookups.push_back((revision, lease));
        true
    }

    /// The leases that wait for a lookup, oldest first.
    pub(crate) fn lookups(&self) -> impl Iterator<Item = i64> {
        self.lookups.iter().map(|(_, lease)| *lease)
    }

    /// Records the result of the oldest lookup. `None`: the lease has expired.
    pub(crate) fn finish_lookup(&mut self, ttl: Option<i64>) {
        let Some((revision, id)) = self.lookups.pop_front() else { return };
        if let Some(ttl) = ttl {
            self.leases.push(Lease { id, ttl, revision });
            self.is_header_new = true;
        }
    }

    /// Makes the writer add a segment, even without changes.
    pub(crate) fn force_segment(&mut self) {
        self.is_header_new = true;
    }

    pub(crate) fn set_predecessors(&mut self, predecessors: Vec<Predecessor>) {
        self.is_header_new |= self.header.predecessors != predecessors;
        self.header.predecessors = predecessors;
    }

    pub(crate) fn set_hash(&mut self, hash: RecordedHash) {
        if self.header.hash != Some(hash) {
            self.header.hash = Some(hash);
            self.is_header_new = true;
        }
    }

    /// Ends a session. Unchecked changes are dropped, and the next session fetches them again.
    pub(crate) fn close(&mut self) {
        // Without a last segment, an idle period before a disaster would look like an outage of the
        // backup.
        self.is_header_new |= self.header.confirmed_ms - self.cut_confirmed_ms > IDLE_MS_MIN;
        self.begin_check();

        let mut unchecked = std::mem::take(&mut self.unchecked).into_iter().peekable();
        while let Some(segment) = unchecked.next_if(|segment| segment.marks.is_empty()) {
            self.add_checked(segment);
        }
        for dropped in unchecked {
            self.release(&dropped);
        }

        // The next session must record a jump of the clock that only a dropped segment had.
        if self.checked_period != self.header.clock.number {
            self.jumps = self.jumps.saturating_sub(1);
        }
    }

    /// Removes the oldest checked segment. Its size counts until [`Buffer::release`].
    pub(crate) fn take(&mut self) -> Option<Segment> {
        self.checked.pop_front()
    }

    pub(crate) fn release(&mut self, segment: &Segment) {
        self.cut_bytes -= size(&segment.changes, &segment.marks);
    }

    fn cut(&mut self) {
        self.cut_bytes += size(&self.changes, &self.marks);
        self.changes.shrink_to_fit();
        self.header.leases_revision =
            self.lookups.front().map_or(self.header.last_revision, |(revision, _)| revision - 1);
        self.unchecked.push_back(Segment {
            header: self.header.clone(),
            first_revision: self.first_revision,
            changes: std::mem::take(&mut self.changes).into(),
            marks: std::mem::take(&mut self.marks),
            leases: std::mem::take(&mut self.leases),
            auth: None,
        });

        self.first_revision = self.header.last_revision + 1;
        self.cut_confirmed_ms = self.header.confirmed_ms;
        self.is_header_new = false;
    }
}

fn size(changes: &[u8], marks: &[Mark]) -> usize {
    changes.len() + size_of_val(marks)
}
