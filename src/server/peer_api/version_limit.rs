//! `--max-cluster-version`. The leader sets the cluster version to the lowest version that the
//! members advertise on their peer ports. So one member that advertises an older version keeps the
//! cluster at that version, whether Norn or etcd leads.

use std::rc::Rc;
use std::time::Duration;

use norn_node::{NodeInput, parse_version};

use crate::event_loop::Core;
use crate::platform::runtime::{task, time};

/// Interval at which the node learns the advertised version, which follows a downgrade.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The version that this member advertises instead of its own, as (major, minor).
///
/// It is never below the cluster version: leaders refuse a downgrade that skips a version or that a
/// member has anticipated.
pub(crate) fn advertised_version(core: &Core) -> Option<(u64, u64)> {
    let limit = core.membership.version_limit.max?;
    let cluster_version = core.with_node(|node| node.cluster_version().and_then(parse_version));

    Some(cluster_version.unwrap_or(limit).max(limit))
}

/// Starts reporting the advertised version to the node. Must be called before the first turn, in
/// which a sole member may already raise the cluster version.
pub(crate) fn start(core: &Rc<Core>) {
    core.membership.version_limit.warn_of_rise(core.event_loop.node(), &core.log);
    let Some(limit) = core.membership.version_limit.max else { return };

    let core = Rc::clone(core);
    let mut has_warned = false;
    let mut report = move || {
        let version = advertised_version(&core);
        core.enqueue(NodeInput::PeerVersion { peer: core.transport.id(), version });
        // The stored version may rise later, when the WAL is replayed.
        if !has_warned
            && let Some((major, minor)) = version
            && (major, minor) > limit
        {
            has_warned = true;
            let text = "the cluster version is already above --max-cluster-version, which does not lower it";
            core.log.warn(text, &[("cluster-version", (&format!("{major}.{minor}")).into())]);
        }
    };

    report();
    task::spawn_local(async move {
        loop {
            time::sleep(REPORT_INTERVAL).await;
            report();
        }
    });
}
