//! Warns before the cluster version rises, because that ends the option of a rolling rollback.

use norn_node::{CLUSTER_VERSION, parse_version};

use super::Core;

/// The oldest etcd to which a cluster can be rolled back.
const OLDEST_ROLLBACK: (u64, u64) = (3, 5);

impl Core {
    /// Warns once if this member lets the cluster version rise. The version may be in its data at
    /// the start, or become known later: when the WAL is replayed, or when the member joins.
    pub(crate) fn warn_of_version_rise(&self) {
        let current = self.with_node(|node| node.cluster_version().and_then(parse_version));
        let own = self.max_cluster_version.or_else(|| parse_version(CLUSTER_VERSION));
        let (Some(current), Some(own)) = (current, own) else { return };

        let is_downgrading = self.with_node(|node| node.downgrade_target().is_some());
        let will_rise = !is_downgrading && (OLDEST_ROLLBACK..own).contains(&current);
        if !will_rise || self.has_warned_of_version_rise.get() {
            return;
        }
        self.has_warned_of_version_rise.set(true);

        let format_version = |(major, minor): (u64, u64)| format!("{major}.{minor}");
        let from = format_version(current);
        let to = format_version(own);
        let remedy =
            format!("to keep a rolling rollback possible, set --max-cluster-version={from}");
        self.log.warn(
            "the cluster version will rise as soon as no member holds it; the older etcd then \
             cannot rejoin, and --max-cluster-version does not lower it again",
            &[("from", (&from).into()), ("to", (&to).into()), ("remedy", (&remedy).into())],
        );
    }
}
