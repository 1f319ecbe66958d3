//! Versions of the server and of the cluster, as etcd has them.

/// The version reported to clients and members, which detect features by it.
pub const SERVER_VERSION: &str = "3.7.5";
/// Highest cluster version that this server takes part in.
pub const CLUSTER_VERSION: &str = "3.7.0";
/// Key in the bucket `meta` for the cluster version before the first upgrade that a Norn member
/// applied. etcd ignores it. Members may differ in it, so it is not hashed.
pub const ORIGINAL_VERSION_KEY: &str = "nornOriginalClusterVersion";

/// `X.Y` of `X.Y.Z`.
pub fn short_version(version: &str) -> &str {
    version.rsplit_once('.').map_or(version, |(short, _)| short)
}

/// Major and minor of `X.Y.Z` or `X.Y`.
pub fn parse_version(text: &str) -> Option<(u64, u64)> {
    let mut parts = text.split('.');
    let major = parts.next()?.parse().ok()?;
    let minor = parts.next()?.parse().ok()?;
    Some((major, minor))
}
