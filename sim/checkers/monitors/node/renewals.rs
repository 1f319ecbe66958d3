//! A lease is renewed only by a leader that a quorum has confirmed within half an election timeout,
//! and a new leader extends every lease by a whole one. docs/internals/failover.md has the
//! argument.

use norn_harness::demand;
use norn_harness::failure::CheckResult;
use norn_node::{Method, Time};
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::Turn;

#[derive(Default)]
pub(super) struct Monitor {
    /// The leases of a new leader whose timers do not run yet.
    inherited: Vec<i64>,
}

impl Monitor {
    /// Checks this turn's renewals, and the leases of a new leader once its timers have started. A
    /// response with TTL 0 says that the lease does not exist.
    pub(super) fn check(&mut self, turn: &Turn<'_>, has_checkpoints: bool) -> CheckResult {
        let lessor = turn.node.lessor();
        let election_ms = turn.node.config().election_ms();
        let lasts = |id, until_ms: u64| !lessor.is_expired(id, Time::from_ms(until_ms - 1));

        let responses = turn.responses.iter();
        for (call, result) in responses.filter(|(call, _)| call.method == Method::LeaseKeepAlive) {
            let Ok(Ok(response)) = result.clone().map(pb::LeaseKeepAliveResponse::decode) else {
                continue;
            };

            // A recent confirmation from before the call is enough for a renewal, but not for a TTL
            // of 0: a successor may have granted the lease since.
            let is_recent =
                response.ttl > 0 && call.arrived.now_ms < turn.confirmed.now_ms + election_ms / 2;
            demand!(
                is_recent
                    || turn.confirmed >= call.arrived
                    || (response.ttl == 0 && turn.has_applied),
                "A lease is renewed only by a leader that a quorum has recently confirmed.",
                "{call:?}: {response:?}; confirmed: {:?}",
                turn.confirmed
            );
            demand!(
                response.ttl == 0
                    || lasts(
                        response.id,
                        call.arrived.now_ms + response.ttl.unsigned_abs() * 1_000
                    ),
                "A renewal restarts the timer of its lease.",
                "{call:?}: {response:?}"
            );
        }

        if !lessor.is_primary() {
            let due = lessor.next_due();
            demand!(due.is_none(), "Only a leader has lease timers.", "{due:?}");
            self.inherited = if turn.node.is_leader() { lessor.ids() } else { Vec::new() };
            return Ok(());
        }

        // Check the inherited leases only if the last applied entry is the leader's first. A later
        // one may have granted a revoked lease's ID again. If the log has dropped the previous
        // entry, that cannot be ruled out, so the check is skipped too.
        let raft = turn.node.raft();
        let before = norn_raft::Index(turn.node.applied()).prev();
        if raft.term_at(before).is_none_or(|term| term == raft.term()) {
            self.inherited.clear();
        }

        for id in std::mem::take(&mut self.inherited) {
            let Some(time) = lessor.time_left(id, turn.node.now()) else { continue };
            // With checkpoints, a timer may restart with as little as one second instead of the
            // whole TTL.
            let left_s = if has_checkpoints { 1 } else { time.granted.unsigned_abs() };
            demand!(
                turn.has_renewals() || lasts(id, turn.at.now_ms + left_s * 1_000 + election_ms),
                "A new leader extends every lease by an election timeout.",
                "lease {id}: {time:?}"
            );
        }
        Ok(())
    }
}
