//! A follower needs one snapshot: its leader retains the entries after that snapshot until the
//! follower has caught up, whatever happens to their connection. docs/internals/failover.md.

use std::collections::BTreeMap;

use norn_harness::demand;
use norn_harness::failure::CheckResult;
use norn_node::{NodeEvent, NodeInput, NodeOutput};
use norn_raft::{Index, ProgressState, Term};
use norn_storage::{Completion, DiskOp, DiskQueue};

use super::Turn;

/// The bytes of its WAL that a leader retains with the smallest value of the knob.
const RETAINED_BYTES_MIN: u64 = 50_000;
/// Free space below which the rule is not enforced, because a leader may then purge WAL segments
/// that a lagging follower needs.
const AMPLE_SPACE_BYTES: u64 = 1 << 30;
/// The beginnings of the log lines with which a member gives up a part of its WAL.
const WAL_LOSSES: [&str; 2] =
    ["cannot read old entries from the write-ahead log", "rewriting the write-ahead log"];

#[derive(Default)]
pub(super) struct Monitor {
    /// The bytes that the member has written to its WAL since its start.
    wal_bytes: u64,
    /// `wal_bytes` in the last turn in which the member had applied its whole log. Every entry
    /// after a later snapshot was written since then.
    wal_bytes_when_applied: Option<u64>,
    /// The member's last entry after its first turn. It serves none up to there from its WAL.
    last_at_start: Option<Index>,
    /// The last entry that the member had trimmed from its memory before this turn.
    trimmed: Index,
    /// By term: the first entry of that term that was the applied index after a turn.
    term_starts: BTreeMap<Term, Index>,
    /// Whether the member has had a reason to give up a part of its WAL.
    is_excused: bool,
    /// By follower: the catch-up in progress. A catch-up that has failed is removed.
    catch_ups: BTreeMap<u64, CatchUp>,
    /// The follower and the term of each transfer that has begun in this turn.
    new_transfers: Vec<(u64, Term)>,
}

struct CatchUp {
    term: Term,
    /// The entries after the snapshot were written from this value of `wal_bytes` on.
    wal_start: u64,
    /// The transfers that have begun.
    transfers: usize,
}

impl Monitor {
    /// Notes the inputs that justify a second snapshot: a failed transfer, a rejection or low
    /// space.
    pub(super) fn on_input(&mut self, input: &NodeInput) {
        match input {
            NodeInput::SnapshotSent { peer, is_ok: false } => {
                self.catch_ups.remove(peer);
            }
            // The follower may have lost the snapshot in a crash.
            NodeInput::Message(message) if message.reject => {
                self.catch_ups.remove(&message.from.0);
            }
            NodeInput::FreeSpace { bytes } if *bytes < AMPLE_SPACE_BYTES => self.is_excused = true,
            _ => {}
        }
    }

    pub(super) fn on_completion(&mut self, completion: &Completion) {
        self.is_excused |= completion.result.is_err();
    }

    /// Counts the bytes written to the WAL and the snapshots sent, and notes a loss of the WAL.
    pub(super) fn on_output(&mut self, output: &NodeOutput) {
        for batch in output.disk.iter().filter(|batch| batch.queue == DiskQueue::Log) {
            let bytes: usize = batch.ops.iter().map(DiskOp::data_len).sum();
            self.wal_bytes += bytes as u64;
        }

        for event in &output.events {
            match event {
                NodeEvent::SendSnapshot { message, .. } => {
                    self.new_transfers.push((message.to.0, message.term));
                }
                NodeEvent::Log { text, .. } => {
                    self.is_excused |= WAL_LOSSES.iter().any(|loss| text.starts_with(loss));
                }
                _ => {}
            }
        }
    }

    /// Updates the catch-ups, and fails if one needs a second snapshot although the WAL should
    /// still have the entries after the first.
    pub(super) fn check(&mut self, turn: &Turn<'_>) -> CheckResult {
        let raft = turn.node.raft();
        self.last_at_start.get_or_insert(raft.last_index());
        self.catch_ups.retain(|_, catch_up| raft.is_leader() && catch_up.term == raft.term());

        if raft.is_leader() {
            self.track_followers(turn);
        }
        self.count_new_transfers();

        self.check_archived_terms(turn)?;
        self.trimmed = raft.storage().first_index().prev();
        if turn.node.applied() == raft.last_index().0 {
            self.wal_bytes_when_applied = Some(self.wal_bytes);
        }

        for (follower, catch_up) in &self.catch_ups {
            let written = self.wal_bytes - catch_up.wal_start;
            demand!(
                catch_up.transfers <= 1 || self.is_excused || written > RETAINED_BYTES_MIN,
                "A member that has received a snapshot catches up without a second one.",
                "member {follower:x} gets another snapshot after only {written} bytes of WAL"
            );
        }
        Ok(())
    }

    /// Adds this turn's transfers to their catch-ups, which may have begun in the same turn.
    fn count_new_transfers(&mut self) {
        for (follower, term) in self.new_transfers.drain(..) {
            // An export of an earlier term may still have been queued.
            if let Some(catch_up) = self.catch_ups.get_mut(&follower)
                && catch_up.term == term
            {
                catch_up.transfers += 1;
            }
        }
    }

    /// Checks that raft still reports the right terms for entries that have left its memory, using
    /// one recorded entry per term. A leader picks the entries in its WAL by those terms.
    fn check_archived_terms(&mut self, turn: &Turn<'_>) -> CheckResult {
        if !turn.has_applied {
            return Ok(());
        }

        let raft = turn.node.raft();
        let applied = Index(turn.node.applied());
        if let Some(term) = raft.term_at(applied) {
            self.term_starts.entry(term).or_insert(applied);
        }

        for (term, index) in &self.term_starts {
            let archived = raft.archived_term(*index);
            demand!(
                archived.is_none_or(|archived| archived == *term),
                "An entry keeps its term when it leaves the memory.",
                "entry {index} of term {term} now has {archived:?}"
            );
        }
        Ok(())
    }

    /// Begins a catch-up when raft asks for a snapshot, and ends it when the follower can continue
    /// from the leader's memory.
    fn track_followers(&mut self, turn: &Turn<'_>) {
        let raft = turn.node.raft();

        for (id, progress) in raft.progress() {
            if progress.matched >= self.trimmed {
                self.catch_ups.remove(&id.0);
            } else if progress.state == ProgressState::Snapshot
                && Some(progress.pending_snapshot) >= self.last_at_start
                && let Some(wal_start) = self.wal_bytes_when_applied
            {
                let catch_up = CatchUp { term: raft.term(), wal_start, transfers: 0 };
                self.catch_ups.entry(id.0).or_insert(catch_up);
            }
        }
    }
}
