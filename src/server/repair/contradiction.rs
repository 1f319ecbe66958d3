//! What a member does once a majority has contradicted its data.
//!
//! It stops serving at once, because clients have other members. It keeps voting, because its log
//! is intact and the cluster may need it. It restarts only with a peer's snapshot on its disk, and
//! only while the others are a quorum without it. That start quarantines the old store.

use std::time::Duration;

use norn_node::{Node, NodeInput};

use super::rebuild;
use crate::event_loop::Core;
use crate::platform::runtime::time;

/// Maximum number of stores that one process replaces for a contradiction. If its data diverges
/// again and again, another snapshot does not help, and each old store stays on the disk.
const REBUILDS_MAX: u64 = 3;
/// Interval at which a member checks whether its node has taken an input.
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(
        "the data has diverged again after {REBUILDS_MAX} repairs. Check this machine's memory and disk"
    )]
    Repeated,
    #[error(transparent)]
    NoSpace(#[from] rebuild::NoSpace),
    #[error("no snapshot was fetched from a peer ({})", .0.join(", "))]
    NoSnapshot(Vec<String>),
    #[error("the other members are no quorum now")]
    NoQuorum,
}

/// Completes once the node refuses clients.
pub(super) async fn stop_serving(core: &Core, majority: &[u64]) {
    let ids: Vec<String> = majority.iter().map(|id| format!("{id:x}")).collect();
    let text = "a majority contradicts this member's data; serving no clients until it is repaired";
    core.log.error(text, &[("majority", ids.as_slice().into())]);

    core.enqueue(NodeInput::Contradicted(true));
    while !core.with_node(Node::is_contradicted) {
        time::sleep(TURN_POLL_INTERVAL).await;
    }
}

pub(super) fn resume_serving(core: &Core) {
    core.log.warn("this member's data matches its peers' again; serving clients", &[]);
    core.enqueue(NodeInput::Contradicted(false));
}

/// Restarts the server with a snapshot of the `majority`. Logs why, if that is not possible now.
pub(super) async fn repair(core: &Core, majority: &[u64]) {
    // A scrub may be fetching into the same file.
    let _scrubbing = core.repairs.scrubbing.lock().await;

    match prepare_restart(core, majority).await {
        Ok(()) => core.repairs.restart.notify_one(),
        Err(obstacle) => {
            let error = obstacle.to_string();
            let remedy = "the member tries again. Otherwise replace it, and keep its directory";
            let fields = [("error", (&error).into()), ("remedy", remedy.into())];
            core.log.error("the contradicted store is not replaced", &fields);
        }
    }
}

async fn prepare_restart(core: &Core, majority: &[u64]) -> Result<(), Obstacle> {
    if core.disk_metrics.repair.rebuilds_from_peers() >= REBUILDS_MAX {
        return Err(Obstacle::Repeated);
    }
    rebuild::check_space(core).await?;

    let urls: Vec<_> = majority.iter().flat_map(|id| core.transport.registered_urls(*id)).collect();
    rebuild::fetch(core, &urls).await.map_err(Obstacle::NoSnapshot)?;

    // The transfer may have taken minutes.
    let is_connected = |id: &u64| core.with_node(|node| node.active_since(*id).is_some());
    if majority.iter().all(is_connected) { Ok(()) } else { Err(Obstacle::NoQuorum) }
}
