//! Replication of entries that are no longer in memory.
//!
//! An application that still has compacted entries on its disk can spare a lagging follower a
//! snapshot. Raft keeps the terms of those entries and the flow control, and the application only
//! reads them:
//!
//! 1. It calls [`RawNode::set_archived_after`] with the oldest position that it can serve.
//! 2. [`RawNode::wanted_from_archive`] names the next entry that a follower is ready for.
//! 3. It reads some entries from there on, and passes them to [`RawNode::send_archived`].
//!
//! Archived entries are committed, so they are the same in the log of every leader.

use crate::message::{Message, MessageKind};
use crate::progress::{Progress, ProgressState};
use crate::raft::Raft;
use crate::raw_node::RawNode;
use crate::ready::payload_bytes;
use crate::types::{Entry, Index, NodeId, Role, Term};

impl RawNode {
    /// Promises that the application can read the compacted entries after `index`. Followers that
    /// need only those get no snapshot. `None` withdraws the promise.
    pub fn set_archived_after(&mut self, index: Option<Index>) {
        self.raft.archived_after = index;
    }

    /// The term of an archived entry, or of the one before them. An entry on disk with this index
    /// and another term was overwritten.
    pub fn archived_term(&self, index: Index) -> Option<Term> {
        self.raft.archived_term(index)
    }

    /// The archived entry that a follower needs next, if flow control allows sending it now.
    pub fn wanted_from_archive(&self, follower: NodeId) -> Option<Index> {
        if self.raft.role != Role::Leader {
            return None;
        }
        let progress = self.raft.tracker.progress(follower)?;

        let is_archived = progress.next < self.raft.log.first_index()
            && self.raft.archived_term(progress.next.prev()).is_some();
        let can_send = !progress.is_paused() && !is_window_full(progress);
        (is_archived && can_send).then_some(progress.next)
    }

    /// Sends archived entries to a follower.
    ///
    /// # Panics
    /// Unless they begin at [`RawNode::wanted_from_archive`], have no gap, and have their
    /// [archived terms](RawNode::archived_term).
    pub fn send_archived(&mut self, follower: NodeId, entries: Vec<Entry>) {
        let first =
            self.wanted_from_archive(follower).expect("the follower needs archived entries");
        for (entry, offset) in entries.iter().zip(0..) {
            assert_eq!(entry.index, first.plus(offset), "a gap between archived entries");
            assert_eq!(Some(entry.term), self.archived_term(entry.index), "{}", entry.index);
        }

        self.raft.send_archived(follower, entries);
    }

    /// Reports that the snapshot on its way to a follower is newer than the one that Raft asked
    /// for. Replication then resumes after `index`, and needs no earlier entries.
    pub fn update_pending_snapshot(&mut self, follower: NodeId, index: Index) {
        if let Some(progress) = self.raft.tracker.progress_mut(follower)
            && progress.state == ProgressState::Snapshot
            && index > progress.pending_snapshot.max(progress.matched)
        {
            progress.become_snapshot(index);
        }
    }
}

impl Raft {
    /// The term of a compacted entry, if it is known and `index` is not before `archived_after`.
    pub(crate) fn archived_term(&self, index: Index) -> Option<Term> {
        let is_promised = self.archived_after.is_some_and(|after| after <= index);

        if is_promised { self.log.storage.compacted_term(index) } else { None }
    }

    /// Continues the search for a conflict among the archived entries. Returns the highest index up
    /// to `index` at which a log with `term` there can match this one.
    pub(crate) fn skip_archived_conflicts(&self, index: Index, term: Term) -> Index {
        if self.archived_term(index).is_none_or(|own| own <= term) {
            return index;
        }

        let conflict = self.log.storage.compacted_terms().first_index_after(term);
        conflict.expect("the entry at `index` has a higher term").prev()
    }

    /// Takes the place of an append for a follower whose next entry is archived, which only the
    /// application can send. If the window is full and `even_empty` is set, this sends an empty
    /// append, whose response shows whether the appends in flight were lost. Returns whether the
    /// empty append was sent.
    pub(crate) fn maybe_probe_full_window(&mut self, to: NodeId, even_empty: bool) -> bool {
        let must_probe = even_empty && self.tracker.progress(to).is_some_and(is_window_full);
        if must_probe {
            self.send_archived(to, Vec::new());
        }

        must_probe
    }

    /// Sends an append with archived entries, or an empty one, and records it in the follower's
    /// progress.
    fn send_archived(&mut self, to: NodeId, entries: Vec<Entry>) {
        let commit = self.log.committed();
        let progress = self.tracker.progress_mut(to).expect("the caller has seen its progress");
        let index = progress.next.prev();

        progress.on_sent(entries.len(), payload_bytes(&entries));
        progress.sent_commit = commit;

        let log_term = self.archived_term(index).expect("the caller has seen its term");
        self.send(Message {
            index,
            log_term,
            entries,
            commit,
            ..Message::new(MessageKind::App, to)
        });
    }
}

fn is_window_full(progress: &Progress) -> bool {
    progress.state == ProgressState::Replicate && progress.inflights.is_full()
}
