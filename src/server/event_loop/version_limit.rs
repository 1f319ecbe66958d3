//! Warns before the cluster version rises, because that ends the option of a rolling rollback.

use std::cell::Cell;

use norn_node::{CLUSTER_VERSION, parse_version};

use crate::connections::threads::shared_node::SharedNode;
use crate::log::Log;

/// The oldest etcd to which a cluster can be rolled back.
const OLDEST_ROLLBACK: (u64, u64) = (3, 5);

pub(crate) struct VersionLimit {
    /// The value of `--max-cluster-version`, as (major, minor).
    pub(crate) max: Option<(u64, u64)>,
    has_warned: Cell<bool>,
}

impl VersionLimit {
    pub(super) fn new(max: Option<(u64, u64)>) -> VersionLimit {
        VersionLimit { max, has_warned: Cell::new(false) }
    }

    /// Warns once if this member lets the cluster version rise. The version may be in its data at
    /// the start, or become known later: when the WAL is replayed, or when the member joins.
    pub(crate) fn warn_of_rise(&self, node: &SharedNode, log: &Log) {
        let current = node.read(|node| node.cluster_version().and_then(parse_version));
        let own = self.max.or_else(|| parse_version(CLUSTER_VERSION));
        let (Some(current), Some(own)) = (current, own) else { return };

        let is_downgrading = node.read(|node| node.downgrade_target().is_some());
        let will_rise = !is_downgrading && (OLDEST_ROLLBACK..own).contains(&current);
        if !will_rise || self.has_warned.get() {
            return;
        }
        self.has_warned.set(true);

        let format_version = |(major, minor): (u64, u64)| format!("{major}.{minor}");
        let from = format_version(current);
        let to = format_version(own);
        let remedy =
            format!("to keep a rolling rollback possible, set --max-cluster-version={from}");
        log.warn(
            "the cluster version will rise as soon as no member holds it; the older etcd then \
             cannot rejoin, and --max-cluster-version does not lower it again",
            &[("from", (&from).into()), ("to", (&to).into()), ("remedy", (&remedy).into())],
        );
    }
}
