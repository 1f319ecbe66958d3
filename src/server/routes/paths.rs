//! The paths of Norn's own routes, for the table and for their senders.

/// Serves the current advice as JSON, or `null` if all is well.
pub(crate) const ADVICE_PATH: &str = "/norn/advice";
/// `nornctl init` permits a waiting member to bootstrap a cluster.
pub(crate) const INIT_PATH: &str = "/norn/init";

/// Takes a query, and returns the member's report.
pub(crate) const QUERY_PATH: &str = "/norn/member";
/// Takes a request to join.
pub(crate) const JOIN_PATH: &str = "/norn/join";
/// Returns the salt of root's password.
pub(crate) const SALT_PATH: &str = "/norn/join/salt";
/// Takes a number that only the sender knows, and succeeds if the sender has reached itself.
pub(crate) const SELF_PATH: &str = "/norn/self";
/// Takes a nonce, and succeeds if the server has sent it.
pub(crate) const CONFIRM_PATH: &str = "/norn/confirm";
/// Succeeds if authentication would end none of the streams that the server serves.
pub(crate) const AUTH_CHECK_PATH: &str = "/norn/auth-check";
/// Returns a snapshot, from which a member rebuilds its store.
pub(crate) const REPAIR_PATH: &str = "/norn/snapshot";
