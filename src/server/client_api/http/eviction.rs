//! Decides when an HTTP client that makes no progress loses the memory that others wait for.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::admission::budget::SHARE_MIN;
use crate::event_loop::Core;
use crate::platform::runtime::time;

/// Time without progress after which a client may be evicted, as on an HTTP/2 connection.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) const STALLED_REQUEST: &str =
    "the request body stalled while --memory-budget was exhausted; send the request again";

/// Resolves when a request that has reserved memory must fail. Drop it when data arrives.
pub(super) async fn stalled_request(core: &Core, remote: Option<SocketAddr>) {
    evict(core, remote, 0, "rejected a stalled request because --memory-budget is exhausted").await;
}

/// Resolves when an HTTP/1.1 connection must be closed. Drop it when the client reads.
pub(crate) async fn stalled_connection(core: &Core, remote: Option<SocketAddr>) {
    let text = "closed a stalled connection because --memory-budget is exhausted";
    evict(core, remote, SHARE_MIN.get(), text).await;
}

async fn evict(core: &Core, remote: Option<SocketAddr>, held_min: usize, text: &'static str) {
    time::sleep(STALL_TIMEOUT).await;
    let account = &core.client_at(remote).account;
    while account.held() < held_min || !account.budget().is_exhausted() {
        time::sleep(CHECK_INTERVAL).await;
    }
    account.budget().evictions.fetch_add(1, Relaxed);
    let remote = remote.map(|remote| remote.to_string()).unwrap_or_default();
    core.log.warn(text, &[("remote", (&remote).into())]);
}
