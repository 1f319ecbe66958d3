//! Damaged and lost data, and the ways back.

pub mod corruption;
pub mod damage;
pub mod new_addresses;
pub mod offline;
pub mod offline_safety;
pub mod operator_errors;
pub mod remedies;
pub mod salvage;
pub mod scrub;
pub mod wal_safety;
