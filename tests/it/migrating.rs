//! Moving between etcd and Norn, and between versions.

pub(crate) mod downgrade;
pub(crate) mod etcd_data_compat;
pub(crate) mod migration;
pub(crate) mod mixed;
pub(crate) mod old_directories;
pub(crate) mod rollback;
