//! Creates, opens and converts the data directory of a member that is not running.

pub(crate) mod bootstrap;
pub(crate) mod defrag;
pub(crate) mod export;
mod member_error;
pub(crate) mod migrate;
pub mod offline_member;
pub(crate) mod placeholder;
pub(crate) mod restore_marker;
pub mod source;

use std::path::Path;

pub use member_error::MemberError;

/// Whether a directory such as `member` has any data, of Norn or of etcd. A member that waits with
/// an empty directory has created some of its directories already.
pub(crate) fn has_member_files(dir: &Path) -> bool {
    let has_entries = |part| dir.join(part).read_dir().is_ok_and(|mut all| all.next().is_some());

    ["wal", "rev", "snap"].into_iter().any(has_entries)
}
