//! The cluster version equals the members' version, unless an operator downgrades it.

use norn_harness::failure::Failure;

use norn_node::parse_version;

/// The version that all members end up with. `OLDER` is the downgrade target.
pub(crate) const NEWEST: (u64, u64) = (3, 7);
pub(crate) const OLDER: (u64, u64) = (3, 6);

/// Whether a member knows that the cluster has the newest version.
pub(crate) fn is_newest(cluster_version: Option<&str>) -> bool {
    cluster_version.and_then(parse_version) == Some(NEWEST)
}

/// The failure for a member that reports an old cluster version for too long.
pub(crate) fn stale_version_failure(node: usize, cluster_version: Option<&str>) -> Failure {
    let invariant = "Without a downgrade, the cluster version is that of the members.";
    Failure::new(invariant, format!("n{}: {cluster_version:?}", node + 1))
}
