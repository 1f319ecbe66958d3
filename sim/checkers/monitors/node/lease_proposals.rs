//! A checkpoint does not shorten a lease. docs/reference/guarantees.md: a lease never expires
//! early.

use norn_harness::demand;
use norn_harness::failure::CheckResult;
use norn_node::{Command, Time};
use norn_raft::{Entry, Index, Message};

use super::Turn;

#[derive(Default)]
pub(super) struct Monitor {
    /// The last index of the log before the turn.
    last: Index,
    /// The entries that the turn has appended and sent.
    appended: Vec<Entry>,
}

impl Monitor {
    pub(super) fn on_messages(&mut self, messages: &[Message]) {
        let entries = messages.iter().flat_map(|message| &message.entries);
        self.appended.extend(entries.filter(|entry| entry.index > self.last).cloned());
    }

    /// Checks that each lease checkpoint sent in this turn lasts at least as long as the lease's
    /// timer.
    pub(super) fn check(&mut self, turn: &Turn<'_>) -> CheckResult {
        self.last = turn.node.raft().last_index();
        let lessor = turn.node.lessor();
        // Skip the check if there are renewals: one may have restarted the timer after the
        // checkpoint was proposed.
        let is_comparable = lessor.is_primary() && !turn.has_renewals();

        for entry in self.appended.drain(..).filter(|_| is_comparable) {
            let Ok((_, Command::LeaseCheckpoint(request))) = Command::decode(entry.data) else {
                continue;
            };

            // A remaining TTL of 0 resets the lease to its whole TTL, and needs no check.
            for checkpoint in
                request.checkpoints.iter().filter(|checkpoint| checkpoint.remaining_ttl > 0)
            {
                let end =
                    Time::from_ms(turn.at.now_ms + checkpoint.remaining_ttl.unsigned_abs() * 1_000);
                demand!(
                    !lessor.contains(checkpoint.id) || lessor.is_expired(checkpoint.id, end),
                    "A checkpoint does not shorten a lease.",
                    "{checkpoint:?}: {:?}",
                    lessor.time_left(checkpoint.id, turn.node.now())
                );
            }
        }
        Ok(())
    }
}
