//! `nornctl`, and etcd's own tools.

pub mod clients;
pub mod ctl_failover;
pub mod ctl_interactive;
pub mod diagnose;
pub mod du;
pub mod flag_placement;
pub mod long_commands;
pub mod ls;
pub mod top;
