//! `nornctl`, and etcd's own tools.

pub(crate) mod clients;
pub(crate) mod ctl_failover;
pub(crate) mod ctl_interactive;
pub(crate) mod ctl_lock;
pub(crate) mod diagnose;
pub(crate) mod du;
pub(crate) mod flag_placement;
pub(crate) mod ignored_input;
pub(crate) mod long_commands;
pub(crate) mod ls;
pub(crate) mod top;
