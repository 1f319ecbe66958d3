//! Moving between etcd and Norn, and between versions.

pub mod downgrade;
pub mod etcd_data_compat;
pub mod migration;
pub mod mixed;
pub mod old_directories;
pub mod rollback;
