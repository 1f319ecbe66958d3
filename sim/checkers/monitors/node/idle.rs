//! Nothing waits for unrelated traffic: a leader that has nothing in flight has nothing overdue.
//! docs/reference/guarantees.md, Availability.

use norn_harness::demand;
use norn_harness::failure::CheckResult;

use super::Turn;
use norn_harness::monitors::Moment;

/// How long an idle leader may have overdue work: three times the interval of lease scans, and of
/// the retries of a read index.
const IDLE_MS_MAX: u64 = 1_500;

#[derive(Default)]
pub(super) struct Monitor {
    /// The last turn in which the member was busy, or in which nothing was due.
    excused: Moment,
}

impl Monitor {
    /// Fails if a leader has been idle, with overdue work, for longer than `IDLE_MS_MAX`.
    pub(super) fn check(&mut self, turn: &Turn<'_>) -> CheckResult {
        let node = turn.node;
        let raft = turn.node.raft();
        let is_idle = raft.is_leader()
            && !turn.has_applied
            && node.applied() == raft.last_index().0
            && raft.waiting_reads() == (0, 0)
            && raft.leader_transferee().is_none();
        let overdue = || match node.lessor().next_due() {
            Some(due) if due < node.now() => Some("an expired lease"),
            _ if !node.lessor().is_primary() => Some("the start of the lease timers"),
            _ => (node.proposals_pending() > 0).then_some("a proposal"),
        };
        let Some(overdue) = is_idle.then(overdue).flatten() else {
            self.excused = turn.at;
            return Ok(());
        };

        demand!(
            turn.at.awake_ms - self.excused.awake_ms <= IDLE_MS_MAX,
            "An idle leader has nothing overdue.",
            "{overdue} has waited since {:?}",
            self.excused
        );
        Ok(())
    }
}
