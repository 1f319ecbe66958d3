//! Checks that a database has the buckets that etcd always writes. etcd itself creates a missing
//! one anew, and then serves without its keys, or without authentication.

use super::reader::corrupt;
use super::{BoltError, BoltReader, PageSource};

const ETCD_BUCKETS: [&str; 10] = [
    "alarm",
    "auth",
    "authRoles",
    "authUsers",
    "cluster",
    "key",
    "lease",
    "members",
    "members_removed",
    "meta",
];
/// The buckets of Norn's snapshots, and of etcd's tests.
const OTHER_BUCKETS: [&str; 2] = ["norn", "test"];

impl<S: PageSource> BoltReader<S> {
    /// Checks that damage has removed or renamed none of etcd's buckets.
    pub fn check_etcd_buckets(&self) -> Result<(), BoltError> {
        let buckets = self.buckets()?;
        let has = |wanted: &str| buckets.iter().any(|(name, _)| name == wanted);
        let refuse = || Err(corrupt(self.root, "one of etcd's buckets is missing"));

        // A first start creates the buckets one by one, and `meta` no later than `key`.
        let Some(meta) = self.bucket(b"meta")? else {
            return if has("key") || has("auth") { refuse() } else { Ok(()) };
        };
        let index = self.value(&meta, b"consistent_index")?.unwrap_or_default();
        if index.iter().all(|byte| *byte == 0) {
            return Ok(());
        }

        // A tool may leave out an empty table, but writes no other bucket of its name's length.
        let is_unknown = |name: &[u8]| {
            !ETCD_BUCKETS.iter().chain(&OTHER_BUCKETS).any(|known| known.as_bytes() == name)
        };
        let is_renamed = |wanted: &str| {
            buckets.iter().any(|(name, _)| is_unknown(name) && name.len() == wanted.len())
        };
        let is_lost = |wanted: &&str| !has(wanted) && (*wanted == "key" || is_renamed(wanted));

        if ETCD_BUCKETS.iter().any(is_lost) { refuse() } else { Ok(()) }
    }
}
