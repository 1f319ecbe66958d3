//! Detects when a stream that requires a leader has to end.

use std::rc::Rc;
use std::time::Duration;

use crate::event_loop::Core;
use crate::platform::runtime::time;

/// Number of consecutive checks without a leader after which a stream that requires one ends.
/// Checks are one election timeout apart.
const LEADERLESS_CHECKS_MAX: u32 = 3;

/// Resolves when the cluster has had no leader for too long.
pub(super) async fn wait_until_leaderless(core: Rc<Core>) {
    let mut checks = 0;
    let interval = Duration::from_millis(core.with_node(|node| node.config().election_ms()));
    while checks < LEADERLESS_CHECKS_MAX {
        time::sleep(interval).await;
        checks = if core.with_node(|node| node.has_leader()) { 0 } else { checks + 1 };
    }
}
