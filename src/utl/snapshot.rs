//! Inspects and restores snapshots.

pub mod hash_kv;
pub mod restore;
pub(crate) mod restored_id;
pub mod status;
