//! Catch-up from the WAL: a leader reads the entries that it has trimmed from memory, for members
//! that would otherwise need a snapshot.
//!
//! The WAL is retained by each member's position, within a limit:
//!
//! | member | segments that are retained for it |
//! |---|---|
//! | was sent a snapshot, and has not caught up since | as many bytes as the database, or 256 MiB |
//! | any other | a quarter of the database |
//!
//! Beyond its limit, or if the disk is nearly full, a member gets a snapshot. So does any member of
//! a small database, as in etcd.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_knobs::{Knob, sometimes};
use norn_raft::{
    Entry, Index, Message, MessageKind, NodeId, Progress, ProgressState, RawNode, codec,
};
use norn_storage::DiskReader;
use norn_storage::wal::{WalCursor, WalEntry, WalError, WalRead};
use serde::{Deserialize, Serialize};

use crate::Time;
use crate::log::Log;
use crate::peers::health::Report;
use crate::turn::Turn;

/// Minimum bytes of the WAL that may be retained for a member that was sent a snapshot. A small
/// database is sent within seconds, in which clients write less than this.
const AFTER_SNAPSHOT_BYTES_MIN: Knob<u64> = Knob::new(256 << 20, 50_000..=500_000);
/// For a member that was not sent a snapshot, one byte of WAL is retained per this many bytes of
/// the database. Replaying that much takes about as long as a snapshot.
const DATABASE_TO_WAL_RATIO: u64 = 4;
/// Minimum bytes of the WAL for such a member. Only a simulation has one: a quarter of its tiny
/// database is less than a segment.
const ANY_MEMBER_BYTES_MIN: Knob<u64> = Knob::new(0, 8_000..=30_000);
/// Reads per member and turn. Four fill a turn's bytes with messages of the usual size.
const READS_PER_TURN_MAX: u64 = 4;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WalCatchUp {
    /// The members that were sent a snapshot and have not caught up.
    after_snapshot: BTreeMap<NodeId, SentSnapshot>,
    readers: BTreeMap<NodeId, WalReader>,
    /// Entries up to this one are never read from the WAL.
    unreadable_up_to: Index,
    /// Number of the newest segments that some member needs.
    needed_segments: usize,
    /// Whether every read of the last step has missed the page cache.
    is_blocked: bool,
    /// Entries that were read and sent since the start.
    pub(crate) entries_sent: u64,
    /// Reads since the start that have failed for another reason than a purge.
    pub(crate) read_errors: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct SentSnapshot {
    index: Index,
    /// Whether the member has installed the snapshot. Until then, it accepts only the entries that
    /// fit its memory.
    is_installed: bool,
}

/// The state of reading the WAL for one member.
#[derive(Debug, Default, Serialize, Deserialize)]
struct WalReader {
    /// Cursors at or before the entries with these indexes. There is one for each message in
    /// flight, so that a retransmission does not search its segment again.
    cursors: BTreeMap<Index, WalCursor>,
}

/// Why the WAL cannot serve an entry.
#[derive(Debug)]
enum ReadError {
    Purged,
    Wal(WalError),
    Malformed(codec::CodecError),
}

impl WalCatchUp {
    /// Creates the state for a log that ends at `last_index` at startup.
    ///
    /// The entries up to there are not served. etcd's `--force-new-cluster` overwrites entries
    /// without a new term, so their term would not tell them from their predecessors in the WAL.
    pub(crate) fn new(last_index: Index) -> WalCatchUp {
        WalCatchUp {
            after_snapshot: BTreeMap::new(),
            readers: BTreeMap::new(),
            // An older server must never get the first entry: see `admits_older_servers`.
            unreadable_up_to: last_index.max(Index(1)),
            needed_segments: 0,
            is_blocked: false,
            entries_sent: 0,
            read_errors: 0,
        }
    }

    /// The number of segments that a purge must keep, where 0 means all.
    pub(crate) fn segments_to_keep(&self, turn: &Turn, has_space: bool) -> usize {
        match turn.config.wals_max {
            configured @ 1.. if has_space => configured.max(self.needed_segments),
            configured => configured,
        }
    }

    /// Decides which entries raft may ask for, and which segments are needed for them.
    pub(crate) fn update_retention(&mut self, turn: &Turn, log: &mut Log, database_bytes: u64) {
        self.track_snapshots(&log.raft);

        // The index after which the newest `bytes` of the WAL can serve entries.
        let oldest_within = |bytes: u64| {
            let segments = usize::try_from(bytes / turn.config.wal_segment_bytes);
            let index = log.wal.index_before_newest(segments.unwrap_or(usize::MAX))?;
            Some(Index(index).max(self.unreadable_up_to))
        };
        let usual_bytes = database_bytes / DATABASE_TO_WAL_RATIO;
        let for_any_member = oldest_within(usual_bytes.max(ANY_MEMBER_BYTES_MIN.get()));
        // Allow two more segments: the oldest may have only one entry that is needed, and the
        // newest may be empty.
        let partial_bytes = 2 * turn.config.wal_segment_bytes;
        let limit =
            oldest_within(database_bytes.max(AFTER_SNAPSHOT_BYTES_MIN.get()) + partial_bytes);

        // A member that was sent a snapshot may reach further back, up to `limit`.
        let recovering = positions(&log.raft)
            .filter(|(member, _)| self.after_snapshot.contains_key(member))
            .map(|(_, position)| position)
            .filter(|position| limit <= Some(*position));
        let archived_after = recovering.chain(for_any_member).min();

        let served = positions(&log.raft).map(|(_, position)| position);
        let is_served = |position: &Index| archived_after.is_some_and(|after| after <= *position);
        let oldest = served.filter(is_served).min();
        self.needed_segments = oldest.map_or(0, |oldest| log.wal.segment_count_from(oldest.0));
        log.raft.set_archived_after(archived_after);
    }

    /// Learns from a heartbeat response whether its sender has installed its snapshot.
    pub(crate) fn observe(&mut self, raft: &RawNode, message: &Message) {
        let Some(snapshot) = self.after_snapshot.get_mut(&message.from) else { return };
        let Some(report) = Report::read(message) else { return };

        let has_snapshot = progress_of(raft, message.from)
            .is_some_and(|progress| progress.matched >= snapshot.index);
        snapshot.is_installed = has_snapshot && !report.is_installing;
    }

    /// Whether a message acknowledges entries from before a snapshot that its sender has received
    /// since. Raft must not see it:
    ///
    /// 1. A follower's slow disk delays an acknowledgement, and the leader sends it a snapshot.
    /// 2. The transfer ends, and raft probes the follower at the snapshot's index.
    /// 3. The acknowledgement ends that probe. Raft continues from the older index, and so sends a
    ///    second snapshot.
    ///
    /// A follower that has lost the snapshot rejects the probe, and raft does see that.
    pub(crate) fn is_outdated_ack(&self, raft: &RawNode, message: &Message) -> bool {
        let is_ack = message.kind == MessageKind::AppResp && !message.reject;
        let Some(snapshot) = self.after_snapshot.get(&message.from) else { return false };

        let is_delivered = |progress: &Progress| {
            progress.state == ProgressState::Probe && position(progress) >= snapshot.index
        };
        is_ack
            && message.term == raft.term()
            && message.index < snapshot.index
            && progress_of(raft, message.from).is_some_and(is_delivered)
    }

    /// Tracks each member from the start of its snapshot until that has failed, or until the
    /// member has installed it and can continue from memory. A lost connection changes nothing.
    fn track_snapshots(&mut self, raft: &RawNode) {
        let trimmed = raft.storage().first_index().prev();

        for (member, progress) in followers(raft) {
            if progress.state == ProgressState::Snapshot {
                let snapshot =
                    SentSnapshot { index: progress.pending_snapshot, is_installed: false };
                self.after_snapshot.insert(member, snapshot);
            }
        }

        self.after_snapshot.retain(|member, snapshot| {
            let Some(progress) = progress_of(raft, *member) else { return false };
            let has_failed = position(progress) < snapshot.index;
            let has_caught_up = snapshot.is_installed && progress.matched >= trimmed;
            !has_failed && !has_caught_up
        });
        self.readers.retain(|member, _| {
            progress_of(raft, *member).is_some_and(|progress| progress.matched < trimmed)
        });
    }

    /// When the next step is due. `None` if no member is waiting for entries from the WAL.
    pub(crate) fn due(&self, turn: &Turn, raft: &RawNode) -> Option<Time> {
        let is_wanted = waiting_members(raft).next().is_some();

        // After a page cache miss, wait a millisecond. The host starts a turn sooner if the
        // prefetch completes.
        (is_wanted && !turn.is_failed).then(|| turn.now + u64::from(self.is_blocked))
    }

    /// Reads the next entries for each member that is ready for them, and passes them to raft.
    pub(crate) fn step(&mut self, turn: &mut Turn, log: &mut Log, disk: &DiskReader) {
        let members: Vec<NodeId> = waiting_members(&log.raft).collect();
        // Read as many bytes for each member as it would be sent from memory in one turn.
        let messages = turn.config.limits.turn_bytes.div_ceil(turn.config.message_bytes_max.max(1));
        let mut has_missed = false;
        let mut has_advanced = false;

        for member in members {
            for _ in 0..messages.clamp(1, READS_PER_TURN_MAX) {
                let wanted = log.raft.wanted_from_archive(member);
                let Some(first) = wanted.filter(|first| *first > self.unreadable_up_to) else {
                    break;
                };
                if !self.send_next(turn, log, disk, member, first) {
                    has_missed = true;
                    break;
                }
                has_advanced = true;
            }
        }

        self.is_blocked = has_missed && !has_advanced;
    }

    /// Reads one message's entries from `first` on, and passes them to raft. Returns false if the
    /// read has missed the page cache. After an error, entries up to `first` are not read again.
    fn send_next(
        &mut self,
        turn: &mut Turn,
        log: &mut Log,
        disk: &DiskReader,
        member: NodeId,
        first: Index,
    ) -> bool {
        debug_assert!(first > self.unreadable_up_to, "entry {first} must not be read from the WAL");

        let matched = progress_of(&log.raft, member).expect("a follower wants the entries").matched;
        let reader = self.readers.entry(member).or_default();
        reader.forget_up_to(matched, turn.config.limits.inflight_messages);

        match reader.read(log, disk, first, turn.config.message_bytes_max) {
            Ok(None) => return false,
            Ok(Some(entries)) if entries.is_empty() => {}
            Ok(Some(entries)) => {
                self.entries_sent += entries.len() as u64;
                log.raft.send_archived(member, entries);
            }
            Err(error) => {
                sometimes!(
                    "a catch-up finds its segment purged",
                    matches!(error, ReadError::Purged)
                );
                let fields = vec![("member-id", member.to_string()), ("error", error.to_string())];
                turn.warn(
                    "cannot read old entries from the write-ahead log; the member gets a snapshot",
                    fields,
                );
                self.read_errors += u64::from(!matches!(error, ReadError::Purged));
                self.readers.remove(&member);
                self.unreadable_up_to = self.unreadable_up_to.max(first);
            }
        }

        true
    }
}

impl WalReader {
    /// Drops the cursors of acknowledged entries, and the oldest ones beyond the window.
    fn forget_up_to(&mut self, matched: Index, window: usize) {
        while let Some(second) = self.cursors.keys().nth(1)
            && (*second <= matched.next() || self.cursors.len() > window + 1)
        {
            self.cursors.pop_first();
        }
    }

    /// Reads the entries for one message, from `first` on. The result is empty if this bounded read
    /// has not reached `first` yet. `None` if the read would block.
    fn read(
        &mut self,
        log: &Log,
        disk: &DiskReader,
        first: Index,
        bytes_max: u64,
    ) -> Result<Option<Vec<Entry>>, ReadError> {
        // Drop the cursors after `first`, which a rejection leaves behind. Otherwise `forget_up_to`
        // could drop the cursor in use as the oldest.
        self.cursors.split_off(&first.next());

        let mut cursor = self.cursor_before(log, first).ok_or(ReadError::Purged)?;
        let mut records: Vec<Bytes> = Vec::new();
        let mut bytes = 0;

        let mut collect = |record: WalEntry| {
            let next = first.plus(records.len());
            let Some(term) = log.raft.archived_term(next) else { return ControlFlow::Break(()) };
            // An entry with another term is one that a later leader has overwritten.
            sometimes!(
                "catch-up from the WAL meets an overwritten entry",
                record.index == next.0 && record.term != term.0
            );
            if record.index != next.0 || record.term != term.0 {
                return ControlFlow::Continue(());
            }

            bytes += record.data.len() as u64;
            if bytes > bytes_max && !records.is_empty() {
                return ControlFlow::Break(());
            }
            records.push(record.data);
            ControlFlow::Continue(())
        };
        let read = log.wal.try_read_entries(disk, &mut cursor, &mut collect);
        if read.map_err(ReadError::Wal)? == WalRead::WouldBlock {
            return Ok(None);
        }

        self.cursors.insert(first.plus(records.len()), cursor);
        let entries: Result<Vec<Entry>, _> = records.into_iter().map(codec::decode_entry).collect();
        entries.map(Some).map_err(ReadError::Malformed)
    }

    /// The latest known position that is not after the entry `index`.
    fn cursor_before(&self, log: &Log, index: Index) -> Option<WalCursor> {
        let segment_start = log.wal.cursor_before(index.0)?;
        let known = self.cursors.range(..=index).next_back().map(|(_, cursor)| *cursor);

        Some(known.map_or(segment_start, |known| known.max(segment_start)))
    }
}

impl std::fmt::Display for ReadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ReadError::Purged => f.write_str("their segment was purged"),
            ReadError::Wal(error) => error.fmt(f),
            ReadError::Malformed(error) => error.fmt(f),
        }
    }
}

/// The other members, if this one leads.
fn followers(raft: &RawNode) -> impl Iterator<Item = (NodeId, &Progress)> {
    raft.progress().filter(|(id, _)| raft.is_leader() && *id != raft.id())
}

/// The members that wait for entries from the WAL.
fn waiting_members(raft: &RawNode) -> impl Iterator<Item = NodeId> {
    followers(raft).map(|(id, _)| id).filter(|id| raft.wanted_from_archive(*id).is_some())
}

fn progress_of(raft: &RawNode, member: NodeId) -> Option<&Progress> {
    followers(raft).find(|(id, _)| *id == member).map(|(_, progress)| progress)
}

fn positions(raft: &RawNode) -> impl Iterator<Item = (NodeId, Index)> {
    followers(raft).map(|(id, progress)| (id, position(progress)))
}

/// The last entry that a member has, or will have from a snapshot.
fn position(progress: &Progress) -> Index {
    match progress.state {
        ProgressState::Replicate => progress.matched,
        ProgressState::Probe => progress.next.prev(),
        // `next` is not used here, because a late rejection may lower it during the transfer.
        ProgressState::Snapshot => progress.pending_snapshot,
    }
}
