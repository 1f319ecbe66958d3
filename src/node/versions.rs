//! Versions of the server and of the cluster, as etcd has them.

/// The version reported to clients and members, which detect features by it.
pub const SERVER_VERSION: &str = "3.7.1";
/// Highest cluster version that this server takes part in.
pub const CLUSTER_VERSION: &str = "3.7.0";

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
