//! Damaged and lost data, and the ways back.

pub(crate) mod contradiction;
pub(crate) mod corruption;
pub(crate) mod damage;
pub(crate) mod damaged_etcd_database;
pub(crate) mod database_copies;
pub(crate) mod generated_salvage;
pub(crate) mod new_addresses;
pub(crate) mod offline;
pub(crate) mod offline_safety;
pub(crate) mod operator_errors;
pub(crate) mod remedies;
pub(crate) mod salvage;
pub(crate) mod scrub;
pub(crate) mod wal_safety;
