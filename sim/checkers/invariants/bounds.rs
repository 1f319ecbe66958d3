//! Bounded memory: a member's queues stay within their limits, and it keeps nothing for clients
//! that are gone.

use norn_harness::failure::{CheckResult, Failure};

use norn_node::Node;

/// Bytes by which one request may exceed a limit: a transaction with a few of the workloads'
/// longest values.
const BYTES_SLACK: usize = 64 << 10;
/// Responses by which a full stream may exceed its limit, for the simulator's clients. Responses to
/// requests are always queued, and many watches may share a stream. One event can also take 16
/// parts.
pub(crate) const RESPONSE_SLACK: usize = 64;
/// The slack in responses for real clients. The server checks the count only once per this many
/// requests.
pub(crate) const RESPONSE_SLACK_REAL: usize = 64;

/// Checks the queues of a member. Call it after every turn. A member that has failed is not
/// checked: it does nothing more, and still holds what it read when it started.
pub(crate) fn check_limits(node: &Node, response_slack: usize) -> CheckResult {
    check_limits_with_slack(node, response_slack, BYTES_SLACK)
}

/// Like [`check_limits`], for a run whose requests exceed a limit by at most `bytes_slack`.
pub(crate) fn check_limits_with_slack(
    node: &Node,
    response_slack: usize,
    bytes_slack: usize,
) -> CheckResult {
    if node.has_failed() {
        return Ok(());
    }

    for usage in node.resource_usage() {
        // A limit of 0 selects the smallest size that works, such as a cache of one block.
        let bytes_slack = if usage.limit == 0 { BYTES_SLACK } else { bytes_slack };

        let slack = if usage.is_bytes { bytes_slack } else { response_slack };
        if usage.count > usage.limit.saturating_add(slack) {
            let detail = format!("{:x}: {usage:?}", node.id());
            return Err(Failure::new("Resource usage stays within its bounds.", detail));
        }
    }
    Ok(())
}

/// Checks that a member has no calls whose clients are gone. Call it after every turn, with the
/// number of calls that clients still wait for.
pub(crate) fn check_abandoned_calls(node: &Node, calls: impl FnOnce() -> usize) -> CheckResult {
    let held = node.waiting_calls();
    if held == 0 {
        return Ok(());
    }

    let calls = calls();
    if held <= calls {
        return Ok(());
    }

    let detail = format!("{:x}: {held} calls, of which {calls} are waited for", node.id());
    Err(Failure::new("Abandoned requests are released.", detail))
}
