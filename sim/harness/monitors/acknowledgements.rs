//! A follower acknowledges and commits an index only if its log agrees with the leader's there, and
//! acknowledges it only once it is durable. Thesis 3.5 and 3.8.

use std::collections::BTreeMap;

use crate::failure::CheckResult;
use norn_raft::MessageKind::{App, AppResp, Snap};
use norn_raft::{Index, Term};

use super::Turn;

#[derive(Default)]
pub(super) struct Monitor {
    /// By index and a leader's term: the term of that leader's entry.
    leader_logs: BTreeMap<(Index, Term), Term>,
}

impl Monitor {
    /// Records what this turn's appends show of the leader's log. Then checks the acknowledgements
    /// that the node has sent, and any advance of a follower's commit index.
    pub(super) fn check(&mut self, turn: &Turn<'_>) -> CheckResult {
        let raft = turn.raft;
        let log = turn.raft.storage();
        let received = &turn.traffic.received;
        for append in turn.received(App) {
            let last = append.entries.last().map(|entry| (entry.index, entry.term));
            let (index, term) = last.unwrap_or((append.index, append.log_term));
            self.leader_logs.insert((index, append.term), term);
        }

        let durable_term = log.hard_state().term;
        for response in
            turn.sent(AppResp).filter(|message| !message.reject && message.index > Index::ZERO)
        {
            let index = response.index;
            let term = response.term;
            let agrees = match self.leader_logs.get(&(index, term)) {
                Some(of_leader) if index >= log.first_index() => log.term(index) == Ok(*of_leader),
                // If the entries cannot be compared, the index must be committed, since every
                // leader has the committed entries.
                _ => index <= raft.committed().min(log.last_index()),
            };
            // If the disk has a later term, the entries need not agree: a later leader may have
            // replaced them in the same write.
            demand!(
                durable_term > term || (durable_term == term && agrees),
                "A follower acknowledges an index only if its disk has the leader's entry there.",
                "{response:?}; on disk: {:?} of {}",
                log.term(index),
                log.last_index()
            );
        }

        let is_follower = !raft.is_leader() && turn.before.led_term().is_none();
        if is_follower && raft.committed() > turn.before.status.hard_state.commit {
            let snapshots =
                turn.received(Snap).filter_map(|message| Some(message.snapshot.as_ref()?.index));
            let announced = received.iter().map(|message| message.commit).chain(snapshots).max();
            demand!(
                announced >= Some(raft.committed()),
                "A follower commits only what it was told is committed.",
                "{received:?}"
            );
        }
        Ok(())
    }
}
