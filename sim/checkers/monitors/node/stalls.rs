//! A member rejects its clients when it cannot apply, and only then. docs/internals/failover.md.

use norn_harness::demand;
use norn_harness::failure::CheckResult;

use super::Turn;
use norn_harness::monitors::Moment;

/// Election timeouts for which clients wait for a disk that is not full.
const STALL_TIMEOUTS: u64 = 3;
/// Ticks by which a member may be late in starting or ceasing to reject clients. It notices both
/// ends of a stall only at a tick, and ignores a single tick without progress.
const SLACK_TICKS: u64 = 4;

#[derive(Default)]
pub(super) struct Monitor {
    /// The last turn in which the member made progress, or had a reason not to.
    progressed: Moment,
    /// The last turn in which the member had committed entries to apply, and applied none.
    stuck: Moment,
    /// The last turn in which the member did not know that its disk is full.
    had_space: Moment,
}

impl Monitor {
    /// Checks that a member which serves clients has recently made progress, and that one which
    /// rejects them has recently been stuck.
    pub(super) fn check(&mut self, turn: &Turn<'_>) -> CheckResult {
        let node = turn.node;
        let config = turn.node.config();
        let is_stuck = !turn.has_applied && node.applied() < node.raft().committed().0;
        if is_stuck {
            self.stuck = turn.at;
        }

        // A new disk batch counts as progress, since it means that the previous one has completed.
        // A retry on a full disk does not count.
        let is_writing = turn.has_written && !node.lacks_disk_space();
        let is_held = norn_knobs::is_held("apply", node.raft().id().0);
        if !is_stuck || is_writing || is_held || node.is_installing_snapshot() {
            self.progressed = turn.at;
        }

        let slack_ms = SLACK_TICKS * config.tick_ms;
        let since = |then: Moment| turn.at.awake_ms - then.awake_ms;
        if !node.lacks_disk_space() {
            self.had_space = turn.at;
        }
        let is_full = since(self.had_space) > slack_ms;
        let wait_ms = if is_full { 0 } else { STALL_TIMEOUTS * config.election_ms() };

        let is_correct = if node.is_contradicted() {
            !node.serves_clients()
        } else if node.serves_clients() {
            since(self.progressed) <= wait_ms + slack_ms
        } else {
            since(self.stuck) <= slack_ms
        };
        demand!(
            is_correct,
            "A member rejects clients exactly while it cannot apply.",
            "serves: {}, progress at {:?}, stuck at {:?}, now {:?}",
            node.serves_clients(),
            self.progressed,
            self.stuck,
            turn.at
        );
        Ok(())
    }
}
