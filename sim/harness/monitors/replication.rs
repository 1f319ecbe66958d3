//! A leader sends only its own log, counts an index as matched only when it was acknowledged, and
//! commits exactly what a quorum has matched. Thesis 3.5, 3.6.2 and 10.2.1.

use std::collections::BTreeMap;

use crate::failure::CheckResult;
use norn_raft::MessageKind::{App, AppResp, Heartbeat};
use norn_raft::{Index, Message, NodeId, RawNode};

use super::{Turn, quorum_value};

#[derive(Default)]
pub(super) struct Monitor {
    /// The highest index that each member has acknowledged in this term.
    acknowledged: BTreeMap<NodeId, Index>,
}

impl Monitor {
    /// Records the acknowledgements that a leader has received, and checks its matched indexes, its
    /// commit index and its messages against them. Its own durable log counts as acknowledged.
    pub(super) fn check(&mut self, turn: &Turn<'_>) -> CheckResult {
        let raft = turn.raft;
        let term = turn.raft.term();
        let log = turn.raft.storage();
        if turn.before.led_term() != Some(term) {
            self.acknowledged.clear();
        }
        if !raft.is_leader() {
            return Ok(());
        }

        for response in
            turn.received(AppResp).filter(|message| message.term == term && !message.reject)
        {
            let highest = self.acknowledged.entry(response.from).or_default();
            *highest = response.index.max(*highest);
        }
        self.acknowledged.insert(raft.id(), log.last_index());

        let acknowledged = |id| self.acknowledged.get(&id).copied().unwrap_or_default();
        for (id, progress) in raft.progress() {
            demand!(
                progress.matched <= acknowledged(id),
                "An index counts as matched only when that member has acknowledged it.",
                "{id}: {progress}, acknowledged {}",
                acknowledged(id)
            );
        }

        let matched = |id| {
            raft.progress().find(|(member, _)| *member == id).map(|(_, progress)| progress.matched)
        };
        let due = quorum_value(&turn.after.voters, matched).unwrap_or_default();
        // A leader that has removed itself from the voters need not commit any further entry.
        let is_due = raft.term_at(due) == Some(term) && turn.after.voters.contains(raft.id());
        let has_advanced = turn.before.led_term() == Some(term)
            && raft.committed() > turn.before.status.hard_state.commit;
        demand!(
            (!is_due || raft.committed() >= due)
                && (!has_advanced || raft.committed() <= turn.quorum_value(acknowledged)),
            "A leader commits exactly what a quorum of voters has acknowledged.",
            "{:?}",
            self.acknowledged
        );

        for heartbeat in turn.sent(Heartbeat).filter(|heartbeat| heartbeat.term == term) {
            demand!(
                heartbeat.commit <= acknowledged(heartbeat.to).min(raft.committed()),
                "A heartbeat commits only what its receiver has acknowledged.",
                "{heartbeat:?}"
            );
        }

        let mut appends = turn.sent(App).filter(|append| append.term == term);
        appends.try_for_each(|append| check_append(raft, append))
    }
}

/// Checks that an append agrees with its leader's log and commit index, and is not too large.
fn check_append(raft: &RawNode, append: &Message) -> CheckResult {
    let mut entries = append.entries.iter().zip(append.index.0 + 1..);
    // An entry that the leader has compacted since cannot be compared, and passes.
    let is_own = raft.term_at(append.index).is_none_or(|term| term == append.log_term)
        && entries.all(|(entry, index)| {
            entry.index.0 == index
                && raft.term_at(entry.index).is_none_or(|term| term == entry.term)
        });
    demand!(
        is_own && append.commit <= raft.committed(),
        "An append has consecutive entries of its leader's log.",
        "{append:?}"
    );

    let bytes: usize = append.entries.iter().map(|entry| entry.data.len()).sum();
    demand!(
        append.entries.len() <= 1 || bytes as u64 <= raft.config().message_bytes_max,
        "An append of several entries stays within the size limit.",
        "{append:?}"
    );
    Ok(())
}
