//! A write ends at the member's request timeout, and does not time out before.
//! docs/reference/guarantees.md, Availability.

use norn_harness::demand;
use norn_harness::failure::CheckResult;

use norn_node::{Error, Method};

use super::Turn;

/// Time by which a write may outlast its timeout, because it may wait for a prefetch before it is
/// proposed.
const SLACK_MS: u64 = 2_000;
/// Pending calls are checked in one turn of this many. That is enough, since they wait for seconds.
const TURNS_PER_CHECK: u64 = 16;

/// Checks that no write of this turn has timed out early, and in some turns that none is overdue.
pub(super) fn check(turn: &Turn<'_>) -> CheckResult {
    use Method::{Alarm, DeleteRange, LeaseGrant, LeaseRevoke, Put};
    let timeout_ms = turn.node.config().request_timeout_ms();
    let is_write = |method| matches!(method, Put | DeleteRange | LeaseGrant | LeaseRevoke | Alarm);

    for (call, result) in turn.responses.iter().filter(|(call, _)| is_write(call.method)) {
        let has_timed_out = matches!(
            result,
            Err(Error::Timeout | Error::TimeoutDueToConnectionLost | Error::DeadlineExceeded)
        );
        demand!(
            !has_timed_out || turn.at.now_ms >= call.arrived.now_ms + timeout_ms,
            "A write does not time out early.",
            "{call:?}: {result:?} at {:?}",
            turn.at
        );
    }

    if !turn.at.turn.is_multiple_of(TURNS_PER_CHECK) {
        return Ok(());
    }
    for call in turn.pending.values().filter(|call| is_write(call.method)) {
        // As in etcd, the timeout begins after the member has caught up with the token.
        let token_wait_ms = if call.has_token { timeout_ms } else { 0 };
        demand!(
            turn.at.awake_ms <= call.arrived.awake_ms + token_wait_ms + timeout_ms + SLACK_MS,
            "A write ends at the request timeout.",
            "{call:?} at {:?}",
            turn.at
        );
    }
    Ok(())
}
