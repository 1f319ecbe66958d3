//! Tells which entries this member applies long after they were committed. Entries carry no time,
//! so it judges by the commit index in the leader's messages.

use norn_raft::{Index, Message, MessageKind, Term};

use crate::Time;

#[derive(Debug, Default)]
pub(super) struct Lateness {
    /// Entries up to this one are late if they are applied from now on.
    pub(super) until: Index,
    /// The term and the time of the last message from a leader.
    last_contact: Option<(Term, Time)>,
    /// Set while this member catches up: the earliest time at which that can end.
    catching_up: Option<Time>,
    /// A commit index, and when it was received. It reveals a member that lags despite contact.
    sample: (Index, Time),
}

impl Lateness {
    /// Advances `until` by a leader's message. `last_index` is the end of this member's log.
    pub(super) fn observe(
        &mut self,
        now: Time,
        election_ms: u64,
        last_index: Index,
        message: &Message,
    ) {
        if !matches!(message.kind, MessageKind::App | MessageKind::Heartbeat) {
            return;
        }

        match self.last_contact.replace((message.term, now)) {
            Some((term, heard_at)) if term == message.term => {
                if now.since(heard_at) > election_ms {
                    // After a pause, buffered messages arrive first, and each of them looks new. So
                    // this member counts as catching up for at least half an election timeout.
                    self.catching_up = Some(now + election_ms / 2);
                }
            }
            // At the first contact with a leader, this member may be behind.
            _ => self.catching_up = self.catching_up.or(Some(now)),
        }

        if let Some(earliest_end) = self.catching_up {
            self.until = self.until.max(message.commit);

            // Only an append shows that this member has caught up. A heartbeat's commit index is
            // limited to what this member has acknowledged.
            let last_sent = message.entries.last().map_or(message.index, |entry| entry.index);
            let is_complete = message.kind == MessageKind::App
                && message.index <= last_index
                && message.commit <= last_sent;
            if is_complete && now >= earliest_end {
                self.catching_up = None;
            }
        }

        // Entries that were committed more than an election timeout ago are late in any case.
        let (commit, sampled_at) = self.sample;
        if now.since(sampled_at) > election_ms {
            self.until = self.until.max(commit);
            self.sample = (message.commit, now);
        }
    }
}
